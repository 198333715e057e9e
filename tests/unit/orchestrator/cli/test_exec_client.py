"""The client's side of a session with a command."""

import fcntl
import os
import socket

from orchestrator.cli.interactive.exec_client import _ready


def test_descriptors_may_have_large_numbers() -> None:
    """`swarmctl docker-api` serves many commands at once."""
    near, far = socket.socketpair()
    with near, far:
        large = fcntl.fcntl(near, fcntl.F_DUPFD, 1100)
        try:
            assert _ready([large], [large], 0) == (set(), {large})
            far.send(b"typed")
            assert _ready([large], [large], 0) == ({large}, {large})
        finally:
            os.close(large)
