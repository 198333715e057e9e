"""The random id of a manager's Raft log, in a file beside the journal.

The id shows the other managers whether a manager has lost its log, and with it its vote and the entries that it acknowledged.
So the id must be lost with the log: a new journal gets a new id, even if the file of an older one is still there. A log of
an older version has no id yet and gets one at its next start.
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
