"""Published ports: `8080:80/udp`, `8000-8003:80-83`, `127.0.0.1:8080:80`, `published=8080,target=80,mode=host`. Pure.

`0.0.0.0` keeps a port off IPv6 only for standalone containers. Services store it as "all addresses". In
another form, stacks that name it would change at their next deployment. Docker's services ignore the address.

An entry of a spec is one port, or a range if it has `further_ports`. Read entries with `port_keys`, `target_ports` or
`each_port`, and write them with `as_entries`.
"""

import ipaddress
import re
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from copy import copy
from itertools import islice, repeat
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import AGENT_PORT, CLUSTER_PORT, ENROLMENT_PORT, VXLAN_PORT
from swarm.network.addresses import bracketed
from swarm.specs.syntax import wording
from swarm.specs.syntax.checks import refuse
from swarm.specs.syntax.fields import pairs
from swarm.specs.syntax.setting import Given, Many, SettingContext, unique
from swarm.v1 import types_pb2 as types

MAX_CONTAINER_PORTS = 1 << 16  # that one container publishes, and that it exposes; each port of a range counts
MAX_SERVICE_PORTS = 20_000  # each port of a range counts, because Docker's API lists each
MAX_PORT_ENTRIES = 1024  # single ports and ranges of one service
MAX_RELAYED_RANGE = 1024  # ports; the relay for IPv6 needs a socket for each
type PortKey = tuple[str, int]  # protocol and published port
SWARM_PORTS: Mapping[PortKey, str] = {  # what the swarm uses each port for
    ("tcp", ENROLMENT_PORT): "joining",
    ("tcp", CLUSTER_PORT): "its managers",
    ("tcp", AGENT_PORT): "its node daemons",
    ("udp", VXLAN_PORT): "overlay networks",
}

PROTOCOLS = {"tcp": types.PORT_PROTOCOL_TCP, "udp": types.PORT_PROTOCOL_UDP}
MODES = {"ingress": types.PUBLISH_MODE_INGRESS, "host": types.PUBLISH_MODE_HOST}
_KEYS = ("name", "target", "published", "protocol", "mode", "host_ip")
_HIGHEST = 65535
_EVERYWHERE = ("", "0.0.0.0", "0.0.0.0/0", "::", "[::]")


def port_key(port: types.PortConfig) -> PortKey:
    """The key of a single port, or of the first port of a range."""
    return _protocol(port), port.published_port


def port_keys(entries: Iterable[types.PortConfig]) -> Iterator[PortKey]:
    """The keys of all ports of these entries."""
    for entry in entries:
        yield from zip(repeat(_protocol(entry)), published_numbers(entry))


def published_numbers(entry: types.PortConfig) -> range:
    return _numbers(entry.published_port, entry)


def target_ports(entries: Iterable[types.PortConfig]) -> set[int]:
    return {number for entry in entries for number in _numbers(entry.target_port, entry)}


def tcp_targets(entries: Collection[types.PortConfig]) -> set[int]:
    """The tasks' ports behind published ones. If a port is published for both protocols, a program may use only UDP.

    The ports of a range do not count, because programs open them on demand."""
    udp = target_ports(port for port in entries if port.protocol == types.PORT_PROTOCOL_UDP)
    return target_ports(port for port in entries if not port.further_ports) - udp


def _numbers(first: int, entry: types.PortConfig) -> range:
    return range(first, first + min(entry.further_ports, _HIGHEST) + 1)


def each_port(entries: Iterable[types.PortConfig]) -> Iterator[types.PortConfig]:
    """One new entry for each port."""
    for entry in entries:
        for number, target in zip(published_numbers(entry), _numbers(entry.target_port, entry), strict=True):
            port = copy(entry)
            port.published_port, port.target_port, port.further_ports = number, target, 0
            yield port


def as_entries(ports: Collection[types.PortConfig]) -> list[types.PortConfig]:
    """The entries that a spec has for these single ports: ranges only if the ports would be too many.

    So a spec that feature level 11 can store has the same form at every level, and for every client."""
    return list(ports) if len(ports) <= MAX_PORT_ENTRIES else as_ranges(ports)


def as_ranges(entries: Iterable[types.PortConfig]) -> list[types.PortConfig]:
    """Joins the entries that continue each other, in any order. A range takes the place of its lowest port.

    Ports that the swarm chooses stay single."""
    ranges: dict[int, types.PortConfig] = {}  # by place
    by_next: dict[tuple[object, ...], types.PortConfig] = {}  # by the port that would continue the range
    for place, entry in sorted(enumerate(entries), key=lambda each: each[1].published_port):
        kind = entry.name, entry.protocol, entry.mode, entry.host_ip, entry.target_port - entry.published_port
        if joined := by_next.pop((*kind, entry.published_port), None):
            joined.further_ports += entry.further_ports + 1
        else:
            joined = ranges[place] = copy(entry)
        if entry.published_port:
            by_next[*kind, published_numbers(entry).stop] = joined
    return [ranges[place] for place in sorted(ranges)]


def without_ports(entries: Iterable[types.PortConfig], keys: Container[PortKey]) -> list[types.PortConfig]:
    """The entries that are left without these published ports."""
    return as_entries([port for port in each_port(entries) if port_key(port) not in keys])


def span(first: int, further: int) -> str:
    """`80`, or `80-82` if two further ports follow."""
    return f"{first}-{first + further}" if further else str(first)


def mapping_key(mapping: types.PortMapping) -> PortKey:
    return _protocol(mapping), mapping.port


def _protocol(port: types.PortConfig | types.PortMapping) -> str:
    return "udp" if port.protocol == types.PORT_PROTOCOL_UDP else "tcp"


def conflict_messages(conflicts: Mapping[PortKey, str]) -> list[types.PortConflict]:
    """Converts ports and the processes that use them to messages, sorted by port."""
    return [
        types.PortConflict(protocol=PROTOCOLS[protocol], port=number, program=program)
        for (protocol, number), program in sorted(conflicts.items())
    ]


def at_most[T](maximum: int, ports: Iterable[T], where: str) -> list[T]:
    """Collects the ports of ranges. Raises InvalidArgument at the first one too many, so pass a lazy iterable."""
    found = list(islice(ports, maximum + 1))
    if len(found) > maximum:
        raise InvalidArgument(f"{where} names more than {maximum:,} ports; write fewer or shorter ranges")
    return found


def published(text: str, where: str = "--publish") -> list[types.PortConfig]:
    """Parses one --publish. A range gives several ports.

    `80` publishes port 80 of the tasks on a port that the swarm chooses.
    """
    return _long(text, where) if "=" in text else _short(text, where)


def _short(text: str, where: str) -> list[types.PortConfig]:
    outside, colon, inside = text.rpartition(":")  # a subnet before the colon has a slash too
    target, slash, protocol = inside.partition("/")
    if colon and not outside:
        raise InvalidArgument(f"{where} {text!r} lacks the published port before the colon; write 8080:{target or 80}")
    address, _, opened = outside.rpartition(":")
    return _ranges(text, where, opened, target, protocol if slash else "tcp", "ingress", "", address)


def _long(text: str, where: str) -> list[types.PortConfig]:
    given = pairs(text, where, _KEYS)
    if not given.get("target"):
        raise InvalidArgument(f"{where} {text!r} lacks target=PORT, the port inside the container")
    return _ranges(
        text,
        where,
        given.get("published", ""),
        given["target"],
        given.get("protocol", "tcp"),
        given.get("mode", "ingress"),
        given.get("name", ""),
        given.get("host_ip", ""),
    )


def _ranges(  # noqa: PLR0917 – the parts of one port, and their source text
    text: str, where: str, outside: str, target: str, protocol: str, mode: str, name: str, address: str
) -> list[types.PortConfig]:
    if protocol.lower() not in PROTOCOLS:
        raise InvalidArgument(f"{where} {text!r}: {protocol!r} is not a protocol; write tcp or udp")
    if mode not in MODES:
        raise InvalidArgument(f"{where} {text!r}: {mode!r} is not a mode; write ingress or host")
    address = host_ip(address, f"{where} {text!r}:")
    inside = _range(target, text, where)
    opened = _range(outside, text, where) if outside and outside != "0" else None
    if opened is not None and len(opened) != len(inside):
        raise InvalidArgument(
            f"{where} {text!r}: the published range has {len(opened)} ports, and the container's has {len(inside)}; "
            "write ranges of the same length"
        )
    return [
        types.PortConfig(
            name=name,
            protocol=PROTOCOLS[protocol.lower()],
            target_port=port,
            published_port=opened[number] if opened is not None else 0,
            mode=MODES[mode],
            host_ip=address,
        )
        for number, port in enumerate(inside)
    ]


def host_ip(text: str, where: str) -> str:
    """Parses the addresses at which a port is open: `127.0.0.1`, `10.0.0.0/8` or `[::1]`. Empty if these are all."""
    if text in _EVERYWHERE:
        return ""
    if ":" in text:
        return _ipv6_address(text, where)
    try:
        return str(ipaddress.IPv4Network(text)).removesuffix("/32")
    except ValueError as error:
        raise InvalidArgument(
            f"{where} {text!r} is not an IPv4 address or subnet; write it as 127.0.0.1 or 10.0.0.0/8 ({error})"
        ) from None


def _ipv6_address(text: str, where: str) -> str:
    try:
        address = ipaddress.IPv6Address(text[1:-1] if text.startswith("[") and text.endswith("]") else text)
    except ValueError:
        raise InvalidArgument(
            f"{where} {text!r} is not an IPv6 address; write one like [::1], without a subnet"
        ) from None
    if address.is_link_local or address.is_multicast or address.scope_id or address.ipv4_mapped:
        raise InvalidArgument(f"{where} ports cannot be published on {text!r}; write [::1] or a routable address")
    return "" if address.is_unspecified else str(address)


def _range(word: str, text: str, where: str) -> range:
    first, dash, last = word.partition("-")
    low = _port(first, text, where)
    high = _port(last, text, where) if dash else low
    if high < low:
        raise InvalidArgument(f"{where} {text!r}: the range {word} ends before it starts")
    return range(low, high + 1)


def _port(word: str, text: str, where: str) -> int:
    if not (word.isascii() and word.isdigit() and 0 < int(word) < 65536):
        raise InvalidArgument(f"{where} {text!r}: {word!r} is not a port; write a number from 1 to 65535")
    return int(word)


def describe(ports: Iterable[types.PortConfig]) -> str:
    """Writes ports as `*:8080-8081->80-81/tcp, 127.0.0.1:53->53/udp`.

    A `?` means that the swarm has not chosen the port yet."""
    return ", ".join(
        f"{bracketed(port.host_ip) or '*'}:{_outside(port) or '?'}->{_inside(port)}/{_protocol(port)}"
        for port in as_ranges(ports)
    )


def _outside(entry: types.PortConfig) -> str:
    return span(entry.published_port, entry.further_ports) if entry.published_port else ""


def _inside(entry: types.PortConfig) -> str:
    return span(entry.target_port, entry.further_ports)


class Ports(Many):
    """The published ports of a service."""

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        """Changes single ports, so that a flag may name any part of a range."""
        if any(map(given.get, (self.flag, self.add, self.rm))):
            self.assign(spec, list(each_port(spec.ports)))
            super().apply(spec, given, context)

    def parsed(self, texts: Iterable[str], where: str, context: SettingContext) -> list[Any]:
        return at_most(MAX_SERVICE_PORTS, (port for text in texts for port in published(text, where)), where)

    def without(self, items: list[Any], word: str, context: SettingContext) -> list[Any]:
        """Removes ports. `80` and `80/udp` name container ports; `8080:80` removes only one way to publish them, and
        `127.0.0.1:8080:80` only if it has this address."""
        positions: dict[tuple[str, int], list[int]] = {}
        for position, port in enumerate(items):
            positions.setdefault(_target_key(port), []).append(position)
        removed: set[int] = set()
        for wanted in published(word, f"--{self.rm}"):
            found = {position for position in positions.get(_target_key(wanted), ()) if _names(wanted, items[position])}
            if not found:
                there = ", ".join(map(_as_removed, as_ranges(items)))
                raise FailedPrecondition(
                    f"--{self.rm} {word}: the service publishes no such port"
                    + (f"; write one of {there}" if there else "")
                )
            removed |= found
        return [port for position, port in enumerate(items) if position not in removed]

    def merged(self, items: list[Any], added: Iterable[Any]) -> list[Any]:
        """Adds ports. An added port replaces the same container port if the swarm had chosen the old published port."""
        ports = dict(enumerate([*items, *added]))
        positions: dict[tuple[str, int, int], list[int]] = {}
        for position, port in list(ports.items()):
            if position >= len(items):
                for number in (0, port.published_port):
                    for replaced in positions.pop((*_target_key(port), number), ()):
                        del ports[replaced]
            positions.setdefault((*_target_key(port), port.published_port), []).append(position)
        return as_entries(ports.values())

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        return list(map(show_port, as_ranges(spec.ports)))

    def check(self, spec: types.ServiceSpec) -> None:
        check_entries(spec.ports)
        for port in spec.ports:
            if spec.endpoint_mode == types.ENDPOINT_MODE_DNSRR and port.mode != types.PUBLISH_MODE_HOST:
                raise refuse(
                    self.path,
                    f"port {port.published_port or port.target_port} cannot be published in ingress mode by a service with "
                    "endpoint mode dnsrr; publish it in host mode, or use endpoint mode vip",
                )
        keys = [f"{number}/{protocol}" for protocol, number in port_keys(spec.ports) if number]
        unique(self.path, keys, "port {} is published twice")


def check_entries(entries: Collection[types.PortConfig]) -> None:
    """Raises InvalidArgument if an entry is invalid, or if a service cannot have that many entries or ports."""
    if len(entries) > MAX_PORT_ENTRIES:
        raise refuse(
            "ports",
            f"has {len(entries)} entries; at most {MAX_PORT_ENTRIES} are allowed, "
            "but a range like 10000-20000:10000-20000 counts as one",
        )
    if sum(entry.further_ports + 1 for entry in entries) > MAX_SERVICE_PORTS:
        raise refuse("ports", f"names more than {MAX_SERVICE_PORTS:,} ports; write fewer or shorter ranges")
    for entry in entries:
        _check_port("ports", entry)


def _as_removed(port: types.PortConfig) -> str:
    """`8080:80` or `53/udp`: the value of `--publish-rm` for this entry."""
    outside = f"{_outside(port)}:" if port.published_port else ""
    return f"{outside}{_inside(port)}{'/udp' if _protocol(port) == 'udp' else ''}"


def _target_key(port: types.PortConfig) -> tuple[str, int]:
    return _protocol(port), port.target_port


def _names(wanted: types.PortConfig, port: types.PortConfig) -> bool:
    """Whether `port` has the published port and the address of `wanted`, as far as that has them."""
    return wanted.published_port in (0, port.published_port) and wanted.host_ip in ("", port.host_ip)


def _check_port(field: str, port: types.PortConfig) -> None:
    if not 1 <= port.target_port <= _HIGHEST:
        raise refuse(f"{field}.target_port", f"{port.target_port} is not a port; give a number from 1 to 65535")
    if port.published_port > _HIGHEST:
        raise refuse(
            f"{field}.published_port",
            f"{port.published_port} is not a port; give a number from 1 to 65535, or none to have one chosen",
        )
    for (protocol, number), purpose in SWARM_PORTS.items():
        if protocol == _protocol(port) and number in published_numbers(port):
            raise refuse(
                f"{field}.published_port", f"{number}/{protocol} is the swarm's own port, for {purpose}; choose another"
            )
    _check_range(field, port)
    if port.protocol not in types.PortProtocol.values():
        raise refuse(f"{field}.protocol", f"the protocol {port.protocol} is not known; use tcp or udp")
    if port.mode not in types.PublishMode.values():
        raise refuse(f"{field}.mode", f"the mode {port.mode} is not known; use ingress or host")
    shortest = host_ip(port.host_ip, f"{field}.host_ip:")
    if port.host_ip != shortest:  # agents compare it, and write it into their rules
        raise refuse(f"{field}.host_ip", f"{port.host_ip!r} has a shorter form; write {shortest!r}")


def _check_range(field: str, port: types.PortConfig) -> None:
    if port.further_ports and not port.published_port:
        raise refuse(f"{field}.published_port", f"the range {_inside(port)} needs its first published port")
    if max(port.target_port, port.published_port) + port.further_ports > _HIGHEST:
        raise refuse(f"{field}.further_ports", f"the range {_as_removed(port)} ends after 65535; write a shorter one")
    if ":" in port.host_ip and port.further_ports >= MAX_RELAYED_RANGE:
        raise refuse(
            f"{field}.host_ip",
            f"a range on an IPv6 address has at most {MAX_RELAYED_RANGE:,} ports; publish it on IPv4, or use the network host",
        )


def show_port(port: types.PortConfig) -> str:
    mode = wording.enum_word(types.PublishMode.DESCRIPTOR, port.mode) or "ingress"
    address = f"{bracketed(port.host_ip)}:" if port.host_ip else ""
    return f"{address}{_outside(port) or 'to be chosen'} -> {_inside(port)}/{_protocol(port)} ({mode})"


_NUMBERS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")


def port_range(text: str) -> range:
    """The ports of `80` or `80-82`. Empty if the text is neither."""
    found = _NUMBERS.fullmatch(text)
    first, last = (int(found[1]), int(found[2] or found[1])) if found else (0, 0)
    return range(first, last + 1) if first > 0 and last < 1 << 16 else range(0)


def ports_of(text: str) -> tuple[range, str]:
    """The numbers and the protocol of `80`, `80/tcp` or `80-82/tcp`. Raises InvalidArgument."""
    written, _, protocol = text.lower().partition("/")
    numbers = port_range(written)
    if not numbers:
        raise InvalidArgument(f"invalid port specification: {text[:80]!r}")
    if protocol not in ("", "tcp", "udp"):
        raise InvalidArgument(f"invalid port specification: {text[:80]!r}: ports have the protocols tcp and udp")
    return numbers, protocol or "tcp"


def exposed_ports(texts: Iterable[str]) -> set[tuple[int, str]]:
    """The ports that a host can publish. An image may expose any text, so this leaves the others out."""
    ranges = []
    for text in texts:
        with suppress(InvalidArgument):
            ranges.append(ports_of(text))
    found: set[tuple[int, str]] = set()
    ends: dict[str, int] = {}  # by protocol; ranges may overlap, and each port is visited only once
    for numbers, protocol in sorted(ranges, key=lambda each: each[0].start):
        first = max(numbers.start, ends.get(protocol, 0))
        found.update((number, protocol) for number in range(first, numbers.stop))
        ends[protocol] = max(first, numbers.stop)
    return found
