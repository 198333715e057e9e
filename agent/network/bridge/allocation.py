"""Checks and chooses the subnets, addresses and ports of bridge networks. Pure; the texts of errors are Docker's."""

import ipaddress
import itertools
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

from swarm.basics.errors import InUse, InvalidArgument, NotFound, PermissionDenied, ResourceExhausted
from swarm.network.addresses import join_address
from swarm.specs.networking.options import check_bridge_options
from swarm.specs.networking.ports import host_ip
from swarm.v1 import containers_pb2 as containers

from agent.network.wiring import ALL_IPV4, OpenPort

Pool = containers.LocalNetworkSpec | containers.AddressPool

# The subnets that Docker chooses, in its order.
POOLS = (
    *(IPv4Network(f"172.{number}.0.0/16") for number in range(17, 32)),
    *IPv4Network("192.168.0.0/16").subnets(new_prefix=20),
)
SMALLEST_SUBNET = 4  # addresses: network, gateway, container, broadcast
SMALLEST_MTUS = {4: 68, 6: 1280}  # by IP version; the kernel gives an interface with less no address
EPHEMERAL_PORTS = range(32768, 61000)
_WILDCARDS = {"": "", "::": "", "0.0.0.0": ALL_IPV4}
_EXAMPLES = {4: "172.30.0.0/16", 6: "fd00:1::/64"}
_MAC = re.compile("([0-9a-f]{2}:){5}[0-9a-f]{2}")
_NAME = re.compile(r"[a-zA-Z0-9_][a-zA-Z0-9_.-]*( [a-zA-Z0-9_.-]+)*")


def check_spec(spec: containers.LocalNetworkSpec) -> None:
    """Checks the spec of a new bridge network. Raises InvalidArgument, or NotFound for an unknown driver."""
    if not _NAME.fullmatch(spec.name):
        raise InvalidArgument(
            f'invalid network name "{spec.name}": use letters, digits, "_", "." and "-", and do not begin with "." or "-"'
        )
    if spec.driver not in ("", "bridge"):
        raise NotFound(f'plugin "{spec.driver}" not found')
    smallest = SMALLEST_MTUS[6 if spec.HasField("ipv6") else 4]
    if 0 < spec.mtu < smallest:
        raise InvalidArgument(f"invalid mtu {spec.mtu}: this network needs at least {smallest}")
    check_bridge_options(spec.options, internal=spec.internal)
    _check_pool(spec, 4)
    _check_pool(spec.ipv6, 6)


def _check_pool(pool: Pool, version: int) -> None:
    if not pool.subnet:
        if pool.gateway or pool.ip_range or pool.reserved:
            raise InvalidArgument("an auxiliary address, a gateway or an IP range needs a subnet")
        return
    subnet = _subnet(pool.subnet, "subnet", version)
    if subnet.num_addresses < SMALLEST_SUBNET:
        raise InvalidArgument(f"invalid subnet {subnet}: it has no room for containers")
    part = _subnet(pool.ip_range or pool.subnet, "ip-range", version)
    if part[0] not in subnet or part[-1] not in subnet:
        raise InvalidArgument(f"invalid ip-range {pool.ip_range}: it is not in subnet {subnet}")
    for address in pool.reserved.values():
        if _address(address, version) not in subnet:
            raise InvalidArgument(f"invalid auxiliary address {address}: it is not in subnet {subnet}")
    if pool.gateway and _address(pool.gateway, version) not in subnet:
        raise InvalidArgument(f"invalid gateway {pool.gateway}: it is not in subnet {subnet}")


def _subnet(text: str, what: str, version: int) -> IPv4Network | IPv6Network:
    with suppress(ValueError):
        interface = ipaddress.ip_interface(text)
        if interface.version == version and "%" not in text:  # Python allows any text as a zone
            if interface.ip != interface.network.network_address:
                raise InvalidArgument(f"invalid {what} {text}: it should be {interface.network}")
            return interface.network
    raise InvalidArgument(f"invalid {what} {text}: only IPv{version} subnets such as {_EXAMPLES[version]} work")


def _address(text: str, version: int = 4) -> IPv4Address | IPv6Address:
    with suppress(ValueError):
        address = ip_address(text)
        if address.version == version and "%" not in text:
            return address
    raise InvalidArgument(f"invalid address {text}: only IPv{version} addresses work")


def link_local(text: str) -> str:
    """The address with its prefix length. Raises InvalidArgument."""
    version, length = (6, 64) if ":" in text else (4, 16)
    if not _address(text, version).is_link_local:
        raise InvalidArgument(f"invalid link-local address {text}: it is not in 169.254.0.0/16 or fe80::/10")
    return f"{text}/{length}"


def choose_subnet6(wanted: str, network_id: str, local: Iterable[str]) -> IPv6Network:
    """The IPv6 subnet of a new network: by default a private one (RFC 4193) with the random bits of the network's id."""
    subnet = IPv6Network(wanted or f"fd{network_id[:2]}:{network_id[2:6]}:{network_id[6:10]}::/64")
    if any(subnet.overlaps(IPv6Network(other)) for other in local):
        raise _overlaps(str(subnet))
    return subnet


def _overlaps(subnet: str) -> PermissionDenied:
    return PermissionDenied(
        f"invalid pool request: Pool overlaps with other one on this address space: {subnet} is used by another network"
    )


def choose_subnet(wanted: str, used: Iterable[str], local: Iterable[str]) -> IPv4Network:
    """The subnet for a new bridge network.

    `used`: subnets of this host's interfaces and routes; `local`: those of the other bridge networks.

    As in Docker, a subnet that the user asks for may be one that the host uses, but not that of another network.
    """
    networks = [IPv4Network(one) for one in local]
    if wanted:
        subnet = IPv4Network(wanted)
        if any(subnet.overlaps(other) for other in networks):
            raise _overlaps(wanted)
        return subnet
    networks += [IPv4Network(one, strict=False) for one in used]
    for subnet in POOLS:
        if not any(subnet.overlaps(other) for other in networks):
            return subnet
    raise ResourceExhausted(
        "all predefined address pools have been fully subnetted; remove networks, or choose a subnet with --subnet"
    )


def choose_address(
    spec: containers.LocalNetworkSpec,
    taken: Collection[str],
    *,
    wanted: str = "",
    before: str = "",
    avoided: Iterable[str] = (),
    ipv6: bool = False,
) -> str:
    """An address for a container. `before`: the one that it had when it ran last; it gets that again if it is free.

    `avoided`: the fixed addresses of other containers. It gets one of them only if no other address is free."""
    pool: Pool = spec.ipv6 if ipv6 else spec
    subnet = ip_network(pool.subnet)
    unusable = {subnet.network_address, subnet.broadcast_address, ip_address(pool.gateway)}
    unusable |= {ip_address(address) for address in (*taken, *pool.reserved.values())}
    if wanted:
        address = _address(wanted, subnet.version)
        if address not in subnet:
            raise InvalidArgument(f"invalid address {wanted}: It does not belong to any of this network's subnets")
        if address in unusable:
            raise PermissionDenied("Address already in use")
        return str(address)
    candidates = ip_network(pool.ip_range or pool.subnet)
    fixed = set()
    for text in avoided:
        with suppress(ValueError):  # a wrong address is refused when its container starts
            fixed.add(ip_address(text))
    preferred = itertools.chain([ip_address(before)] if before else [], candidates)
    ranked = itertools.chain((one for one in preferred if one in candidates and one not in fixed), candidates)
    found = next((address for address in ranked if address not in unusable), None)
    if found is None:
        raise ResourceExhausted(
            f"no available IPv{subnet.version} addresses on this network's address pools: {spec.name}"
        )
    return str(found)


def check_mac(text: str) -> str:
    """The address in lower case, if there is one. Raises InvalidArgument, also for one that means several hosts."""
    mac = text.lower().replace("-", ":")
    if mac and (not _MAC.fullmatch(mac) or int(mac[:2], 16) & 1):
        raise InvalidArgument(f"{text} is not a valid mac address")
    return mac


def check_ports(ports: Iterable[containers.LocalPort], default_ip: str = "") -> Iterator[OpenPort]:
    """The requested ports; the number is 0 if the agent must choose one. Raises InvalidArgument."""
    for port in ports:
        if port.protocol not in ("", "tcp", "udp"):
            raise InvalidArgument(
                f"port {port.container_port}/{port.protocol}: only tcp and udp ports can be published"
            )
        if not 0 < port.container_port < 1 << 16 or port.host_port >= 1 << 16:
            raise InvalidArgument(f"invalid port: {port.host_port}:{port.container_port}")
        if port.last_host_port and not 0 < port.host_port <= port.last_host_port < 1 << 16:
            raise InvalidArgument(f"invalid range of ports: {port.host_port}-{port.last_host_port}")
        yield OpenPort(
            port.protocol or "tcp", port.host_port, port.container_port, _host_address(port.host_ip or default_ip)
        )


def _host_address(text: str) -> str:
    if text in _WILDCARDS:
        return _WILDCARDS[text]
    return host_ip(text, "the host address") if ":" in text else str(_address(text))


def collide(first: OpenPort, second: OpenPort) -> bool:
    """Whether two containers cannot both have their port."""
    return (first.protocol, first.number) == (second.protocol, second.number) and (
        first.address == second.address or not {first.address, second.address}.isdisjoint(_WILDCARDS.values())
    )


def refuse_port(port: OpenPort, why: str = "") -> InUse:
    """The error for a port that is taken. `why`: who has it, if that is no container."""
    text = f"Bind for {join_address(port.ip or '0.0.0.0', port.number)} failed: port is already allocated"
    return InUse(f"{text}: {why}" if why else text)
