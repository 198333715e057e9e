"""The client's state of a session with a process in a container: exec, attach, copy or port forwarding. It does no I/O.

Agents and managers only forward the bytes of a `Conversation`. If one of them restarts, the client reconnects through any
manager and resumes the session. No byte is lost or repeated.
"""

from swarm.basics.errors import Unavailable
from swarm.rpc import conversation as frames
from swarm.rpc.conversation import MAX_CONTENT, Conversation, Frame
from swarm.v1 import inside_pb2 as inside

from orchestrator.client.detach_keys import DetachKeys
from orchestrator.client.failover import Outage

RESUME_TIMEOUT = 50.0  # seconds to reconnect; the node keeps the session for 60
CLOSE_TIMEOUT = 2.0  # seconds to send the last frames


class ExecSession:
    """The client's state of one command session, without any I/O.

    On each connection, send `connect()` and then every `next_request()`. Pass every response to `receive`."""

    def __init__(self, opening: inside.Opening, session_id: str, keys: bytes = b"", *, detached: bool = False) -> None:
        """`keys` detach the user's terminal. With `detached`, the process does not depend on this client."""
        self.opening = opening
        self.opening.session_id = session_id
        self.exit_code: int | None = None
        self.error = b""  # why the process did not start
        self.detached = False  # the process continues without this client
        self._keys = DetachKeys(keys if opening.HasField("terminal") else b"")
        self._conversation = Conversation()
        self._outage = Outage(RESUME_TIMEOUT)
        if detached:
            self.detach()

    @property
    def finished(self) -> bool:
        """Whether the process has exited, or the node has confirmed the detach."""
        return self.exit_code is not None or (self.detached and self._conversation.settled)

    @property
    def accepts_input(self) -> bool:
        """Whether more input may be sent. It may not while the process lags behind its input."""
        return self._conversation.room

    def send_input(self, data: bytes) -> bool:
        """Queues the user's input; empty at end of file. Returns whether to keep reading."""
        forwarded, detach = self._keys.feed(data)
        for start in range(0, len(forwarded), MAX_CONTENT):
            self._conversation.say(frames.INPUT, forwarded[start : start + MAX_CONTENT])
        if detach:
            self.detach()
        if not data:
            self._conversation.say(frames.END_OF_INPUT)
        return bool(data) and not detach

    def send_signal(self, number: int) -> None:
        self._conversation.say(frames.SIGNAL, bytes([number]))

    def resize(self, rows: int, columns: int) -> None:
        if self.opening.HasField("terminal"):
            self._conversation.say(frames.WINDOW_SIZE, frames.SIZE.pack(rows, columns))

    def hang_up(self) -> None:
        """Asks the node to stop the process, because the client is going away."""
        if not self.detached:
            self._conversation.say(frames.HANG_UP)

    def detach(self) -> None:
        """Lets the process continue without this client."""
        self.detached = True
        self._conversation.say(frames.DETACH)

    def connect(self) -> inside.ConnectRequest:
        """The first request of a new connection."""
        self._conversation.connected()
        return inside.ConnectRequest(opening=self.opening)

    def next_request(self) -> inside.ConnectRequest | None:
        """The next request to send, or None if there is nothing to send now."""
        data = self._conversation.outgoing
        self._conversation.sent(len(data))
        return inside.ConnectRequest(data=data) if data else None

    def receive(self, response: inside.ConnectResponse) -> list[Frame]:
        """Returns the OUTPUT and ERROR_OUTPUT frames. Call `acknowledge` after writing each: that is the flow control."""
        if response.HasField("opened"):
            self.opening.reference = response.opened.task_id
            self.opening.resume = True
            return []
        self._outage.recovered()
        output = []
        for frame in self._conversation.hear(response.data):
            if frame.kind in (frames.OUTPUT, frames.ERROR_OUTPUT):
                output.append(frame)
                continue
            if frame.kind == frames.EXIT:
                self.exit_code, self.error = frame.content[0], frame.content[1:]
            self.acknowledge()
        return output

    def acknowledge(self) -> None:
        self._conversation.done()

    def reconnect_delay(self, error: Exception | None) -> float:
        """The seconds to wait after a connection closed, with or without an error. Raises if the session is lost."""
        error = error or Unavailable("the connection to the session was closed")
        if not self.opening.resume:  # a second attempt could start the process twice
            raise error
        return self._outage.retry_delay(error)
