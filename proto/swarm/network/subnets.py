"""Ranges of IP addresses: which are public, which the swarm takes its subnets from, and which belong to one site. Pure."""

from bisect import bisect_right
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address
from itertools import accumulate

DEFAULT_POOL = "10.0.0.0/8"
SPARE_POOL = "172.16.0.0/16"  # for hosts that route all of the default pool elsewhere; bridge networks begin after it
POOL_PREFIX_LENGTHS = (10, 12, 16)  # room for 1,024, 256 or 16 networks
PRIVATE_RANGES = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))  # RFC 1918
SHARED_RANGE = IPv4Network("100.64.0.0/10")  # RFC 6598: of carriers' NAT, and of VPNs such as Tailscale
SHORTEST_ROUTE = 8  # a shorter prefix is the default route, or one of the parts into which a VPN splits it
# The hosts of one site usually share the first 16 bits of their addresses. DNS servers, gateways and future hosts are probably
# in the same range, so the allocator avoids it as long as there is room elsewhere.
SITE_PREFIX_LENGTH = 16


def is_public(ip: IPv4Address | IPv6Address) -> bool:
    """Whether the address is on the internet.

    Unlike for `is_global`, the IPv4 ranges for documentation and tests are public: they stand in for the internet."""
    if ip.version == 6:
        return ip.is_global
    is_special = ip.is_unspecified or ip.is_loopback or ip.is_link_local or ip.is_multicast or ip.is_reserved
    return not is_special and not any(ip in one for one in (*PRIVATE_RANGES, SHARED_RANGE))


def is_summary(network: IPv4Network) -> bool:
    """Whether it is larger than a site, as a VPN's route to 10.0.0.0/8 is. Only the user knows which parts are in use."""
    return network.prefixlen < SITE_PREFIX_LENGTH


def site_of(network: IPv4Network) -> IPv4Network:
    """The address range of the site to which the network probably belongs."""
    return network.supernet(new_prefix=min(network.prefixlen, SITE_PREFIX_LENGTH))


def free_pool(avoided: Iterable[IPv4Network]) -> IPv4Network | None:
    """The first of the largest address pools that overlap none of these networks. None if there is no room."""
    taken, default = Ranges(avoided), IPv4Network(DEFAULT_POOL)
    parts = (part for length in POOL_PREFIX_LENGTHS for part in default.subnets(new_prefix=length))
    return next((part for part in (*parts, IPv4Network(SPARE_POOL)) if not taken.overlap(part)), None)


class Ranges:
    """Many subnets, for a fast check whether another one overlaps with any."""

    def __init__(self, subnets: Iterable[IPv4Network]) -> None:
        ranges = sorted((int(one.network_address), int(one.broadcast_address)) for one in subnets)
        self._firsts = [first for first, _ in ranges]
        self._lasts = list(accumulate((last for _, last in ranges), max))  # the highest so far, because ranges may nest

    def add(self, subnet: IPv4Network) -> None:
        first, last = int(subnet.network_address), int(subnet.broadcast_address)
        place = bisect_right(self._firsts, first)
        self._firsts.insert(place, first)
        self._lasts[place:] = accumulate([max([last, *self._lasts[place - 1 : place]]), *self._lasts[place:]], max)

    def overlap(self, subnet: IPv4Network) -> bool:
        before = bisect_right(self._firsts, int(subnet.broadcast_address))
        return before > 0 and self._lasts[before - 1] >= int(subnet.network_address)
