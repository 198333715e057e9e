"""The user, paths and resource limits of the sandbox in which Git runs. Code inside and outside of it reads them."""

USER = 65533  # not `nobody`, or the console's process could look into the sandbox
# A connection to this port begins with the line `HOST:PORT`. The answer is a line too: empty, or why it is refused.
TUNNEL_PORT = 1

# A poll sees the whole workspace of its source, and a deployment only the files.
WORKSPACE = "/workspace"
FILES = f"{WORKSPACE}/files"
CACHE = f"{WORKSPACE}/cache"

MAX_FILE_BYTES = 1 << 30  # of the workspace; also of all temporary files, which are in memory
MAX_FILES = MAX_FILE_BYTES // 4096
MAX_DATA_BYTES = 1 << 30  # of each process
MAX_MEMORY_BYTES = MAX_FILE_BYTES + MAX_DATA_BYTES  # of all processes and files together
MAX_PROCESSES = 1024  # of all sandboxes, with threads
