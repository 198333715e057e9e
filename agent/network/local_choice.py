"""Checks and chooses the subnets, addresses and ports of local networks. Pure; the texts of errors are Docker's."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Iterable, Iterator
from ipaddress import IPv4Address, IPv4Network

from swarm.errors import InUse, InvalidArgument, NotFound, PermissionDenied, ResourceExhausted
from swarm.v1 import containers_pb2 as containers

from agent.network.wiring import OpenPort

# The subnets that Docker chooses, in its order.
POOLS = (
    *(IPv4Network(f"172.{number}.0.0/16") for number in range(17, 32)),
    *IPv4Network("192.168.0.0/16").subnets(new_prefix=20),
)
SMALLEST_SUBNET = 30  # network, gateway, container, broadcast
CHOSEN_PORTS = range(32768, 61000)
EVERYWHERE = ("", "0.0.0.0", "::")
_MAC = re.compile("([0-9a-f]{2}:){5}[0-9a-f]{2}")
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*( [a-zA-Z0-9_.-]+)*")


def check_spec(spec: containers.LocalNetworkSpec) -> None:
    """Raises InvalidArgument, or NotFound for an unknown driver."""
    if not _NAME.fullmatch(spec.name):
        raise InvalidArgument(
            f'invalid network name "{spec.name}": use letters, digits, "_", "." and "-", and begin with a letter or digit'
        )
    if spec.driver not in ("", "bridge"):
        raise NotFound(f'plugin "{spec.driver}" not found')
    if not spec.subnet:
        if spec.gateway or spec.ip_range or spec.reserved:
            raise InvalidArgument("an auxiliary address, a gateway or an IP range needs a subnet")
        return
    subnet = _subnet(spec.subnet, "subnet")
    if subnet.prefixlen > SMALLEST_SUBNET:
        raise InvalidArgument(f"invalid subnet {subnet}: it has no room for containers")
    if spec.ip_range and not _subnet(spec.ip_range, "ip-range").subnet_of(subnet):
        raise InvalidArgument(f"invalid ip-range {spec.ip_range}: it is not in subnet {subnet}")
    for address in spec.reserved.values():
        if _address(address) not in subnet:
            raise InvalidArgument(f"invalid auxiliary address {address}: it is not in subnet {subnet}")
    if spec.gateway and _address(spec.gateway) not in subnet:
        raise InvalidArgument(f"invalid gateway {spec.gateway}: it is not in subnet {subnet}")


def _subnet(text: str, what: str) -> IPv4Network:
    try:
        interface = ipaddress.IPv4Interface(text)
    except ValueError as error:
        raise InvalidArgument(f"invalid {what} {text}: only IPv4 subnets such as 172.30.0.0/16 work") from error
    if interface.ip != interface.network.network_address:
        raise InvalidArgument(f"invalid {what} {text}: it should be {interface.network}")
    return interface.network


def _address(text: str) -> IPv4Address:
    try:
        return IPv4Address(text)
    except ValueError as error:
        raise InvalidArgument(f"invalid address {text}: only IPv4 addresses work") from error


def choose_subnet(wanted: str, used: Iterable[str], local: Iterable[str]) -> IPv4Network:
    """`used`: subnets of this host's interfaces and routes; `local`: those of the other local networks.

    As in Docker, a subnet that somebody asks for may be one that the host uses, but not that of another network.
    """
    networks = [IPv4Network(one) for one in local]
    if wanted:
        subnet = IPv4Network(wanted)
        if any(subnet.overlaps(other) for other in networks):
            raise PermissionDenied(
                f"invalid pool request: Pool overlaps with other one on this address space: {wanted} is used by another network"
            )
        return subnet
    networks += [IPv4Network(one, strict=False) for one in used]
    for subnet in POOLS:
        if not any(subnet.overlaps(other) for other in networks):
            return subnet
    raise ResourceExhausted(
        "all predefined address pools have been fully subnetted; remove networks, or choose a subnet with --subnet"
    )


def choose_address(
    spec: containers.LocalNetworkSpec, taken: Collection[str], *, wanted: str = "", before: str = ""
) -> str:
    """An address for a container. `before`: the one that it had when it ran last; it gets that again if it is free."""
    subnet = IPv4Network(spec.subnet)
    unusable = {subnet.network_address, subnet.broadcast_address, IPv4Address(spec.gateway)}
    unusable |= {IPv4Address(address) for address in (*taken, *spec.reserved.values())}
    if wanted:
        address = _address(wanted)
        if address not in subnet:
            raise InvalidArgument(f"invalid address {wanted}: It does not belong to any of this network's subnets")
        if address in unusable:
            raise PermissionDenied("Address already in use")
        return wanted
    candidates = IPv4Network(spec.ip_range or spec.subnet)
    if before and IPv4Address(before) in candidates and IPv4Address(before) not in unusable:
        return before
    found = next((address for address in candidates if address not in unusable), None)
    if found is None:
        raise ResourceExhausted(f"no available IPv4 addresses on this network's address pools: {spec.name}")
    return str(found)


def check_mac(text: str) -> str:
    """The address in lower case, if there is one. Raises InvalidArgument, also for one that means several hosts."""
    mac = text.lower().replace("-", ":")
    if mac and (not _MAC.fullmatch(mac) or int(mac[:2], 16) & 1):
        raise InvalidArgument(f"{text} is not a valid mac address")
    return mac


def check_ports(ports: Iterable[containers.LocalPort]) -> Iterator[OpenPort]:
    """The ports that somebody asks for; the number is 0 if one is to be chosen. Raises InvalidArgument."""
    for port in ports:
        if port.protocol not in ("", "tcp", "udp"):
            raise InvalidArgument(
                f"port {port.container_port}/{port.protocol}: only tcp and udp ports can be published"
            )
        if not 0 < port.container_port < 1 << 16 or port.host_port >= 1 << 16:
            raise InvalidArgument(f"invalid port: {port.host_port}:{port.container_port}")
        address = "" if port.host_ip in EVERYWHERE else str(_address(port.host_ip))
        yield OpenPort(port.protocol or "tcp", port.host_port, port.container_port, address)


def collide(first: OpenPort, second: OpenPort) -> bool:
    """Whether two containers cannot both have their port."""
    return (first.protocol, first.number) == (second.protocol, second.number) and (
        first.address == second.address or not (first.address and second.address)
    )


def refuse_port(port: OpenPort, why: str = "") -> InUse:
    """The error for a port that is taken. `why`: who has it, if that is no container."""
    text = f"Bind for {port.address or '0.0.0.0'}:{port.number} failed: port is already allocated"
    return InUse(f"{text}: {why}" if why else text)
