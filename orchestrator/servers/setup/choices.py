"""Chooses the address and the role of each host. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence

from orchestrator.servers.hosts import Address, IpAddress
from orchestrator.servers.setup.wishes import MANAGER, WORKER

MOST_MANAGERS = 3  # unless the user asks for more
# The bridges and tunnels of containers and virtual machines, ours included. They lead to no other host.
_LOCAL = re.compile(r"(docker|br-[0-9a-f]{12}$|sw[0-9a-fl]|virbr|lx[cd]br|incusbr|podman|cni|flannel|cali|kube-|lo$)")


def choose_addresses(hosts: Mapping[str, Sequence[Address]], fixed: Sequence[IpAddress]) -> dict[str, IpAddress]:
    """An address for each of `hosts`, from which it should reach the others and the nodes at `fixed`.

    A network that all share comes first, a private one before a public one. Without one, the hosts take public addresses,
    unless all of `fixed` are private. A host without a usable address is left out.
    All take IPv4 addresses, unless a host or a node has only IPv6."""
    # An address that two hosts have, as behind the NAT of a hypervisor, tells neither from the other.
    count = Counter([*fixed, *(ip for own in hosts.values() for ip in {address.ip for address in own})])
    usable = {
        name: [address for address in own if count[address.ip] == 1 and not _LOCAL.match(address.interface)]
        for name, own in hosts.items()
    }
    needs_ipv6 = any(ip.version == 6 for ip in fixed) or any(
        own and all(one.ip.version == 6 for one in own) for own in usable.values()
    )
    version = 6 if needs_ipv6 else 4
    usable = {name: [one for one in own if one.ip.version == version] or own for name, own in usable.items() if own}
    # Providers add the private network as a second interface. A private address on the first one may lead nowhere.
    offers = sorted(
        (address for own in usable.values() for address in own), key=lambda one: (one.ip.is_global, one.default)
    )
    for network in dict.fromkeys(network for address in offers for network in address.networks):
        inside = {name: [one.ip for one in own if one.ip in network] for name, own in usable.items()}
        if all(inside.values()) and all(ip in network for ip in fixed):
            return {name: ips[0] for name, ips in inside.items()}
    public = not fixed or any(ip.is_global for ip in fixed)
    return {
        name: min(own, key=lambda one: (one.ip.is_global != public, not one.default)).ip for name, own in usable.items()
    }


def choose_roles(wanted: Mapping[str, str], managers: int) -> dict[str, str]:
    """Fills the empty roles in `wanted`, so that the swarm gets an odd number of managers if it can. It has `managers`
    already. The first hosts become managers."""
    free = [name for name, role in wanted.items() if not role]
    settled = managers + sum(role == MANAGER for role in wanted.values())
    goal = min(max(MOST_MANAGERS, settled + 1), settled + len(free))
    if goal % 2 == 0:
        goal -= 1
    chosen = free[: max(0, goal - settled)]
    return {name: role or (MANAGER if name in chosen else WORKER) for name, role in wanted.items()}
