"""The resolver's event loop. It replaces asyncio, which would take a fifth of the process's memory.

A task is a coroutine. It runs until it awaits a `_Wait`, which names a socket or an event, and perhaps a deadline. The
loop resumes the task when the socket is ready or the event is set, and raises TimeoutError in it at the deadline.
Deadlines are values of `time.monotonic`. Sockets must not block, and only one task may wait for each.

Every read first gives the other tasks a turn, so a client that sends without a pause cannot starve the others.
"""

from __future__ import annotations

import contextlib
import logging
import os
import selectors
import socket
import time
from collections.abc import Callable, Coroutine, Generator
from typing import Any

PAUSE_SECONDS = 1.0  # before a listener tries again if the host lacks descriptors or memory
READ_BYTES = 65535  # the largest datagram

Task = Coroutine[Any, Any, None]

log = logging.getLogger("swarm.resolver")


class _Wait:
    """What a task waits for."""

    def __init__(
        self,
        deadline: float | None,
        sock: socket.socket | None = None,
        ready_for: int = selectors.EVENT_READ,
        event: Event | None = None,
    ) -> None:
        self.deadline, self.sock, self.ready_for, self.event = deadline, sock, ready_for, event

    def __await__(self) -> Generator[_Wait, None, None]:
        yield self


class Loop:
    """Runs tasks on one thread. Call `close` when done."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._stopping = os.eventfd(0)
        self._selector.register(self._stopping, selectors.EVENT_READ)
        self._waits: dict[Task, _Wait] = {}
        self._deadlines: dict[Task, float] = {}
        self._ready: dict[Task, OSError | None] = {}  # with the error to raise in the task

    def start(self, task: Task) -> None:
        """Runs the task at once, until it first waits. If a task fails, the loop logs the error and continues."""
        self._resume(task, None)

    def cancel(self, task: Task) -> None:
        """Ends another task at once. Its `finally` and `with` blocks run, and must not wait."""
        self._end_wait(task)
        self._ready.pop(task, None)
        task.close()

    def run(self) -> None:
        """Runs the tasks until `stop` is called."""
        while True:
            earliest = min(self._deadlines.values(), default=None)
            timeout = None if earliest is None else earliest - time.monotonic()
            for key, _ in self._selector.select(0 if self._ready else timeout):
                if key.fd == self._stopping:
                    return
                self._wake(key.data)
            now = time.monotonic()
            if earliest is not None and earliest <= now:
                for task in [task for task, deadline in self._deadlines.items() if deadline <= now]:
                    self._wake(task, TimeoutError())
            for task in list(self._ready):
                if task in self._ready:  # an earlier task may have cancelled it
                    self._resume(task, self._ready.pop(task))

    def stop(self) -> None:
        """Makes `run` return. Other threads and signal handlers may call it."""
        os.eventfd_write(self._stopping, 1)

    def close(self) -> None:
        """Cancels all tasks."""
        for task in [*self._waits, *self._ready]:
            self.cancel(task)
        self._selector.close()
        os.close(self._stopping)

    def _resume(self, task: Task, error: OSError | None) -> None:
        try:
            wait = task.send(None) if error is None else task.throw(error)
        except StopIteration:
            return
        except Exception:
            log.exception("a task of the resolver failed")
            return
        try:
            self._begin_wait(task, wait)
        except OSError as refusal:  # the kernel lacks memory
            self._wake(task, refusal)

    def _begin_wait(self, task: Task, wait: _Wait) -> None:
        if wait.deadline is not None and wait.deadline <= time.monotonic():
            raise TimeoutError  # else a socket that is always ready would never time out
        if wait.sock is not None:
            self._selector.register(wait.sock, wait.ready_for, task)
        if wait.event is not None:
            wait.event.waiting[task] = self._wake
        if wait.deadline is not None:
            self._deadlines[task] = wait.deadline
        self._waits[task] = wait

    def _end_wait(self, task: Task) -> None:
        wait = self._waits.pop(task, None)
        if wait is None:
            return
        if wait.sock is not None:
            self._selector.unregister(wait.sock)
        if wait.event is not None:
            del wait.event.waiting[task]
        self._deadlines.pop(task, None)

    def _wake(self, task: Task, error: OSError | None = None) -> None:
        self._end_wait(task)
        self._ready[task] = error


class Event:
    """Wakes the tasks that wait for it."""

    def __init__(self) -> None:
        self.waiting: dict[Task, Callable[[Task], None]] = {}

    def notify(self) -> None:
        for task, wake in list(self.waiting.items()):
            wake(task)

    async def wait(self, seconds: float) -> None:
        """Waits for the next `notify`. Raises TimeoutError."""
        await _Wait(time.monotonic() + seconds, event=self)


class Connection:
    """A connected socket. Its methods raise OSError, and TimeoutError after `deadline`."""

    def __init__(self, sock: socket.socket, deadline: float | None = None) -> None:
        sock.setblocking(False)
        self._socket = sock
        self.deadline = deadline

    async def connect(self, address: Any) -> None:
        try:
            self._socket.connect(address)
        except BlockingIOError:
            await _Wait(self.deadline, self._socket, selectors.EVENT_WRITE)
            if number := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(number, os.strerror(number)) from None

    async def read(self, limit: int = READ_BYTES) -> bytes:
        """The next datagram, or the next bytes of a stream; b"" at its end."""
        while True:
            await _Wait(self.deadline, self._socket)
            with contextlib.suppress(BlockingIOError):
                return self._socket.recv(limit)

    async def readexactly(self, count: int) -> bytes:
        """Raises EOFError if the stream ends first."""
        data = bytearray()
        while len(data) < count:
            part = await self.read(min(count - len(data), READ_BYTES))
            if not part:
                raise EOFError
            data += part
        return bytes(data)

    async def write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[self._socket.send(rest) :]
            except BlockingIOError:
                await _Wait(self.deadline, self._socket, selectors.EVENT_WRITE)


async def serve_connections(loop: Loop, listener: socket.socket, serve: Callable[[Connection], Task]) -> None:
    """Starts a task for each client, and closes the connection when the task ends. Runs until it is cancelled."""

    async def serve_and_close(client: socket.socket) -> None:
        with client:
            await serve(Connection(client))

    await _listen(listener, lambda: loop.start(serve_and_close(listener.accept()[0])))


async def serve_datagrams(loop: Loop, listener: socket.socket, serve: Callable[[bytes, Any], Task]) -> None:
    """Starts a task for each datagram, with its sender's address. Runs until it is cancelled."""
    await _listen(listener, lambda: loop.start(serve(*listener.recvfrom(READ_BYTES))))


async def _listen(listener: socket.socket, take: Callable[[], object]) -> None:
    with listener:
        listener.setblocking(False)
        while True:
            try:
                await _Wait(None, listener)
                take()
            except (BlockingIOError, ConnectionError):
                continue  # the client has left
            except OSError as error:
                log.warning("a client must wait: %s", error)
                with contextlib.suppress(TimeoutError):
                    await _Wait(time.monotonic() + PAUSE_SECONDS)
