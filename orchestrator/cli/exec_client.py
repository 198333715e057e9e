"""The client's side of a session with a command inside a task. It transfers standard streams, signals and the exit code.

One `poll` waits for all events. A second thread receives gRPC's answers and wakes the `poll` through a socket. If a manager
or an agent restarts, the client reconnects through any manager. No byte is lost or repeated (`swarm.rpc.conversation`).
"""

from __future__ import annotations

import contextlib
import os
import secrets
import select
import signal
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterator
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

from swarm.errors import OutcomeUnknown, Unavailable
from swarm.escaping import visible
from swarm.rpc import conversation as talk
from swarm.rpc.conversation import MAX_CONTENT, Conversation, Frame
from swarm.v1 import inside_pb2 as inside

from orchestrator.cli import terminal
from orchestrator.client.detach_keys import DetachKeys

if TYPE_CHECKING:
    from swarm.v1.inside_pb2_grpc import InsideStub

    from orchestrator.client.caller import Caller

PATIENCE = 50.0  # seconds to reconnect to a session; its node keeps it for 60
RECONNECT_PAUSE = 0.3  # seconds
GOODBYE_TIMEOUT = 2.0  # seconds to send the last data
PIPE_PIECE = 4096  # bytes that a pipe accepts without blocking after `poll` reported it as writable
_WITHOUT_OUTPUT = frozenset({"copy", "forward", None})  # only the node itself writes errors then
_PASSED_ON = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


class Client:
    """One session with a command, until the command ends. `keys` detach the terminal from the command."""

    def __init__(
        self,
        managers: Caller[InsideStub],
        opening: inside.Opening,
        *,
        keys: bytes = b"",
        detached: bool = False,
        stdin: int = 0,
        stdout: int = 1,
        stderr: int = 2,
        takes_signals: bool = True,
        size: Callable[[], tuple[int, int]] = terminal.size,
    ) -> None:
        self._takes_signals = takes_signals
        self._stdin = stdin
        self._outputs = {talk.OUTPUT: stdout, talk.ERROR_OUTPUT: stderr}
        self._size = size  # rows and columns of the terminal
        self._managers = managers
        self._opening = opening
        self._opening.session_id = secrets.token_hex(16)
        self._keys = DetachKeys(keys if opening.HasField("terminal") else b"")
        self._talk = Conversation()
        self._reads_input = opening.stdin
        self._output: deque[tuple[int, bytes]] = deque()  # (file descriptor, data to write)
        # The number of the connection and an answer. When a connection ends, the answer is None or an error.
        self._answers: SimpleQueue[tuple[int, Any]] = SimpleQueue()
        self._requests: SimpleQueue[inside.ConnectRequest | None] = SimpleQueue()
        self._connections = 0
        self._thread: threading.Thread | None = None
        self._lost_at = 0.0
        self._woken, self._waking = socket.socketpair()  # not a pipe: another file may get the number of a closed one
        self._woken.setblocking(False)
        self._waking.setblocking(False)
        self._signals: deque[int] = deque()
        self._exit: Frame | None = None
        self.detached = detached  # the command goes on without us
        if detached:
            self._talk.say(talk.DETACH)

    def run(self) -> int:
        """Runs until the command ends, and returns its exit code. Returns 0 if the user detached. Raises SwarmError."""
        with self._woken, self._waking, self._signals_taken():
            self._connect()
            try:
                while not (self._exit or (self.detached and self._talk.settled)) or self._output:
                    self._step()
            except BaseException:
                self._talk.say(talk.HANG_UP)
                raise
            finally:
                self._say_goodbye()
        if self._exit is None:
            return 0
        if complaint := self._exit.content[1:].decode(errors="replace"):
            os.write(self._outputs[talk.ERROR_OUTPUT], f"Error: {visible(complaint)}\n".encode())
        return self._exit.content[0]

    def resized(self) -> None:
        """Tells the command that its terminal has another size. Any thread may call this."""
        self._signals.append(signal.SIGWINCH)
        self._wake()

    def _step(self) -> None:
        readers = [self._woken.fileno()]
        if self._reads_input and self._talk.room and self._opening.resume:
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
            self._take_signal(self._signals.popleft())
        while not self._answers.empty():
            self._hear(*self._answers.get())
        self._send()

    def _read_input(self) -> None:
        try:
            data = os.read(self._stdin, MAX_CONTENT)
        except OSError:  # the terminal is gone
            data = b""
        passed, detached = self._keys.typed(data)
        if passed:
            self._talk.say(talk.INPUT, passed)
        if detached:
            self._talk.say(talk.DETACH)
            self.detached = True
        if not data or detached:
            self._reads_input = False
        if not data:
            self._talk.say(talk.END_OF_INPUT)

    def _write_output(self) -> None:
        """Writes as much of the next piece as possible without blocking."""
        descriptor, data = self._output[0]
        written = 0
        while written < len(data) and _ready((), [descriptor], 0)[1]:
            written += os.write(descriptor, data[written : written + PIPE_PIECE])
        if written < len(data):
            self._output[0] = (descriptor, data[written:])
        else:
            self._output.popleft()
            self._talk.done()

    def _take_signal(self, number: int) -> None:
        if number != signal.SIGWINCH:
            self._talk.say(talk.SIGNAL, bytes([number]))
        elif self._opening.HasField("terminal"):
            self._talk.say(talk.WINDOW_SIZE, talk.SIZE.pack(*self._size()))

    # ------------------------------------------------------------------------------------------------------ connections

    def _connect(self) -> None:
        self._connections += 1
        requests: SimpleQueue[inside.ConnectRequest | None] = SimpleQueue()
        self._requests = requests
        requests.put(inside.ConnectRequest(opening=self._opening))
        self._talk.connected()
        self._send()
        self._thread = threading.Thread(target=self._listen, args=(self._connections, requests), daemon=True)
        self._thread.start()

    def _send(self) -> None:
        while data := self._talk.outgoing:
            self._requests.put(inside.ConnectRequest(data=data))
            self._talk.sent(len(data))

    def _listen(self, connection: int, requests: SimpleQueue[inside.ConnectRequest | None]) -> None:
        """Receives all answers of one connection. Runs on its own thread."""
        end: Exception | None = None
        try:
            sent: Iterator[inside.ConnectRequest] = iter(requests.get, None)
            for answer in self._managers.send_stream(lambda stub: stub.Connect, sent, timeout=None):
                self._answers.put((connection, answer))
                self._wake()
        except Exception as error:  # noqa: BLE001 – raised again by `_hear`
            end = error
        requests.put(None)
        self._answers.put((connection, end))
        self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(OSError):
            self._waking.send(b"\0")

    def _hear(self, connection: int, answer: Any) -> None:
        if connection != self._connections or self._exit is not None:
            return
        if not isinstance(answer, inside.ConnectResponse):
            self._lose(answer)
            return
        if answer.HasField("opened"):
            self._opening.reference = answer.opened.task_id
            self._opening.resume = True
            return
        self._lost_at = 0.0
        for frame in self._talk.hear(answer.data):
            if frame.kind in self._outputs:
                content = frame.content
                if frame.kind == talk.ERROR_OUTPUT and self._opening.WhichOneof("what") in _WITHOUT_OUTPUT:
                    content = visible(content.decode(errors="replace")).encode()  # the node's complaints
                self._output.append((self._outputs[frame.kind], content))
                continue
            if frame.kind == talk.EXIT:
                self._exit = frame
            self._talk.done()

    def _lose(self, error: Exception | None) -> None:
        """Handles a lost connection: connects again unless the error is final."""
        lost = error or Unavailable("the connection to the session ended")
        now = time.monotonic()
        self._lost_at = self._lost_at or now
        if (
            not self._opening.resume
            or not isinstance(lost, Unavailable | OutcomeUnknown)
            or now - self._lost_at > PATIENCE
        ):
            raise lost
        time.sleep(RECONNECT_PAUSE)
        self._connect()

    def _say_goodbye(self) -> None:
        """Tells the node that we received the exit code, so that it can end the session."""
        self._send()
        self._requests.put(None)
        if self._thread is not None:
            self._thread.join(GOODBYE_TIMEOUT)

    # --------------------------------------------------------------------------------------------------------- signals

    @contextlib.contextmanager
    def _signals_taken(self) -> Generator[None, None, None]:
        """Forwards signals to the command. If the same signal comes twice, it ends this program."""
        if not self._takes_signals:
            yield
            return
        before: dict[int, Any] = {number: signal.getsignal(number) for number in (*_PASSED_ON, signal.SIGWINCH)}

        def take(number: int, _: object) -> None:
            self._signals.append(number)
            self._wake()
            if number != signal.SIGWINCH:
                signal.signal(number, before[number])

        for number in before:
            signal.signal(number, take)
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)


def _ready(readers: Collection[int], writers: Collection[int], seconds: float) -> tuple[set[int], set[int]]:
    """Like `select`, which refuses numbers above 1023; `swarmctl docker-api` can have them. A socket may be in both."""
    poll = select.poll()
    for each in {*readers, *writers}:
        poll.register(each, select.POLLIN * (each in readers) | select.POLLOUT * (each in writers))
    found = poll.poll(seconds * 1000)
    return (
        {each for each, events in found if each in readers and events & ~select.POLLOUT},
        {each for each, events in found if each in writers and events & ~(select.POLLIN | select.POLLHUP)},
    )
