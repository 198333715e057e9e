"""Lists the TCP sockets of the calling thread's namespace, and what has last moved on them.

Message layouts: linux/inet_diag.h, and `tcp_info` in linux/tcp.h.
"""

import ipaddress
import socket
import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from agent.network.kernel.netlink import NETLINK_SOCK_DIAG, NetlinkSocket, attributes

SOCK_DIAG_BY_FAMILY = 20
INET_DIAG_INFO = 2
# A half-closed connection may still wait for its response, and a closed one may hold unacknowledged bytes. ESTABLISHED,
# SYN_RECV, FIN_WAIT1, CLOSE_WAIT, LAST_ACK, CLOSING of include/net/tcp_states.h.
BUSY_STATES = (1, 3, 4, 8, 9, 11)
LISTEN = 10

_MESSAGE = struct.Struct("=56xII4xI")  # of inet_diag_msg: unread bytes, unacknowledged bytes, inode
_INFO = struct.Struct("=44xI4xI96xI")  # of tcp_info: ms since data was sent, ms since data came, segments with data in


@dataclass(frozen=True)
class TcpSocket:
    """One socket as sock_diag lists it. Only `list_with_activity` sets the last two fields."""

    state: int
    local: str
    local_port: int
    remote: str
    silent_for: float = 0.0  # seconds since data moved in either direction
    has_answered: bool = False  # the program sent the last data or received none, and both queues are empty


def list_tcp(states: Iterable[int] = (*BUSY_STATES, LISTEN)) -> list[TcpSocket]:
    """The sockets that are in one of these states."""
    return [_decode(body) for body in _dump(states)]


def list_with_activity() -> list[TcpSocket]:
    """Like `list_tcp`, and it says what has last moved on each connection."""
    replying = cache(_replying_inodes)
    return [_with_activity(body, replying) for body in _dump((*BUSY_STATES, LISTEN), 1 << (INET_DIAG_INFO - 1))]


def _dump(states: Iterable[int], extensions: int = 0) -> Iterator[bytes]:
    mask = sum(1 << state for state in states)
    with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
        for family in (socket.AF_INET, socket.AF_INET6):
            request = struct.pack("=BBBxI48x", family, socket.IPPROTO_TCP, extensions, mask)
            yield from netlink.dump(SOCK_DIAG_BY_FAMILY, request)


def _decode(body: bytes) -> TcpSocket:
    family, state = struct.unpack_from("=BB", body)
    (local_port,) = struct.unpack_from(">H", body, 4)
    return TcpSocket(state, _address(family, body[8:24]), local_port, _address(family, body[24:40]))


def _address(family: int, data: bytes) -> str:
    if family == socket.AF_INET:
        return socket.inet_ntoa(data[:4])
    address = ipaddress.IPv6Address(data)
    return str(address.ipv4_mapped or address)


def _with_activity(body: bytes, replying: Callable[[], set[int]]) -> TcpSocket:
    info = attributes(body[_MESSAGE.size :]).get(INET_DIAG_INFO, b"")
    if len(info) < _INFO.size:  # its handshake has not finished
        return _decode(body)
    unread, unacknowledged, inode = _MESSAGE.unpack_from(body)
    since_sent, since_received, received = _INFO.unpack_from(info)
    sent_last = not received or since_sent < since_received or (since_sent == since_received and inode in replying())
    return replace(
        _decode(body),
        silent_for=min(since_sent, since_received) / 1000,
        has_answered=sent_last and not (unread or unacknowledged),
    )


def _replying_inodes() -> set[int]:
    """The sockets in the kernel's "ping-pong" mode, in which it holds acknowledgements back for the next reply.

    The times in `tcp_info` count ticks of up to 10 ms. So a request with a quick reply looks like a reply that the next
    request followed at once. But a quick reply begins this mode, and a request that gets none ends it. Only a request
    of several segments does not, because the kernel acknowledges it at once."""
    found: set[int] = set()
    for table in ("tcp", "tcp6"):
        with suppress(FileNotFoundError):  # the kernel has no IPv6
            rows = map(str.split, Path("/proc/thread-self/net", table).read_text().splitlines()[1:])
            found |= {int(row[9]) for row in rows if len(row) > 14 and int(row[14]) & 1}
    return found
