"""The event loop for processes with many gRPC calls.

A thread of gRPC writes one byte to a socket for each event, and gRPC reads only one in each turn of the loop. The socket is
full after about 280 events. Then the thread sleeps until most of them are read, and no call of the process gets anything for
200 turns. In a busy leader that takes seconds. So this loop reads the surplus bytes.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Coroutine
from typing import Any

_GRPC_READER = "PollerCompletionQueue._handle_events"  # it handles all events, however many bytes wait


class _Loop(asyncio.SelectorEventLoop):
    def add_reader(self, fd: Any, callback: Callable[..., Any], *args: Any) -> None:  # type: ignore[override]
        if isinstance(fd, socket.socket) and _GRPC_READER in repr(callback):
            super().add_reader(fd, _read_all, fd, callback, *args)
        else:
            super().add_reader(fd, callback, *args)


def _read_all(wakes: socket.socket, callback: Callable[..., Any], *args: Any) -> None:
    with contextlib.suppress(BlockingIOError):  # the loop of another thread was quicker
        if (surplus := len(wakes.recv(512, socket.MSG_PEEK)) - 1) > 0:
            wakes.recv(surplus)
        callback(*args)


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`."""
    with asyncio.Runner(loop_factory=_Loop) as runner:
        return runner.run(main)
