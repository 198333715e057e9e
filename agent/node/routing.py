"""What a node must know of its host's routes: the networks that overlays must avoid, and its address behind 1:1 NAT."""

import asyncio
import socket
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from swarm.concurrency.cancellation import run_shielded
from swarm.network.subnets import is_summary
from swarm.v1.types_pb2 import HostProblem

from agent.network.bridge.allocation import POOLS
from agent.network.container.sandboxes import as_swarm_error
from agent.network.host import replies, routes
from agent.network.host.notifications import has_unread, subscribe_to_routes
from agent.network.host.routes import HostNetwork
from agent.network.layout import STANDALONE_ALIAS, STANDALONE_BRIDGE_PREFIX, ours

MAX_NETWORKS = 128  # that a node reports; a VPN may have a route for each peer
BRIDGE_OVERLAPS = "bridge-overlaps"


@dataclass(frozen=True)
class Routing:
    networks: tuple[str, ...] = ()  # see `NodeDescription.host_networks`
    local_address: str = ""  # of the interface, if 1:1 NAT translates it to the advertised address
    problems: tuple[HostProblem, ...] = ()


class HostRoutes:
    """Reads the routes again only after the kernel has announced a change."""

    def __init__(self) -> None:
        self._known: dict[str, Routing] = {}  # the last result, by its address
        self._changes: socket.socket | None = None  # since that result

    async def follow(self, address: str) -> Routing:
        """Returns the routes, and lets the host reach itself at the advertised address. An empty one undoes that.

        Raises SwarmError."""
        if self._changes is not None and address in self._known and not has_unread(self._changes):
            return self._known[address]
        self.close()
        with as_swarm_error("the routes of this host cannot be read or changed"):
            self._changes = subscribe_to_routes()
            # Carried through, or the route could return after the node has left.
            routing = await run_shielded(asyncio.to_thread(_follow, address))
        self._known = {address: routing}
        return routing

    def close(self) -> None:
        if self._changes is not None:
            self._changes.close()
        self._known, self._changes = {}, None


def _follow(address: str) -> Routing:
    local = routes.address_behind(address) if address else ""
    routes.keep_local(address if local else "")
    replies.keep(is_member=bool(address))
    found = routes.networks()
    return Routing(reported(found), local, tuple(_overlapping_bridges(found))[:1])


def reported(networks: Sequence[HostNetwork]) -> tuple[str, ...]:
    """The subnets that the managers must know. Private and large ones come first.

    Bridge networks in their usual ranges are left out: they come and go, and overlays have other ranges."""
    subnets = {
        one.subnet
        for one in networks
        if not ours(one.alias) or (one.alias.startswith(STANDALONE_ALIAS) and not any(map(one.subnet.overlaps, POOLS)))
    }
    return tuple(map(str, sorted(subnets, key=lambda one: (not one.is_private, one.prefixlen, one))[:MAX_NETWORKS]))


def _overlapping_bridges(networks: Sequence[HostNetwork]) -> Iterator[HostProblem]:
    for bridge in networks:
        if not bridge.alias.startswith(STANDALONE_ALIAS):
            continue
        network_id = bridge.interface.removeprefix(STANDALONE_BRIDGE_PREFIX)
        for other in networks:
            is_intended = is_summary(other.subnet) and bridge.subnet not in POOLS  # the user chose a free part
            if other.interface != bridge.interface and not is_intended and other.subnet.overlaps(bridge.subnet):
                yield HostProblem(
                    kind=BRIDGE_OVERLAPS,
                    problem=f"has the bridge network {network_id} ({bridge.subnet}), which overlaps with its route "
                    f"to {other.subnet}",
                    advice="create the network again; if it is `bridge`, stop all its containers and start them again",
                )
