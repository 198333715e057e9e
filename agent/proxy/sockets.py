"""Sockets in HAProxy's root directory, to which it connects."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def listening_at(path: Path) -> Iterator[socket.socket]:
    """Replaces an earlier socket. Raises OSError."""
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.setblocking(False)
        root = os.open(path.parent, os.O_PATH)
        try:
            listener.bind(f"/proc/self/fd/{root}/{path.name}")  # the whole path may be too long for a socket
        finally:
            os.close(root)
        path.chmod(0o666)  # HAProxy is not root; the directories above keep other users out
        listener.listen()
        yield listener
