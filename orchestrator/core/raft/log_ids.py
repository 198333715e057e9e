"""The random id of a manager's Raft log, in a file beside the journal.

The *journal* is the log on disk. A changed id tells the other managers that this manager has lost its log, including its vote
and the entries that it acknowledged. So a new journal always gets a new id, even if the file with the old id still exists.
A log that an older version of swarmctl wrote has no id, and gets one when the manager next starts.
"""

from swarm.basics.ids import IdSource, is_id

from orchestrator.core.raft.disk import DiskFull, RaftDirectory

FILE = "log.id"


def log_id(directory: RaftDirectory, ids: IdSource, *, created: bool) -> str:
    """Reads the id of the log in `directory`, or stores a new one if there is none or the journal was just `created`.

    Returns "" if the disk has no room for a new id. The next start tries again.
    """
    if not created and FILE in directory.names():
        file = directory.open(FILE)
        try:
            found = file.read(0, file.size()).decode(errors="replace")
        finally:
            file.close()
        if is_id(found):  # a crash may have left half of it, which no other member has seen
            return found
    new = ids()
    try:
        file = directory.open(FILE, create=True)
        try:
            file.write(0, new.encode())
            file.sync()
        finally:
            file.close()
        directory.sync()
    except DiskFull:
        return ""
    return new
