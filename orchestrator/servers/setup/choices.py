"""Chooses the address and the role of each host, and the address pool of a new swarm. Pure."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Network

from swarm.network.subnets import DEFAULT_POOL, SHARED_RANGE, free_pool, is_public, site_of

from orchestrator.servers.hosts import Address, IpAddress
from orchestrator.servers.setup.wishes import MANAGER, WORKER

MOST_MANAGERS = 3  # unless the user asks for more

# The bridges and tunnels of containers and virtual machines, ours included. They lead to no other host.
_LOCAL = re.compile(r"(docker|br-[0-9a-f]{12}$|sw[0-9a-fl]|virbr|lx[cd]br|incusbr|podman|cni|flannel|cali|kube-|lo$)")

type _Offers = Mapping[str, Sequence[Address]]  # by host


def address_choices(hosts: _Offers, fixed: Sequence[IpAddress]) -> list[dict[str, IpAddress]]:
    """The ways to give each of `hosts` an address from which it may reach the others and the nodes at `fixed`.

    There is at least one, and the best comes first. A host without a usable address is left out.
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
    choices = []
    for choice in (*_shared_networks(usable, fixed), *_routed(usable, fixed)):
        if len(choice) == len(usable) and choice not in choices:
            choices.append(choice)
    return choices


def _shared_networks(hosts: _Offers, fixed: Sequence[IpAddress]) -> Iterator[dict[str, IpAddress]]:
    """Yields, for each network that contains all `fixed` addresses, the hosts' addresses in it.

    A private network comes before a public one."""
    offers = [one for own in hosts.values() for one in own if not _is_vpn(one)]
    # Providers add the private network as a second interface. A private address on the first one may lead nowhere.
    offers.sort(key=lambda one: (is_public(one.ip), one.default))
    for network in dict.fromkeys(network for address in offers for network in address.networks):
        if all(ip in network for ip in fixed):
            yield {name: one.ip for name, own in hosts.items() for one in reversed(own) if one.ip in network}


def _routed(hosts: _Offers, fixed: Sequence[IpAddress]) -> Iterator[dict[str, IpAddress]]:
    """The choices for hosts in different subnets."""

    def preferring(*, public: bool) -> dict[str, IpAddress]:
        return {
            name: min(own, key=lambda one: (_is_vpn(one), is_public(one.ip) != public, not one.default)).ip
            for name, own in hosts.items()
        }

    public, private = preferring(public=True), preferring(public=False)
    # Hosts that are all behind 1:1 NAT may be in one VPC. Their private addresses then last longer and cost less.
    on_interfaces = (one.ip for own in hosts.values() for one in own if one.interface)
    prefers_public = any(map(is_public, fixed or on_interfaces))
    if prefers_public and all(map(is_public, public.values())):
        yield public
    if all(ip in SHARED_RANGE for ip in fixed):
        yield {name: one.ip for name, own in hosts.items() for one in own if _is_vpn(one)}
    yield from (public, private) if prefers_public else (private, public)


def _is_vpn(address: Address) -> bool:
    """Whether it is of Tailscale or the like. Its subnet says nothing, and hosts outside the VPN could not join later."""
    return address.interface.startswith("tailscale") or (address.ip in SHARED_RANGE and not address.default)


def choose_pool(first: Sequence[IPv4Network], others: Sequence[IPv4Network]) -> IPv4Network | None:
    """An address pool that avoids the networks of all hosts. None if the default will do, or if there is no room.

    A new swarm chooses two subnets while it knows only the networks of its `first` host."""
    known, sites = set(map(site_of, first)), set(map(site_of, others))
    return free_pool(known | sites) if any(map(IPv4Network(DEFAULT_POOL).overlaps, sites - known)) else None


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
