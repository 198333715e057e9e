"""Process housekeeping: one daemon per state directory, the limit of open files, and reaping orphans.

The monitors of containers are orphans on purpose. Normally PID 1 adopts and reaps them, but not every PID 1 does. So
the daemon makes itself a child subreaper.
"""

import contextlib
import errno
import fcntl
import logging
import os
import resource
from pathlib import Path
from typing import IO

from swarm.basics.errors import FailedPrecondition
from swarm.host import durable

from agent.host import processes

log = logging.getLogger(__name__)

OPEN_FILES = 1 << 20  # same as in swarmd.service; some programs loop over all allowed descriptors
LOCK = "swarmd.lock"  # in the state directory; holds the daemon's process id
REAP_DELAY = 5.0  # seconds that a zombie may wait for the code that started it


def raise_open_files() -> None:
    """Raises the limit of open files as far as allowed, for us and our children. Each container needs some, and a
    shell starts us with only 1024."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    except (OSError, ValueError) as error:
        log.warning("no more than %d files can be open: %s", soft, error)


class OrphanReaper:
    """Reaps adopted children. The code that starts a child also waits for it, so a zombie that stays for seconds was
    adopted. Call `sweep` every few seconds."""

    def __init__(self) -> None:
        self._seen: dict[int, float] = {}

    def sweep(self, now: float) -> list[int]:
        """Reaps the zombies that are due at `now` (monotonic seconds). Returns their process ids."""
        zombies = {pid for pid in _children() if _has_zombie(os.P_PID, pid)} if _has_zombie(os.P_ALL) else set()
        self._seen = {pid: self._seen.get(pid, now) for pid in zombies}
        due = [pid for pid, since in self._seen.items() if now - since >= REAP_DELAY]
        for pid in due:
            with contextlib.suppress(ChildProcessError):  # the code that started it was faster
                os.waitpid(pid, os.WNOHANG)
            del self._seen[pid]
        return due


def _children() -> set[int]:
    """The children of the main thread, which get the orphans. Other threads wait for their own children."""
    return {int(word) for word in Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()}


def _has_zombie(id_type: int, pid: int = 0) -> bool:
    """Checks without reaping, so that the code that started the child still gets its exit code."""
    try:
        return os.waitid(id_type, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
    except ChildProcessError:
        return False


def running_daemon(state: Path) -> processes.Handle | None:
    """The daemon that uses the state directory, if one does. Unlike `lock_state`, this never keeps one from starting."""
    lock = state / LOCK

    def has_lock(pid: int) -> bool:
        return any(os.path.realpath(file) == str(lock.resolve()) for file in Path(f"/proc/{pid}/fd").glob("*"))

    try:
        return processes.find(processes.read_pid(lock), has_lock)
    except FileNotFoundError, ProcessLookupError:  # it has just exited
        return None


def lock_state(state: Path) -> IO[str]:
    """Locks the state directory for this daemon until the returned file is closed.

    Raises FailedPrecondition with the process id of another daemon that holds the lock.
    """
    try:
        durable.make_directory(state, 0o700)
        state.chmod(0o700)  # it holds output and volumes of containers, so only root may read it
        lock = (state / LOCK).open("a+")
    except OSError as error:
        raise FailedPrecondition(f"the state directory {state} cannot be used: {error.strerror}") from error
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
            raise
        lock.seek(0)
        holder = lock.read().strip() or "unknown"
        lock.close()
        raise FailedPrecondition(
            f"another swarmd (process {holder}) runs on the state directory {state}; stop it or name another --state-dir"
        ) from error
    lock.truncate(0)
    lock.write(str(os.getpid()))
    lock.flush()
    return lock
