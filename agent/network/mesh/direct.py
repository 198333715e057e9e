"""Finds out which other nodes behind NAT this one reaches without the relay.

Both nodes ping each other's probe address, which only the direct path carries. WireGuard accepts a node's packets on one path
only, so both must change at the same moment. A node changes to the direct path when it has a reply and a request: the request
shows that the other agent runs, and changes too. It stays there while replies come, which the other kernel sends by itself.
"""

import asyncio
import contextlib
import math
import socket
from collections.abc import Callable, Collection, Iterator

from swarm.basics.clock import Clock

INTERVAL = 5.0  # seconds between two pings; WireGuard repeats a handshake as often
LOST_AFTER = 11.0  # seconds in which three pings get no reply
MAX_READS = 1000  # in one turn of the event loop
_REPLY, _REQUEST = 0, 8  # types of ICMP
_PING = bytes((_REQUEST, 0, 0xF7, 0xFF, 0, 0, 0, 0))  # with its checksum


class DirectPaths:
    """The decisions, by probe address. Knows no sockets. `direct` has the addresses whose paths work."""

    def __init__(self, direct: Collection[str]) -> None:
        """`direct`: those of an earlier agent process."""
        self.direct = set(direct)
        self._replies: dict[str, float] = {}
        self._requests: dict[str, float] = {}
        self._pings: dict[str, float] = {}
        self._unanswered: dict[str, float] = {}  # the time of the first ping since the last reply

    def due(self, addresses: Collection[str], now: float) -> list[str]:
        """Gives up the silent paths, and returns those of `addresses` that need a ping now.

        Silence counts from a ping on, because an overloaded agent may have sent none."""
        silent = {one for one in self._unanswered if not _is_recent(self._unanswered, one, now)}
        self.direct = self.direct.intersection(addresses) - silent
        for times in (self._replies, self._requests, self._pings, self._unanswered):
            for gone in times.keys() - addresses:
                del times[gone]
        due = [one for one in addresses if now - self._pings.get(one, -math.inf) >= INTERVAL]
        for address in due:
            self._pings[address] = now
            self._unanswered.setdefault(address, now)
        return due

    def received(self, address: str, now: float, *, is_reply: bool) -> bool:
        """Notes a ping or a reply from another node.

        Returns whether to send a ping at once, so that the other node can change too."""
        if address not in self._pings:
            return False
        if is_reply:
            self._replies[address] = now
            self._unanswered.pop(address, None)
        else:
            self._requests[address] = now
        if not _is_recent(self._replies, address, now):
            return True
        if _is_recent(self._requests, address, now):
            self.direct.add(address)
        return False


def _is_recent(times: dict[str, float], address: str, now: float) -> bool:
    return now - times.get(address, -math.inf) < LOST_AFTER


def open_pings() -> socket.socket:
    """Opens a raw socket for ICMP. Call it inside the namespace of the mesh."""
    return socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMP)


def ping(pings: socket.socket, address: str) -> None:
    with contextlib.suppress(OSError):  # the peer has no endpoint yet
        pings.sendto(_PING, (address, 0))


@contextlib.contextmanager
def answering(pings: socket.socket, paths: DirectPaths, changed: Callable[[], None], clock: Clock) -> Iterator[None]:
    """Passes the arriving pings to `paths` during the block, and closes the socket after it."""
    loop = asyncio.get_running_loop()

    def read() -> None:
        before = len(paths.direct)
        with contextlib.suppress(OSError):  # all is read
            for _ in range(MAX_READS):
                packet, (address, _) = pings.recvfrom(128)
                kind = packet[(packet[0] & 15) * 4]
                if kind in (_REPLY, _REQUEST) and paths.received(address, clock.monotonic(), is_reply=kind == _REPLY):
                    ping(pings, address)
        if len(paths.direct) != before:
            changed()

    with pings:
        loop.add_reader(pings, read)
        try:
            yield
        finally:
            loop.remove_reader(pings)
