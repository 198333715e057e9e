"""A program that stands for the manager's: it takes the lock, reports that it is ready, and waits."""

from agent.host import processes

LOCKED_MANAGER = """
import fcntl, os, signal, sys, time
signal.signal(signal.SIGHUP, signal.SIG_IGN)
file = open(sys.argv[1], "a+")
fcntl.flock(file, fcntl.LOCK_EX)
file.truncate(0); file.write(str(os.getpid())); file.flush()
os.write(int(sys.argv[sys.argv.index("--ready-fd") + 1]), b"ready\\n")
signal.pause()
"""


def process_of(pid: int) -> processes.Handle:
    found = processes.find(pid, lambda _: True)
    assert found is not None
    return found
