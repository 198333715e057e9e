"""Ensures that only one manager runs on a host, and lets its agent find it.

The file contains the manager's process id and stays locked while the manager runs. A restarted agent reads it and sees
from the lock that the manager is alive. It then adopts this manager instead of starting another one.
"""

import fcntl
import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from swarm.basics.errors import AlreadyExists


@contextmanager
def locked(path: Path) -> Generator[None]:
    """Holds the lock inside the `with` block. Raises AlreadyExists if another process holds it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            other = os.pread(descriptor, 32, 0).decode(errors="replace").strip()
            raise AlreadyExists(f"a manager runs on this host already (process {other}, {path})") from error
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
        try:
            yield
        finally:
            os.ftruncate(descriptor, 0)
    finally:
        os.close(descriptor)
