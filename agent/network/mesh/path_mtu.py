"""Finds the size of the packets that pass to other hosts.

One packet of full size goes to each of a few nodes. A router that cannot pass it says so, and the kernel remembers that.
"""

import contextlib
import heapq
import socket
from collections.abc import Collection

from swarm.basics.names import WIREGUARD_PORTS
from swarm.concurrency.timers import sleep_about

from agent.network.layout import DEFAULT_MTU
from agent.network.mesh.plan import Members, reachable_address

INTERVAL = 1.0  # seconds between two looks
TARGETS = 3  # the ids are random, so some node's targets lie in each other network
# From linux/in.h and in6.h: the level, the option that reads the path MTU, and the bytes of the IP and UDP headers
_OPTIONS = {socket.AF_INET: (socket.IPPROTO_IP, 14, 28), socket.AF_INET6: (socket.IPPROTO_IPV6, 24, 48)}


def targets(members: Members) -> frozenset[str]:
    """The addresses of the nodes that follow this one in the order of ids."""
    reachable = (peer for peer in members.peers.values() if not peer.behind_nat)
    nearest = heapq.nsmallest(TARGETS, reachable, key=lambda peer: (peer.node_id < members.node_id, peer.node_id))
    return frozenset(reachable_address(peer, from_behind_nat=members.behind_nat) for peer in nearest)


class PathMtu:
    """Probes the largest packet size that the paths to other nodes carry.

    Use it in the host's namespace. Nothing here blocks. Call `close` when done."""

    def __init__(self) -> None:
        self._sockets: list[socket.socket] = []  # the kernel takes a router's answer only for an open socket
        self._size = DEFAULT_MTU  # at most, because gateways to the internet often drop larger packets without a word

    def begin(self, addresses: Collection[str]) -> None:
        """Forgets what it found."""
        self.close()
        self._size = DEFAULT_MTU
        for address in addresses:
            with contextlib.suppress(OSError), contextlib.ExitStack() as opened:  # there is no route
                family = socket.AF_INET6 if ":" in address else socket.AF_INET
                probe = opened.enter_context(socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
                probe.connect((address, WIREGUARD_PORTS[0]))
                self._sockets.append(probe)
                opened.pop_all()
        self._size = self._known()
        self._send()

    def smallest(self) -> int:
        """The smallest known MTU of the paths.

        0 if there is no path. After a router's answer it sends again, because a later one may pass even less."""
        if (size := self._known()) < self._size:
            self._size = size
            self._send()
        return self._size if self._sockets else 0

    async def until_other_than(self, size: int) -> None:
        """Returns when `smallest` differs. The kernel announces no MTU that it learns from other sockets' packets."""
        while self.smallest() == size:
            await sleep_about(INTERVAL)

    def _known(self) -> int:
        sizes = [self._size]
        for probe in self._sockets:
            with contextlib.suppress(OSError):
                sizes.append(probe.getsockopt(*_OPTIONS[probe.family][:2]))
        return min(sizes)

    def _send(self) -> None:
        for probe in self._sockets:
            probe.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)  # an earlier answer would fail the next packet
            with contextlib.suppress(OSError):
                probe.send(bytes(self._size - _OPTIONS[probe.family][2]))

    def close(self) -> None:
        while self._sockets:
            self._sockets.pop().close()
