"""Finds a daemon's code that syncs a file on its event loop. tests/conftest.py fails a test that ran it.

This covers the test's own process. A real daemon logs the same fault (`swarm.host.durable`), and `daemon_logs` finds that.
"""

import asyncio
import inspect
import sys
import traceback
from collections.abc import Callable
from pathlib import Path

_ROOT = Path(__file__).parents[2]
_CLIENTS = ("cli", "client", "lab", "servers")  # nothing else waits for their loops
_NO_DAEMON = (f"{_ROOT}/tests/", *(f"{_ROOT}/orchestrator/{name}/" for name in _CLIENTS))
_ASYNC = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR

found: list[str] = []


def watched(sync: Callable[[int], None]) -> Callable[[int], None]:
    """Wraps `os.fsync` or its like. It raises nothing, because a daemon may catch the error."""

    def checked(descriptor: int) -> None:
        if _blocks_a_daemon():
            found.append("".join(traceback.format_stack(limit=10)))
        sync(descriptor)

    return checked


def _blocks_a_daemon() -> bool:
    """A test may call a blocking function itself, and the virtual loop runs the work of threads."""
    if asyncio._get_running_loop() is None:
        return False
    for frame, _ in traceback.walk_stack(sys._getframe(2)):
        if frame.f_code.co_filename.startswith(_NO_DAEMON):
            return False
        if frame.f_code.co_flags & _ASYNC or frame.f_code is asyncio.Handle._run.__code__:
            break
    return True
