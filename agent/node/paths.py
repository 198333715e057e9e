"""Checks in the background whether this node reaches the ports of other nodes, for `swarmctl status`.

A node checks only its neighbours: the next few nodes in the order of their ids. So its work is constant, and only a few nodes
report one that is down. Each round tries one neighbour and the paths that failed before. The managers leave out the reports
about nodes that are down.
"""

import asyncio
import errno
import heapq
import itertools
import logging
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from typing import NamedTuple

from swarm.basics import names
from swarm.concurrency.timers import sleep_about
from swarm.network.addresses import split_address
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import NodePeer

from agent.network.kernel.rtnetlink import mac_bytes
from agent.network.overlay.echo import TunnelEcho
from agent.network.overlay_plan import Overlay

log = logging.getLogger(__name__)

NEIGHBOURS = 8
INTERVAL = 5.0  # seconds between two rounds
FAILURES = 4  # in a row, before a path counts as closed
CONNECT_TIMEOUT = 3.5  # seconds, in which TCP sends three packets
FIRST_ATTEMPTS = 4  # of a new node; they outlast three handshakes of WireGuard, which are 5 s apart
TOO_LARGE = "only small packets arrive"
REFUSED = os.strerror(errno.ECONNREFUSED).lower()
UNSUPPORTED = (errno.EPERM, errno.EACCES, errno.EAFNOSUPPORT)  # no restart helps with these errors of a packet socket


class Port(NamedTuple):
    """A port of another node. Only that of the tunnels has the MAC of the node's bridges."""

    node_id: str
    address: str
    number: int
    mac: str = ""
    may_refuse: bool = False  # a manager that is stopped or locked has a finding of its own


async def connection_error(host: str, port: int) -> str:
    """Why no TCP connection to the IP address can be made; empty if it can.

    A reset replaces the last packet of the handshake, as in HAProxy's checks. So the other host's daemon does not wake."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as connection:
            connection.setblocking(False)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            async with asyncio.timeout(CONNECT_TIMEOUT):
                await asyncio.get_running_loop().sock_connect(connection, (host, port))
    except OSError as error:
        return os.strerror(error.errno).lower() if error.errno else "timed out"
    return ""


def neighbour_ports(
    node_id: str, peers: Iterable[NodePeer], managers: Collection[str], tunnel: int, *, behind_nat: bool = False
) -> list[list[Port]]:
    """The ports of each neighbour. `managers`: HOST:PORT of their cluster ports. `tunnel`: the data path port, or 0.

    Calls from and to nodes behind NAT use the mesh, which the probes of the tunnels check."""
    enrolment = () if behind_nat else (names.ENROLMENT_PORT,)  # firewalls open it only to addresses that they know

    def ports(peer: NodePeer) -> Iterator[Port]:
        if not (behind_nat or peer.behind_nat):
            yield Port(peer.node_id, peer.address, peer.agent_port or names.AGENT_PORT)
        if tunnel and peer.number:
            yield Port(peer.node_id, peer.address, tunnel, names.bridge_mac(peer.number))
        for host, port in map(split_address, managers):
            if host == peer.address:
                yield from (Port(peer.node_id, host, one, may_refuse=True) for one in (*enrolment, port))

    return [list(ports(peer)) for peer in neighbours_of(node_id, peers)]


def neighbours_of(node_id: str, peers: Iterable[NodePeer], *, reverse: bool = False) -> list[NodePeer]:
    """The next nodes by id. With `reverse`, the nodes that have this one as a neighbour."""
    others = (peer for peer in peers if peer.node_id != node_id)
    choose = heapq.nlargest if reverse else heapq.nsmallest
    return choose(NEIGHBOURS, others, key=lambda peer: (peer.node_id < node_id, peer.node_id))


class PathWatch:
    """Remembers what failed. `report` is called when `closed` has changed."""

    def __init__(self, report: Callable[[], None]) -> None:
        self._report = report
        self._rounds = itertools.count()
        self._failures: dict[Port, int] = {}
        self.closed: dict[Port, types.ClosedPath] = {}

    async def check(self, neighbours: list[list[Port]], attempt: Callable[[Port], Awaitable[str]]) -> None:
        """Tries the ports of one neighbour and those that have failed, and reports a change.

        `attempt` returns the error of a port, or ""."""
        ports = {port for ports in neighbours for port in ports if port in self._failures}
        ports.update(neighbours[next(self._rounds) % len(neighbours)] if neighbours else ())
        errors = dict(zip(ports, await asyncio.gather(*map(attempt, ports)), strict=True))
        self._failures = {
            port: self._failures.get(port, 0) + 1
            for port, error in errors.items()
            if error and not (port.may_refuse and error == REFUSED)
        }
        closed = {
            port: _message(port, errors[port]) for port, count in sorted(self._failures.items()) if count >= FAILURES
        }
        if _essence(closed) != _essence(self.closed):
            self.closed = closed
            self._report()


def _essence(closed: dict[Port, types.ClosedPath]) -> dict[Port, bool]:
    """The closed paths without their errors, which may differ in each round."""
    return {port: path.only_large for port, path in closed.items()}


def _message(port: Port, error: str) -> types.ClosedPath:
    protocol = types.PORT_PROTOCOL_UDP if port.mac else types.PORT_PROTOCOL_TCP
    return types.ClosedPath(
        node_id=port.node_id, port=port.number, protocol=protocol, error=error, only_large=error == TOO_LARGE
    )


class PathProbes:
    """Sends the packets of a `PathWatch`. `overlays` returns the networks that are set up on this host."""

    def __init__(self, overlays: Callable[[], Iterable[Overlay]]) -> None:
        self._overlays = overlays
        self._echo = TunnelEcho(self.ingress_bridge)

    def ingress_bridge(self) -> str:
        return next((one.bridge for one in self._overlays() if one.ingress), "")

    async def _attempt(self, port: Port) -> str:
        if not port.mac:
            return await connection_error(port.address, port.number)
        mtu = next((one.mtu for one in self._overlays() if one.ingress), 1)
        if not await self._echo.is_lost(mac_bytes(port.mac), mtu):
            return ""
        return "no answer" if await self._echo.is_lost(mac_bytes(port.mac)) else TOO_LARGE

    async def closed_tunnel_ports(self, peers: Iterable[NodePeer]) -> tuple[int, ...]:
        """The UDP ports that tunnels need, if none of these nodes answers through its tunnel. Otherwise empty."""
        ingress = next((one for one in self._overlays() if one.ingress), None)
        if ingress is None:
            return ()
        able = (peer for peer in peers if (peer.mesh.keys if ingress.encrypted else ":" not in peer.address))
        macs = [mac_bytes(names.bridge_mac(peer.number)) for peer in able if peer.number]
        for _ in range(FIRST_ATTEMPTS):
            if not macs or not all(await asyncio.gather(*map(self._echo.is_lost, macs))):
                return ()
        return names.WIREGUARD_PORTS if ingress.encrypted else (ingress.port,)

    async def run(self, watch: PathWatch, neighbours: Callable[[int], list[list[Port]]]) -> None:
        """Probes the paths to the node's neighbours, and answers their probes.

        `neighbours` gets the port of the tunnels, or 0 without an ingress network, which their probes need."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._serve())
            while True:
                await sleep_about(INTERVAL)
                tunnel_port = next((one.port for one in self._overlays() if one.ingress), 0)
                await watch.check(neighbours(tunnel_port), self._attempt)

    async def _serve(self) -> None:
        try:
            await self._echo.serve()
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
            log.warning("this node cannot answer the probes of its tunnels: %s", error)
