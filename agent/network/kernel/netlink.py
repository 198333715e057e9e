"""A small netlink client: messages, attributes, batches of requests, and dumps.

One batch carries many requests with a few system calls. Each request describes its action for error messages and lists
the errors that mean "already done". It serves only the paths on which pyroute2 is too slow: those that run for each
container, endpoint or connection. `python -m tests.bench.netlink` compares the two.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

NETLINK_ROUTE = 0
NETLINK_SOCK_DIAG = 4
NETLINK_NETFILTER = 12

NLM_F_REQUEST = 0x1
NLM_F_ACK = 0x4
NLM_F_DUMP = 0x300
NLM_F_REPLACE = 0x100
NLM_F_EXCL = 0x200
NLM_F_CREATE = 0x400
NLM_F_APPEND = 0x800

NLMSG_ERROR = 2
NLMSG_DONE = 3
NLA_F_NESTED = 0x8000
NLA_TYPE_MASK = 0x3FFF

SO_SNDBUFFORCE = 32
SOL_NETLINK = 270
NETLINK_EXT_ACK = 11
NLM_F_CAPPED = 0x100
NLM_F_ACK_TLVS = 0x200
NLMSGERR_ATTR_MSG = 1

_HEADER = struct.Struct("=IHHII")
_ATTRIBUTE = struct.Struct("=HH")
_ERROR = struct.Struct("=i")

RECEIVE_BYTES = 1 << 18
BATCH_BYTES = 32 * 1024  # the acknowledgements of a batch must fit into the receive buffer
BATCH_REQUESTS = 128
TIMEOUT = 10  # seconds


class KernelRefused(OSError):
    """The kernel refused a request. `what` describes the request."""

    def __init__(self, number: int, what: str, detail: str) -> None:
        reason = os.strerror(number)
        super().__init__(number, f"cannot {what}: {reason}" + ("" if detail in ("", reason) else f" ({detail})"))


@dataclass(frozen=True)
class NetlinkRequest:
    """One message. `what` describes the action for error messages; `ignore` lists errors that mean "already done"."""

    type: int
    flags: int
    payload: bytes
    what: str
    ignore: frozenset[int] = frozenset()


EXISTS = frozenset({errno.EEXIST})
# Errors of a removal if the object or its interface is already gone.
GONE = frozenset({errno.ENOENT, errno.ESRCH, errno.ENODEV, errno.EADDRNOTAVAIL})


def attribute(kind: int, value: bytes) -> bytes:
    """One attribute, padded to four bytes."""
    length = 4 + len(value)
    return _ATTRIBUTE.pack(length, kind) + value + b"\0" * (-length % 4)


def text(kind: int, value: str) -> bytes:
    return attribute(kind, value.encode() + b"\0")


def u32(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("=I", value))


def nested(kind: int, *values: bytes) -> bytes:
    return attribute(kind | NLA_F_NESTED, b"".join(values))


def attributes(data: bytes) -> dict[int, bytes]:
    """The attributes of a message, by type. If a type occurs more than once, the last one counts."""
    found = {}
    offset = 0
    while offset + 4 <= len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        if length < 4:
            break
        found[kind & NLA_TYPE_MASK] = data[offset + 4 : offset + length]
        offset += (length + 3) & ~3
    return found


class NetlinkSocket:
    """A netlink socket in the calling thread's namespace, even after the thread leaves. Not thread-safe."""

    def __init__(self, protocol: int = NETLINK_ROUTE) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)
        self._socket.settimeout(TIMEOUT)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BYTES)
        self._socket.setsockopt(SOL_NETLINK, NETLINK_EXT_ACK, 1)
        self._socket.bind((0, 0))
        self._sequence = 0

    def __enter__(self) -> NetlinkSocket:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def execute(self, requests: Iterable[NetlinkRequest]) -> None:
        """Sends the requests in order. Tries all of them, then raises KernelRefused if one failed."""
        refused: KernelRefused | None = None
        for batch in _batches(list(requests)):
            refused = self._execute_batch(batch) or refused
        if refused is not None:
            raise refused

    def _execute_batch(self, batch: Sequence[NetlinkRequest]) -> KernelRefused | None:
        waiting: dict[int, NetlinkRequest] = {}
        frames = []
        for request in batch:
            self._sequence += 1
            waiting[self._sequence] = request
            frames.append(frame(request.type, request.flags | NLM_F_ACK, self._sequence, request.payload))
        self._socket.send(b"".join(frames))
        first: KernelRefused | None = None
        while waiting:
            for kind, flags, sequence, payload in self._receive():
                if kind != NLMSG_ERROR or sequence not in waiting:
                    continue
                request = waiting.pop(sequence)
                number = -_ERROR.unpack_from(payload)[0]
                if number and number not in request.ignore:
                    first = first or KernelRefused(number, request.what, _extended_message(flags, payload))
        return first

    def get(self, kind: int, payload: bytes) -> bytes:
        """The payload of the response to a request for one object."""
        return next(self._responses(kind, payload, 0))

    def dump(self, kind: int, payload: bytes) -> list[bytes]:
        """The payloads of all responses to a dump request."""
        return list(self._responses(kind, payload, NLM_F_DUMP))

    def _responses(self, kind: int, payload: bytes, flags: int) -> Iterator[bytes]:
        self._sequence += 1
        self._socket.send(frame(kind, flags, self._sequence, payload))
        while True:
            for answer, _, sequence, body in self._receive():
                if sequence != self._sequence:
                    continue
                if answer == NLMSG_DONE:
                    return
                if answer == NLMSG_ERROR:
                    raise KernelRefused(-_ERROR.unpack_from(body)[0], "list kernel objects", "")
                yield body

    def _receive(self) -> Iterator[tuple[int, int, int, bytes]]:
        return messages(self._socket.recv(RECEIVE_BYTES))


def messages(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """The type, flags, sequence number and payload of each message in a datagram."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        length, kind, flags, sequence, _ = _HEADER.unpack_from(data, offset)
        if length < _HEADER.size:
            return
        yield kind, flags, sequence, data[offset + _HEADER.size : offset + length]
        offset += (length + 3) & ~3


def transact(connection: socket.socket, messages: bytes, what: str) -> None:
    """Sends a transaction of nftables. The kernel carries it out during the call, and responds only if it fails."""
    if len(messages) > BATCH_BYTES:
        connection.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, len(messages))
    connection.send(messages)
    try:
        answer = connection.recv(_HEADER.size + _ERROR.size, socket.MSG_DONTWAIT)
    except BlockingIOError:
        return
    raise KernelRefused(-_ERROR.unpack_from(answer, _HEADER.size)[0], what, "")


def frame(kind: int, flags: int, sequence: int, payload: bytes) -> bytes:
    """One request with its header."""
    length = _HEADER.size + len(payload)
    return _HEADER.pack(length, kind, flags | NLM_F_REQUEST, sequence, 0) + payload + b"\0" * (-length % 4)


def _batches(requests: list[NetlinkRequest]) -> Iterator[list[NetlinkRequest]]:
    batch: list[NetlinkRequest] = []
    size = 0
    for request in requests:
        if batch and (size + len(request.payload) > BATCH_BYTES or len(batch) == BATCH_REQUESTS):
            yield batch
            batch, size = [], 0
        batch.append(request)
        size += len(request.payload) + _HEADER.size
    if batch:
        yield batch


def _extended_message(flags: int, payload: bytes) -> str:
    """The kernel's own error text, if it sent one. The text follows the echoed request."""
    if not flags & NLM_F_ACK_TLVS:
        return ""
    (echoed,) = struct.unpack_from("=I", payload, 4)
    start = 4 + (_HEADER.size if flags & NLM_F_CAPPED else (echoed + 3) & ~3)
    message = attributes(payload[start:]).get(NLMSGERR_ATTR_MSG, b"")
    return message.rstrip(b"\0").decode(errors="replace")
