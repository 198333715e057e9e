"""Lets the host answer outside clients whose addresses are in the subnet of an overlay.

The route of the overlay's bridge would take those replies, so an office at 10.0.16.0/24 could not even reach sshd. The host's
nftables table therefore marks the connections that such clients open from outside (`chains`). A routing rule sends their
packets to a table that has the host's other routes to those subnets, usually the default route. Packets that arrive through
the interfaces of these routes keep the main table, because they may be on their way to a published port.

No other traffic has the mark. So a rule or route that another program removes harms only these clients, until `keep` runs.
"""

import contextlib
import logging
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from swarm.basics.names import MARK_MASK

from agent.network.host import unreachable
from agent.network.kernel import rtnetlink
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.kernel.rtnetlink import RT_TABLE_MAIN, KernelRoute, Link, MarkRule
from agent.network.kernel.ruleset import Chain
from agent.network.layout import OUTSIDE_MARK, OUTSIDE_ROUTES, OUTSIDE_RULE_PRIORITY, overlay_alias

log = logging.getLogger(__name__)

IS_OUTSIDER = f"ct mark & {MARK_MASK:#x} == {OUTSIDE_MARK:#x}"  # a condition of nftables
_SETTINGS = Path("/proc/sys/net/ipv4/conf")
_STRICT = 1  # a value of rp_filter


def chains(subnets: Collection[str]) -> dict[str, Chain]:
    """The part of the host's table. Any packet sets the mark, so connections that are older than the overlay continue."""
    if not subnets:
        return {}
    unmarked = f"mark & {~MARK_MASK & 0xFFFFFFFF:#010x}"
    marked = f"{unmarked} | {OUTSIDE_MARK:#x}"
    from_outside = f'ip saddr {{ {", ".join(sorted(subnets))} }} iifname != @bridges iifname != "lo"'
    mark_connection = f"{from_outside} ip daddr != @gateways fib daddr type local ct mark set ct {marked}"
    mark_packet = f"{IS_OUTSIDER} meta mark set meta {marked}"
    unmark_packet = f"{IS_OUTSIDER} meta mark set meta {unmarked}"  # or a tunnel would route its own packet by it
    return {
        "outsiders": Chain((mark_connection, mark_packet), "type filter hook prerouting priority -140; policy accept;"),
        "to_outsiders": Chain((mark_packet,), "type route hook output priority -140; policy accept;"),
        "routed_outsiders": Chain((unmark_packet,), "type filter hook postrouting priority -140; policy accept;"),
    }


def keep(*, is_member: bool) -> None:
    """Makes the routes and rules follow the host's main table, or removes them. Runs on a thread in the host's namespace.

    A failure is only logged, because the node works without them. The next change of a route tries again."""
    try:
        with NetlinkSocket() as netlink:
            _keep(netlink, is_member=is_member)
    except OSError as error:
        log.warning("clients whose addresses are in the subnet of an overlay may not reach this host: %s", error)


def _keep(netlink: NetlinkSocket, *, is_member: bool) -> None:
    routes, rules = rtnetlink.list_routes(netlink), rtnetlink.list_mark_rules(netlink)
    main = [route for route in routes if route.in_main_table and is_member]
    links = {link.index: link for link in _links(netlink, {route.index for route in main})}
    hidden = _hidden(main, {index for index, link in links.items() if link.alias.startswith(overlay_alias(""))})
    exits = {links[route.index].name for route in hidden if route.index in links}

    copies = [route.content for route in routes if route.table == OUTSIDE_ROUTES]
    wanted_copies = [route.content for route in hidden]
    ours = {rule for rule in rules if (rule.mark, rule.mask) == (OUTSIDE_MARK, MARK_MASK)}
    wanted_rules = {MarkRule(OUTSIDE_MARK, MARK_MASK, RT_TABLE_MAIN, OUTSIDE_RULE_PRIORITY - 1, name) for name in exits}
    if hidden:
        wanted_rules.add(MarkRule(OUTSIDE_MARK, MARK_MASK, OUTSIDE_ROUTES, OUTSIDE_RULE_PRIORITY))
    netlink.execute(
        [
            *(rtnetlink.delete_route_in(OUTSIDE_ROUTES, one) for one in copies if one not in wanted_copies),
            *(rtnetlink.add_route_in(OUTSIDE_ROUTES, one) for one in wanted_copies if one not in copies),
            *map(rtnetlink.add_mark_rule, wanted_rules - ours),
            *map(rtnetlink.delete_mark_rule, ours - wanted_rules),
        ]
    )
    if ours.issuperset(rules):  # otherwise the setting would also change how other programs' packets are filtered
        for name in exits:
            _pass_strict_filter(name)


def _links(netlink: NetlinkSocket, indexes: Collection[int]) -> Iterator[Link]:
    for index in filter(None, indexes):
        with contextlib.suppress(OSError):  # it was just removed
            yield rtnetlink.get_link(netlink, index)


def _hidden(routes: Sequence[KernelRoute], bridges: Collection[int]) -> list[KernelRoute]:
    """The routes that would lead to the subnets of overlays without ours: those of these bridges, and the unreachable ones."""

    def is_ours(route: KernelRoute) -> bool:
        return route.index in bridges or unreachable.is_ours(route)

    subnets = {route.destination for route in routes if is_ours(route)}
    return [route for route in routes if not is_ours(route) and any(map(route.destination.overlaps, subnets))]


def _pass_strict_filter(interface: str) -> None:
    """Makes a strict reverse-path filter of the interface heed the packets' mark.

    A strict filter drops a packet unless the route back uses its interface. By default, it ignores the mark."""
    if max(int((_SETTINGS / name / "rp_filter").read_text()) for name in ("all", interface)) == _STRICT:
        (_SETTINGS / interface / "src_valid_mark").write_text("1")
