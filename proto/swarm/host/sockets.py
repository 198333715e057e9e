"""Checks a Unix socket without waiting."""

import socket
from pathlib import Path


def accepts(path: Path) -> bool:
    """Whether a server listens at the path and has room for another connection."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return probe.connect_ex(str(path)) == 0
