"""Checks the settings of a network, and whether its subnet overlaps with others."""

import ipaddress
from collections.abc import Iterable

from swarm.basics.names import PREDEFINED_NETWORKS
from swarm.network.mesh import ENCRYPTED_OPTION
from swarm.specs.networking.options import check_overlay_options
from swarm.specs.syntax.checks import check_labels, check_name, check_range, refuse
from swarm.v1 import types_pb2

DRIVERS = ("overlay",)
SMALLEST_PREFIX, LONGEST_PREFIX = 8, 29  # 16 million addresses, 6 addresses
SMALLEST_MTU, LARGEST_MTU = 576, 65535
RESERVED = {  # containers cannot use addresses in these networks (RFC 6890)
    ipaddress.IPv4Network("0.0.0.0/8"): '"this network"',
    ipaddress.IPv4Network("127.0.0.0/8"): "loopback",
    ipaddress.IPv4Network("169.254.0.0/16"): "link-local",
    ipaddress.IPv4Network("224.0.0.0/4"): "multicast",
    ipaddress.IPv4Network("240.0.0.0/4"): "kept for later and broadcast",
}


def check_network_spec(spec: types_pb2.NetworkSpec) -> None:  # noqa: C901
    """Raises InvalidArgument for the first invalid field."""
    check_name("name", spec.name, dots=True)
    if spec.name in PREDEFINED_NETWORKS:
        raise refuse(
            "name", f"{spec.name} is there already: `service create --network {spec.name}`; choose another name"
        )
    check_labels("labels", spec.labels)
    check_labels("options", spec.options)
    if (value := spec.options.get(ENCRYPTED_OPTION, "")).lower() not in ("", "true", "false", "1", "0"):
        raise refuse(f"option {ENCRYPTED_OPTION}", f"{value[:40]!r} is not valid; give true, false or no value")
    for name in spec.options:  # other unknown options get a warning, but this one would leave the traffic readable
        if name != ENCRYPTED_OPTION and _resembles(name.lower(), ENCRYPTED_OPTION):
            raise refuse(f"option {name}", f"it is not known; did you mean {ENCRYPTED_OPTION}?")
    check_overlay_options(spec.options, internal=spec.internal)
    if spec.driver and spec.driver not in DRIVERS:
        raise refuse("driver", f"{spec.driver!r} is not known; networks of a swarm have the driver {DRIVERS[0]}")
    if spec.mtu:
        check_range("mtu", spec.mtu, SMALLEST_MTU, LARGEST_MTU)
    if spec.ingress and (spec.internal or spec.attachable):
        raise refuse("ingress", "the ingress network can be neither internal nor attachable")
    subnet = parse_subnet("subnet", spec.subnet) if spec.subnet else None
    if spec.gateway:
        _check_gateway(spec.gateway, subnet)
    if spec.ip_range or spec.aux_addresses:
        if subnet is None:
            raise refuse("subnet", "an IP range or an auxiliary address needs one; give a subnet too")
        _check_addresses(spec, subnet)


def parse_subnet(field: str, text: str) -> ipaddress.IPv4Network:
    """Parses a subnet. Raises InvalidArgument if it is not an IPv4 network that containers can use."""
    try:
        subnet = ipaddress.IPv4Network(text, strict=True)
    except ValueError as error:
        raise refuse(field, f"{text!r} is not an IPv4 network as 10.5.0.0/24 ({error})") from None
    if not SMALLEST_PREFIX <= subnet.prefixlen <= LONGEST_PREFIX:
        raise refuse(field, f"{text} must have a prefix length from {SMALLEST_PREFIX} to {LONGEST_PREFIX}")
    for reserved, purpose in RESERVED.items():
        if subnet.overlaps(reserved):
            raise refuse(
                field,
                f"{text} is reserved, or has reserved addresses in it ({reserved}: {purpose}); choose a private network, "
                "as 10.5.0.0/24",
            )
    return subnet


def _check_gateway(gateway: str, subnet: ipaddress.IPv4Network | None) -> None:
    if subnet is None:
        raise refuse("gateway", "a gateway can be given together with a subnet only")
    _host_address("gateway", gateway, subnet)


def _host_address(field: str, text: str, subnet: ipaddress.IPv4Network) -> ipaddress.IPv4Address:
    try:
        address = ipaddress.IPv4Address(text)
    except ValueError:
        raise refuse(field, f"{text[:80]!r} is not an IPv4 address") from None
    if address not in subnet or address in (subnet.network_address, subnet.broadcast_address):
        raise refuse(field, f"{text} is not a host address of {subnet}")
    return address


def _check_addresses(spec: types_pb2.NetworkSpec, subnet: ipaddress.IPv4Network) -> None:
    check_labels("aux_addresses", spec.aux_addresses)
    gateway = ipaddress.IPv4Address(spec.gateway or subnet[1])
    unusable = {subnet.network_address, subnet.broadcast_address, gateway}
    for text in spec.aux_addresses.values():
        address = _host_address("aux_addresses", text, subnet)
        if address == gateway:
            raise refuse("aux_addresses", f"{text} is the network's gateway; choose another gateway")
        unusable.add(address)
    try:
        part = ipaddress.IPv4Network(spec.ip_range or subnet)
    except ValueError:
        raise refuse("ip_range", f"{spec.ip_range[:80]!r} is not an IPv4 network as 10.5.0.128/25") from None
    if not part.subnet_of(subnet):
        raise refuse("ip_range", f"{part} is not in the subnet {subnet}; give a part of it")
    if all(address in unusable for address in part):
        raise refuse("ip_range", f"{part} has no free address for containers; give a larger range")


def overlapping(subnet: ipaddress.IPv4Network, networks: Iterable[types_pb2.Network]) -> types_pb2.Network | None:
    """The first network whose allocated or requested subnet overlaps with `subnet`, or None."""
    for network in networks:
        taken = network.subnet or network.spec.subnet
        if taken and subnet.overlaps(ipaddress.IPv4Network(taken)):
            return network
    return None


def _resembles(name: str, known: str) -> bool:
    from difflib import get_close_matches  # most networks have no options

    return bool(get_close_matches(name, [known], cutoff=0.7))
