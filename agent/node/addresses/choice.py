"""Chooses the address that replaces one which has left the host's interfaces. Pure.

A node stays at its new address even if the old one returns. So a wrong choice is worse than none, and only an address in the
same place counts: on the same interface, or in the same subnet on an interface that has replaced it. An interface without an
address may only have lost its link, so the node waits for it. The route to the managers would not do. While a private network
or a VPN is down, it leads through the public interface.
"""

from collections.abc import Collection, Sequence
from ipaddress import ip_address

from swarm.network.subnets import is_public

from agent.network.host.addresses import HostAddress


def place_of(address: str, present: Sequence[HostAddress]) -> list[HostAddress]:
    """What `successor` must know later: the usable addresses of the interface that has `address`, itself, and those that
    other interfaces have in its subnet. Empty if no interface has it."""
    old, names = ip_address(address), {one.interface for one in present if one.ip == address}
    if not names:
        return []
    near = (one for one in present if one.interface in names or old in one.parsed.network)
    return [one for one in near if one.is_usable or one.ip == address]


def successor(
    address: str, place: Sequence[HostAddress], present: Sequence[HostAddress], interfaces: Collection[str]
) -> str:
    """The address that replaces a lost one, or "". `place` is the last result of `place_of`, or empty. `interfaces` are those
    that the host has now."""
    old, names = ip_address(address), {one.interface for one in place if one.ip == address}
    neighbours = {one.interface for one in place} - names
    was_leased = any(one.is_leased for one in place if one.ip == address)

    def fits(one: HostAddress) -> bool:
        new = one.parsed
        is_alike = new.version == old.version and is_public(new.ip) == is_public(old) and not new.is_link_local
        # Failover programs add addresses without a subnet, as ours does, or beside the host's own lease.
        may_float = not one.is_leased and (new.network.num_addresses == 1 or (was_leased and one in place))
        replaces_it = old in new.network and names.isdisjoint(interfaces) and one.interface not in neighbours
        return one.is_usable and is_alike and not may_float and (one.interface in names or replaces_it)

    def distance(one: HostAddress) -> tuple[bool, ...]:
        return one.interface not in names, old not in one.parsed.network, one in place

    return next((one.ip for one in sorted(filter(fits, present), key=distance)), "")
