"""Keeps packets for tasks on this host while the bridge of their network is missing or down.

The kernel removes a bridge's route together with the bridge. Its packets would then take the default route, where another
machine may have the same private address. So the subnet also has an `unreachable` route, which comes before the bridge and goes
after it. That route belongs to no interface and to no nftables table, so it outlasts both.

It has the prefix of the bridge's route and the next metric. So it hides no network that the bridge does not hide.

The functions run on a thread in the host's namespace, and raise OSError.
"""

from collections.abc import Iterable, Set
from ipaddress import IPv4Network

from swarm.basics.names import MARK_MASK

from agent.network.kernel import conntrack, rtnetlink
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.kernel.rtnetlink import KernelRoute
from agent.network.layout import OUTSIDE_MARK, ROUTE_PROTOCOL
from agent.network.overlay_plan import Overlay

METRIC = 1  # the route of a bridge has 0


def routed_subnets(overlays: Iterable[Overlay]) -> frozenset[str]:
    """The subnets to which the bridges of these networks give the host a route."""
    return frozenset(overlay.subnet for overlay in overlays if overlay.gateway)


def is_ours(route: KernelRoute) -> bool:
    return route.in_main_table and route.protocol == ROUTE_PROTOCOL


def subnets() -> frozenset[str]:
    """The subnets that have the route."""
    with NetlinkSocket() as netlink:
        return frozenset(str(route.destination) for route in rtnetlink.list_routes(netlink) if is_ours(route))


def add(wanted: Iterable[str]) -> None:
    """Gives these subnets the route, unless they have it."""
    with NetlinkSocket() as netlink:
        netlink.execute(rtnetlink.add_unreachable_route(subnet, METRIC, ROUTE_PROTOCOL) for subnet in wanted)


def keep_only(wanted: Set[str]) -> None:
    """Removes the route of all other subnets. Call it when their bridges are gone, and no published port leads there.

    Their translated connections end first. Otherwise conntrack would address the next packet of a peer to a task."""
    if surplus := subnets() - wanted:
        conntrack.flush_translated(
            [IPv4Network(subnet) for subnet in surplus], is_foreign=lambda flow: flow.mark & MARK_MASK == OUTSIDE_MARK
        )
        with NetlinkSocket() as netlink:
            netlink.execute(rtnetlink.delete_unreachable_route(subnet, METRIC, ROUTE_PROTOCOL) for subnet in surplus)
