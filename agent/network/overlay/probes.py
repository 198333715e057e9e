"""Checks whether tunnel packets pass between hosts.

All nodes exchange probes at the same time. A probe is a packet to the tunnels' UDP port. The kernel drops it, because it
is not a valid VXLAN packet, but a raw socket sees every packet that passed the firewalls. Each node sends small probes
and probes as large as its network allows. A probe also says what its sender has received, so the exchange ends as soon
as every node has received everything. The same exchange inside the mesh checks its handshakes and its MTU.
"""

import select
import socket
import struct
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.names import VXLAN_PORT

from agent.network.kernel.namespaces import NamespaceThreads

EXCHANGE_SECONDS = 5.0  # at most
MESH_SECONDS = 11.0  # handshakes that both sides begin at once may fail, and WireGuard repeats them after 5 s
ROUND_SECONDS = 0.1  # between two probes to the same node
LAST_ROUNDS = 3  # after a node has received everything, so that the others learn it

SMALL, LARGE = 1, 2
ALL = SMALL | LARGE

_HEADERS = 28  # bytes of the IP and UDP headers
_IP_MTU_DISCOVER, _PMTUDISC_PROBE = 10, 3  # from linux/in.h: do not fragment, and ignore the known path MTU
# A VXLAN header without the flag that marks valid ones; exchange, sender, size of a large probe, kind, what the sender has
# received.
_PROBE = struct.Struct("!8x32s32sHBB")


@dataclass
class ProbedPeer:
    """What this node knows of its exchange with another one."""

    address: str
    received: int = 0  # SMALL, LARGE
    confirmed: int = 0  # the probes that the other node has received
    size: int = 0  # bytes of its large probes


class Exchange:
    """One node's part in an exchange. Knows no sockets."""

    def __init__(self, exchange_id: str, node_id: str, peers: Mapping[str, str], mtu: int) -> None:
        self.peers = {id_: ProbedPeer(address) for id_, address in peers.items()}
        self._exchange_id = exchange_id.encode()
        self._node_id = node_id
        self._mtu = mtu

    def probes(self) -> list[tuple[str, bytes]]:
        """The packets of one round, with their destinations."""
        return [
            (peer.address, self._probe(kind, peer.received)) for peer in self.peers.values() for kind in (SMALL, LARGE)
        ]

    def _probe(self, kind: int, received: int) -> bytes:
        probe = _PROBE.pack(self._exchange_id, self._node_id.encode(), self._mtu, kind, received)
        return probe if kind == SMALL else probe.ljust(self._mtu - _HEADERS, b"\0")

    def receive(self, payload: bytes) -> None:
        """Takes the payload of any packet to the tunnels' port."""
        if len(payload) < _PROBE.size:
            return
        exchange_id, sender, size, kind, received = _PROBE.unpack_from(payload)
        peer = self.peers.get(sender.rstrip(b"\0").decode(errors="replace"))
        if peer is not None and exchange_id.rstrip(b"\0") == self._exchange_id:
            peer.received |= kind
            peer.confirmed |= received
            peer.size = size

    @property
    def complete(self) -> bool:
        return all(peer.received == peer.confirmed == ALL for peer in self.peers.values())


def run(exchange: Exchange, source: str, seconds: float = EXCHANGE_SECONDS, *, port: int = VXLAN_PORT) -> None:
    """Sends and receives probes on a thread of this host. `source` is the address of our tunnels, or empty."""
    end = time.monotonic() + seconds
    rounds_left = LAST_ROUNDS
    with (
        socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP) as raw,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender,
    ):
        sender.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
        sender.bind((source, 0))
        sender.setblocking(False)
        raw.setblocking(False)
        while time.monotonic() < end and rounds_left:
            for address, probe in exchange.probes():
                with suppress(OSError):  # not reachable, or larger than this host's own interface allows
                    sender.sendto(probe, (address, port))
            if exchange.complete:
                rounds_left -= 1
            _receive_round(exchange, raw, port)


def run_in_mesh(exchange: Exchange, source: str, namespace: Path, *, port: int) -> None:
    """Like `run`, in the mesh's network namespace. Raises OSError if the mesh is not set up."""

    def job() -> None:
        with threads.inside(namespace):
            run(exchange, source, MESH_SECONDS, port=port)

    with closing(NamespaceThreads(1)) as threads:  # the data plane's few threads must not wait this long
        threads.call(job)


def _receive_round(exchange: Exchange, raw: socket.socket, port: int) -> None:
    end = time.monotonic() + ROUND_SECONDS
    arrivals = select.poll()
    arrivals.register(raw, select.POLLIN)
    while (left := end - time.monotonic()) > 0 and arrivals.poll(1000 * left):
        packet = raw.recv(1 << 16)
        udp = (packet[0] & 15) * 4
        if struct.unpack_from("!H", packet, udp + 2)[0] == port:
            exchange.receive(packet[udp + 8 :])
