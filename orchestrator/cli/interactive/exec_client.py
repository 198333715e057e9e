"""Runs an `ExecSession` on this process's standard streams, terminal and signals.

One `poll` waits for all events. A second thread receives gRPC's responses and wakes the `poll` through a socket.
"""

import contextlib
import os
import secrets
import select
import signal
import socket
import threading
import time
from collections import deque
from collections.abc import Collection, Generator, Iterator
from queue import SimpleQueue
from typing import Any

from swarm.basics.errors import CommandNotFound
from swarm.rpc.conversation import MAX_CONTENT, OUTPUT
from swarm.text.escaping import visible
from swarm.v1 import inside_pb2 as inside
lazy from swarm.v1.inside_pb2_grpc import InsideStub

from orchestrator.cli.interactive import terminal
from orchestrator.client.exec_session import CLOSE_TIMEOUT, ExecSession
lazy from orchestrator.client.caller import Caller

PIPE_CHUNK = 4096  # bytes that a pipe accepts without blocking after `poll` reported it as writable
_WITHOUT_OUTPUT = frozenset({"copy", "forward", None})  # in these sessions only the node itself writes errors
_FORWARDED_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


class Client:
    """One session with a command, until the command exits. `keys` detach the terminal from the command."""

    def __init__(
        self,
        caller: Caller[InsideStub],
        opening: inside.Opening,
        *,
        keys: bytes = b"",
        detached: bool = False,
        stdin: int = 0,
        stdout: int = 1,
        forward_signals: bool = True,
    ) -> None:
        self._caller = caller
        self._session = ExecSession(opening, secrets.token_hex(16), keys, detached=detached)
        self._stdin, self._stdout = stdin, stdout
        self._forward_signals = forward_signals
        self._reads_input = opening.stdin
        self._output: deque[tuple[int, bytes]] = deque()  # (file descriptor, data to write)
        # The last item of each connection is None or its error.
        self._responses: SimpleQueue[inside.ConnectResponse | Exception | None] = SimpleQueue()
        self._requests: SimpleQueue[inside.ConnectRequest | None] = SimpleQueue()
        self._receiver: threading.Thread | None = None
        self._woken, self._waker = socket.socketpair()  # not a pipe: another file may get the number of a closed one
        self._woken.setblocking(False)
        self._waker.setblocking(False)
        self._signals: deque[int] = deque()

    @property
    def detached(self) -> bool:
        """Whether the command continues without this client."""
        return self._session.detached

    @property
    def is_command_missing(self) -> bool:
        """Whether the image lacks the command. A command that ran and exited with the same code has no error."""
        return bool(self._session.error) and self._session.exit_code == CommandNotFound.shell_code

    def run(self) -> int:
        """Runs until the command exits, and returns its exit code. Returns 0 if the user detached. Raises SwarmError."""
        with self._woken, self._waker, self._signal_handlers():
            self._connect()
            try:
                while not self._session.finished or self._output:
                    self._step()
            except BaseException:
                self._session.hang_up()
                raise
            finally:
                self._close()
        if error := self._session.error.decode(errors="replace"):
            os.write(2, f"Error: {visible(error)}\n".encode())
        return self._session.exit_code or 0

    def _step(self) -> None:
        readers = [self._woken.fileno()]
        if self._reads_input and self._session.accepts_input and self._session.opening.resume:
            readers.append(self._stdin)
        writers = [self._output[0][0]] if self._output else []
        readable, writable = _ready(readers, writers, 5.0)
        if self._woken.fileno() in readable:
            with contextlib.suppress(BlockingIOError):
                self._woken.recv(4096)
        if self._stdin in readable:
            self._read_input()
        if writable:
            self._write_output()
        while self._signals:
            if (number := self._signals.popleft()) == signal.SIGWINCH:
                self._session.resize(*terminal.size())
            else:
                self._session.send_signal(number)
        while not self._responses.empty() and self._session.exit_code is None:
            self._handle(self._responses.get())
        self._flush()

    def _read_input(self) -> None:
        try:
            data = os.read(self._stdin, MAX_CONTENT)
        except OSError:  # the terminal is gone
            data = b""
        self._reads_input = self._session.send_input(data)

    def _write_output(self) -> None:
        """Writes as much of the next frame as possible without blocking."""
        descriptor, data = self._output[0]
        written = 0
        while written < len(data) and _ready((), [descriptor], 0)[1]:
            written += os.write(descriptor, data[written : written + PIPE_CHUNK])
        if written < len(data):
            self._output[0] = (descriptor, data[written:])
        else:
            self._output.popleft()
            self._session.acknowledge()

    def _connect(self) -> None:
        self._requests = SimpleQueue()
        self._requests.put(self._session.connect())
        self._flush()
        self._receiver = threading.Thread(target=self._receive, args=(self._requests,), daemon=True)
        self._receiver.start()

    def _flush(self) -> None:
        while request := self._session.next_request():
            self._requests.put(request)

    def _receive(self, requests: SimpleQueue[inside.ConnectRequest | None]) -> None:
        """Receives all responses of one connection. Runs on its own thread."""
        failure: Exception | None = None
        try:
            sent: Iterator[inside.ConnectRequest] = iter(requests.get, None)
            for response in self._caller.send_stream(lambda stub: stub.Connect, sent, timeout=None):
                self._responses.put(response)
                self._wake()
        except Exception as error:  # noqa: BLE001 – raised again by `_handle`
            failure = error
        requests.put(None)
        self._responses.put(failure)
        self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(OSError):
            self._waker.send(b"\0")

    def _handle(self, response: inside.ConnectResponse | Exception | None) -> None:
        if not isinstance(response, inside.ConnectResponse):
            if not self._session.finished:
                time.sleep(self._session.reconnect_delay(response))
                self._connect()
            return
        for kind, content in self._session.receive(response):
            if kind == OUTPUT:
                self._output.append((self._stdout, content))
            elif self._session.opening.WhichOneof("what") in _WITHOUT_OUTPUT:
                self._output.append((2, visible(content.decode(errors="replace")).encode()))
            else:
                self._output.append((2, content))

    def _close(self) -> None:
        """Acknowledges the exit code, so that the node can close the session."""
        self._flush()
        self._requests.put(None)
        if self._receiver is not None:
            self._receiver.join(CLOSE_TIMEOUT)

    @contextlib.contextmanager
    def _signal_handlers(self) -> Generator[None]:
        """Forwards signals to the command. The second signal of a kind stops this process."""
        numbers = (*_FORWARDED_SIGNALS, signal.SIGWINCH) if self._forward_signals else ()
        before: dict[int, Any] = {number: signal.getsignal(number) for number in numbers}

        def forward(number: int, _: object) -> None:
            self._signals.append(number)
            self._wake()
            if number != signal.SIGWINCH:
                signal.signal(number, before[number])

        for number in before:
            signal.signal(number, forward)
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)


def _ready(readers: Collection[int], writers: Collection[int], seconds: float) -> tuple[set[int], set[int]]:
    """Like `select`, but also for descriptors above 1023, which `port-forward` can have. A socket may be in both."""
    poll = select.poll()
    for each in {*readers, *writers}:
        poll.register(each, select.POLLIN * (each in readers) | select.POLLOUT * (each in writers))
    found = poll.poll(seconds * 1000)
    return (
        {each for each, events in found if each in readers and events & ~select.POLLOUT},
        {each for each, events in found if each in writers and events & ~(select.POLLIN | select.POLLHUP)},
    )
