"""How a node describes itself: resources, versions, and the address at which others reach it."""

import contextlib
import fcntl
import ipaddress
import os
import re
import socket
import struct
from collections.abc import Iterable, Mapping
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.host.labs import memory_in_lab
from swarm.network.addresses import split_address, with_default_port
from swarm.rules.feature_levels import SUPPORTED
from swarm.specs.images.platforms import architecture_of
from swarm.v1 import types_pb2 as types
from swarm.version import VERSION

from agent.network.host.routes import address_behind
from agent.network.ipv6 import addresses as ipv6

_IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC = 72, 2  # linux/in6.h: prefer a stable address to a temporary one


def describe(
    hostname: str,
    address: str,
    agent_port: int,
    labels: Mapping[str, str],
    generic: Iterable[types.GenericResource] = (),
) -> types.NodeDescription:
    return types.NodeDescription(
        hostname=hostname,
        os="linux",
        architecture=architecture_of(os.uname().machine),
        resources=types.Resources(
            nano_cpus=len(os.sched_getaffinity(0)) * 10**9, memory_bytes=_memory_bytes(), generic=generic
        ),
        engine_version=VERSION,
        kernel=os.uname().release,
        address=address,
        agent_port=agent_port,
        engine_labels=dict(labels),
        feature_level=SUPPORTED,
    )


def _memory_bytes() -> int:
    found = re.search(r"^MemTotal:\s+(\d+) kB", Path("/proc/meminfo").read_text(), re.MULTILINE)
    return memory_in_lab() or (int(found[1]) * 1024 if found else 0)


def advertised(address: str) -> str:
    """The IP address at which others reach this node. `address` is that address or the name of its interface. If it
    is empty, the interface of the default route is used. Raises InvalidArgument."""
    if not address:
        return _of_default_route()
    try:
        parsed = ipaddress.ip_address(address.strip("[]"))
    except ValueError as error:
        if any(name == address for _, name in socket.if_nameindex()):
            return _of_interface(address)
        raise InvalidArgument(
            f"the address to advertise, {address!r}, is neither an IP address nor an interface of this host"
        ) from error
    needs_zone = parsed.version == 6 and (parsed.is_link_local or "%" in address)
    if parsed.is_unspecified or parsed.is_multicast or needs_zone:
        raise InvalidArgument(f"the address to advertise, {address}, is not one that other nodes could reach")
    return str(parsed)


def towards(address: str) -> str:
    """This host's own address on the route to HOST or HOST:PORT. Empty if there is no route. May ask DNS."""
    target = split_address(with_default_port(address))
    for family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
            probe.connect(target)  # for UDP this sends nothing
            return str(probe.getsockname()[0])
    return ""


def split_advertised(text: str) -> tuple[str, int | None]:
    """IP[:PORT] → (IP, PORT or None). An interface name may replace the IP. Raises InvalidArgument."""
    if text.count(":") == 1 or "]:" in text:
        host, _, port = text.rpartition(":")
        if not port.isdecimal() or not 0 < int(port) < 1 << 16:
            raise InvalidArgument(f"{text!r} is not an address: write IP or IP:PORT with a port from 1 to 65535")
        return host, int(port)
    return text, None


def _of_default_route() -> str:
    """The address of the interface with the IPv4 default route, or else the IPv6 one. The smallest metric wins."""
    found: list[tuple[int, str]] = []
    for line in Path("/proc/net/route").read_text().splitlines()[1:]:
        fields = line.split()
        if len(fields) >= 8 and fields[1] == "00000000" and fields[7] == "00000000":
            found.append((int(fields[6]), fields[0]))
    found = found or ipv6.default_routes()
    if not found:
        raise InvalidArgument(
            "this host has no default route, so its address cannot be guessed; name it with --advertise-addr"
        )
    return _of_interface(min(found)[1])


def _of_interface(name: str) -> str:
    request = struct.pack("256s", name.encode()[:15])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            answer = fcntl.ioctl(probe.fileno(), 0x8915, request)  # SIOCGIFADDR, netdevice(7)
        except OSError as error:
            for address, interface in ipv6.stable_addresses():
                if interface == name:
                    return address
            raise InvalidArgument(
                f"the interface {name} has no IP address; name the address with --advertise-addr"
            ) from error
    return socket.inet_ntoa(answer[20:24])


def check_own(address: str) -> None:
    """Raises InvalidArgument unless `address` belongs to this host. Tunnels must be able to bind to it."""
    _check_bindable(address, "advertise", "--advertise-addr")


def is_own(address: str) -> bool:
    """Whether the IP address belongs to this host."""
    try:
        check_own(address)
    except InvalidArgument:
        return False
    return True


def data_path(text: str, advertised_address: str) -> str:
    """The IP address of `--data-path-addr`, which may name an interface. Empty if tunnels end at the advertised
    address. Raises InvalidArgument."""
    if not text:
        return ""
    try:
        address = advertised(text)
        check_own(address)
    except InvalidArgument as error:
        raise InvalidArgument(
            f"--data-path-addr {text}: give an IP address of this host without a port, or an interface that has one"
        ) from error
    if address == advertised_address:
        return ""
    if ipaddress.ip_address(address).is_loopback:
        raise InvalidArgument(f"--data-path-addr {text}: no other host reaches a loopback address; give another one")
    return address


def check_listening(address: str, advertised_address: str = "") -> None:
    """Raises InvalidArgument if servers cannot listen at `address`. An empty one means all addresses."""
    if not address:
        return
    try:
        is_everywhere = ipaddress.ip_address(address).is_unspecified
    except ValueError as error:
        raise InvalidArgument(
            f"the address to listen at, {address!r}, is not an IP address; give one of this host's, without a port"
        ) from error
    if not is_everywhere and advertised_address and address_behind(advertised_address):
        raise InvalidArgument(
            f"{advertised_address} is on no interface, so this host must listen at all addresses; leave out --listen-addr"
        )
    _check_bindable(address, "listen at", "--listen-addr, or leave it out to listen at all of them")


def _check_bindable(address: str, purpose: str, remedy: str) -> None:
    """Raises InvalidArgument if a socket on this host cannot bind to the address."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError as error:
            raise InvalidArgument(
                f"the address to {purpose}, {address}, is not an address of this host ({error.strerror or error}); "
                f"name one of its interfaces' addresses with {remedy}"
            ) from error
