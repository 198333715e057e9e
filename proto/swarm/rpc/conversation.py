"""A two-way conversation with a command or a port in a container. It survives broken connections.

`swarmctl` talks to a small process on the container's node (`agent.exec.holder`). The managers and agents between
them only forward bytes. If one of those restarts, the client reconnects and the conversation continues. For this, each
side keeps its frames until the other side confirms them. Each connection begins with the number of frames received so
far.

The confirmations also provide flow control: a side without `room` stops reading from its source. So a slow reader slows
down only the command that writes to it.

A frame is one byte for its kind, four bytes for the length of its content, and the content. This module does no I/O.
"""

import struct
from collections import deque, namedtuple

WINDOW = 1 << 20  # bytes that may wait for confirmation
MAX_CONTENT = 64 << 10  # bytes in one frame

# From the client.
INPUT, END_OF_INPUT = b"i", b"e"
WINDOW_SIZE = b"w"  # `SIZE`
SIGNAL = b"s"  # one byte: the number
DETACH = b"d"  # the client leaves and the command continues
HANG_UP = b"h"  # the client has gone and the command should end
# To the client.
OUTPUT, ERROR_OUTPUT = b"o", b"x"
EXIT = b"c"  # one byte for the exit code; then the reason, if the command did not start

SIZE = struct.Struct("!HH")  # rows and columns

_CONFIRMED = b"n"  # the number of frames that a side has received; the first frame of every connection
_COUNT = struct.Struct("!Q")
_HEADER = struct.Struct("!cI")


class Frame(namedtuple("Frame", "kind content")):  # `typing` takes long to import
    __slots__ = ()
    kind: bytes
    content: bytes


class BrokenConversation(Exception):
    """The other side broke the protocol of this module."""


class Conversation:
    """One side of a conversation. `say` queues a frame, `outgoing` is what to write to the connection, and `hear`
    parses what came from it. Call `done` after handling the frames."""

    def __init__(self) -> None:
        self._said: deque[bytes] = deque()  # frames that the other side has not confirmed
        self._confirmed = 0  # number of frames that the other side has confirmed
        self._waiting = 0  # bytes of `_said`
        self._heard = 0
        self._done = 0
        self._written = bytearray()
        self._incoming = bytearray()
        self._greeted = False

    @property
    def room(self) -> bool:
        """Whether the other side keeps up. Short urgent frames, for example a new window size, may be sent anyway."""
        return self._waiting < WINDOW

    @property
    def settled(self) -> bool:
        """Whether the other side has confirmed everything."""
        return not self._said

    @property
    def has_outgoing(self) -> bool:
        return bool(self._written)

    @property
    def outgoing(self) -> bytes:
        """The next bytes for the connection. Call `sent` with the number of bytes that it took."""
        return bytes(self._written[: 4 * MAX_CONTENT])

    def sent(self, count: int) -> None:
        del self._written[:count]

    def connected(self) -> None:
        """Begins a new connection."""
        self._incoming.clear()
        self._greeted = False
        self._written[:] = _frame(_CONFIRMED, _COUNT.pack(self._heard))

    def say(self, kind: bytes, content: bytes = b"") -> None:
        frame = _frame(kind, content)
        self._said.append(frame)
        self._waiting += len(frame)
        if self._greeted:
            self._written += frame

    def hear(self, data: bytes) -> list[Frame]:
        """The frames that these bytes complete. Raises BrokenConversation."""
        self._incoming += data
        frames: list[Frame] = []
        position = 0
        while len(self._incoming) - position >= _HEADER.size:
            kind, length = _HEADER.unpack_from(self._incoming, position)
            if length > MAX_CONTENT:
                raise BrokenConversation(f"a frame of {length} bytes")
            end = position + _HEADER.size + length
            if end > len(self._incoming):
                break
            content = bytes(self._incoming[position + _HEADER.size : end])
            position = end
            if kind == _CONFIRMED:
                self._confirm(content)
            else:
                self._heard += 1
                frames.append(Frame(kind, content))
        del self._incoming[:position]
        return frames

    def done(self, frames: int = 1) -> None:
        """Confirms that many more received frames."""
        self._done += frames
        if self._greeted:
            self._written += _frame(_CONFIRMED, _COUNT.pack(self._done))

    def _confirm(self, content: bytes) -> None:
        if len(content) != _COUNT.size:
            raise BrokenConversation("a confirmation without a number")
        (count,) = _COUNT.unpack(content)
        if count > self._confirmed + len(self._said):
            raise BrokenConversation(f"{count} frames are confirmed, which were never said")
        while self._confirmed < count:
            self._confirmed += 1
            self._waiting -= len(self._said.popleft())
        if not self._greeted:
            self._greeted = True
            for frame in self._said:
                self._written += frame


def _frame(kind: bytes, content: bytes) -> bytes:
    return _HEADER.pack(kind, len(content)) + content
