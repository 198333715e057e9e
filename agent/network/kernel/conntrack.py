"""Removes stale conntrack entries.

Run the functions on a thread inside the right namespace. They remove the conntrack entries of withdrawn backends.
Otherwise conntrack would send the client's next UDP datagram or connection attempt to the old backend again.

Message layouts: linux/netfilter/nfnetlink_conntrack.h.
"""

import socket
import struct
from collections.abc import Callable, Collection, Iterable, Set
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from agent.host.kernel_limits import tracked_connections
from agent.network.kernel.netlink import (
    GONE,
    NETLINK_NETFILTER,
    NetlinkRequest,
    NetlinkSocket,
    attribute,
    attributes,
    nested,
    u32,
)

_CT_DELETE, _CT_GET = 0x102, 0x101  # subsystem 1, messages 2 and 1
_NFGENMSG = struct.pack("=BBH", socket.AF_INET, 0, 0)
CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, CTA_STATUS, CTA_ZONE, CTA_FILTER, CTA_STATUS_MASK = 1, 2, 3, 18, 25, 26
CTA_MARK = 8
CTA_FILTER_ORIG_FLAGS, CTA_FILTER_REPLY_FLAGS = 1, 2
FILTER_IP_SRC, FILTER_PROTO_NUM, FILTER_DST_PORT = 1, 8, 32
IPS_SEEN_REPLY, IPS_CONFIRMED, IPS_SRC_NAT, IPS_DST_NAT = 2, 8, 16, 32
CTA_TUPLE_IP, CTA_TUPLE_PROTO = 1, 2
CTA_IP_SRC = 1
CTA_PROTO_NUM, CTA_PROTO_DST_PORT = 1, 3

MANY_PORTS = 16  # more ports than this share one listing
MANY_FLOWS = 600  # reading this many entries costs about as much as a further listing


class Backend(NamedTuple):
    """An address that flows of one IP protocol are translated to."""

    address: str
    protocol: int


class Flow(NamedTuple):
    """A conntrack entry. Only IPv4 entries are listed."""

    key: bytes  # the attributes that name it in a request
    protocol: int
    port: int  # that the client called
    status: int
    answering: str  # the source of the replies
    calling: str  # the client's own address
    mark: int


def flush(backends: Set[Backend], opened: Set[int] = frozenset()) -> set[Flow]:
    """Removes the UDP flows that lead to `backends`, and returns the TCP connection attempts that those have not answered.

    `opened`: UDP ports that lead to a container from now on. Flows that were there before would never reach it."""
    udp, tcp = socket.IPPROTO_UDP, socket.IPPROTO_TCP
    groups = [opened] if len(opened) > MANY_PORTS else [{port} for port in opened]
    selectors = [_Selector(udp, lacking=IPS_DST_NAT, ports=ports) for ports in groups]
    selectors += [_Selector(udp, IPS_DST_NAT, answering=one.address) for one in backends if one.protocol == udp]
    if any(one.protocol == tcp for one in backends):
        selectors.append(_ATTEMPTS)  # they are few, so one listing serves all backends
    flows = _flows(*selectors)
    _remove(flow for flow in flows if flow.protocol == udp)
    return {flow for flow in flows if flow.protocol == tcp and (flow.answering, tcp) in backends}


def flush_attempts(attempts: Set[Flow]) -> None:
    """Removes the flows of these connection attempts if they are still unanswered.

    Give the replies time to arrive first: a connection is reset if its reply comes between the listing and the removal."""
    keys = {flow.key for flow in attempts}
    _remove(flow for flow in _flows(_ATTEMPTS) if flow.key in keys)


def flush_masqueraded(protocol: int) -> None:
    """Removes the conntrack entries of this IP protocol whose source is translated."""
    _remove(_flows(_Selector(protocol, having=IPS_SRC_NAT)))


def flush_translated(subnets: Collection[IPv4Network], *, is_foreign: Callable[[Flow], bool]) -> None:
    """Removes the entries that turn another address into one in these subnets, in either direction.

    `is_foreign`: whether the client is outside the subnets, whatever its address."""

    def is_inside(address: str) -> bool:
        return any(IPv4Address(address) in subnet for subnet in subnets)

    def leads_inside(flow: Flow) -> bool:
        if flow.status & IPS_DST_NAT and is_inside(flow.answering):
            return True
        return bool(flow.status & IPS_SRC_NAT) and is_inside(flow.calling) and not is_foreign(flow)

    protocols = socket.IPPROTO_TCP, socket.IPPROTO_UDP, socket.IPPROTO_ICMP
    selectors = (_Selector(protocol, having) for protocol in protocols for having in (IPS_SRC_NAT, IPS_DST_NAT))
    _remove(filter(leads_inside, _flows(*selectors)))


@dataclass(frozen=True)
class _Selector:
    """Selects the entries of an IP protocol that have some status bits and lack others. See `Flow` for the rest."""

    protocol: int
    having: int = 0
    lacking: int = 0
    ports: Set[int] = frozenset()  # empty: any
    answering: str = ""  # empty: any

    def matches(self, flow: Flow) -> bool:
        return (
            flow.protocol == self.protocol
            and flow.status & (self.having | self.lacking) == self.having
            and (not self.ports or flow.port in self.ports)
            and self.answering in ("", flow.answering)
        )

    def encode(self) -> bytes:
        having = self.having | IPS_CONFIRMED  # all listed entries have it, and the kernel refuses an empty mask
        called, reply = attribute(CTA_PROTO_NUM, bytes([self.protocol])), b""
        port = min(self.ports) if len(self.ports) == 1 else 0  # the kernel cannot select several
        flags = u32(CTA_FILTER_ORIG_FLAGS, FILTER_PROTO_NUM | (FILTER_DST_PORT if port else 0))
        if port:
            called += attribute(CTA_PROTO_DST_PORT, port.to_bytes(2, "big"))
        if self.answering:
            flags += u32(CTA_FILTER_REPLY_FLAGS, FILTER_IP_SRC)
            source = attribute(CTA_IP_SRC, socket.inet_aton(self.answering))
            reply = nested(CTA_TUPLE_REPLY, nested(CTA_TUPLE_IP, source))
        return (
            nested(CTA_TUPLE_ORIG, nested(CTA_TUPLE_PROTO, called))
            + reply
            + nested(CTA_FILTER, flags)
            + attribute(CTA_STATUS, having.to_bytes(4, "big"))
            + attribute(CTA_STATUS_MASK, (having | self.lacking).to_bytes(4, "big"))
        )


_ATTEMPTS = _Selector(socket.IPPROTO_TCP, having=IPS_DST_NAT, lacking=IPS_SEEN_REPLY)


def _flows(*selectors: _Selector) -> list[Flow]:
    """The entries that match a selector.

    Reading all entries of a busy host would take seconds, so the kernel selects them. But each listing walks the table of
    the whole machine, which takes milliseconds. So a namespace with few entries gets one listing, and an empty one none.
    """
    count = _count_flows()
    if not count:
        return []
    filters = [b""] if count < MANY_FLOWS * (len(selectors) - 1) else [selector.encode() for selector in selectors]
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        flows = (_decode_flow(body) for one in filters for body in netlink.dump(_CT_GET, _NFGENMSG + one))
        return [flow for flow in flows if any(selector.matches(flow) for selector in selectors)]


def _remove(flows: Iterable[Flow]) -> None:
    if requests := [
        NetlinkRequest(_CT_DELETE, 0, _NFGENMSG + flow.key, "remove a conntrack entry", GONE) for flow in flows
    ]:
        with NetlinkSocket(NETLINK_NETFILTER) as netlink:
            netlink.execute(requests)


def _count_flows() -> int:
    try:
        return tracked_connections()
    except OSError:
        return MANY_FLOWS


def _decode_flow(body: bytes) -> Flow:
    parts = attributes(body[4:])
    zone = attribute(CTA_ZONE, parts[CTA_ZONE]) if CTA_ZONE in parts else b""
    original = attributes(parts[CTA_TUPLE_ORIG])
    called = attributes(original[CTA_TUPLE_PROTO])
    replying = attributes(attributes(parts[CTA_TUPLE_REPLY])[CTA_TUPLE_IP])
    return Flow(
        key=nested(CTA_TUPLE_ORIG, parts[CTA_TUPLE_ORIG]) + zone,
        protocol=called[CTA_PROTO_NUM][0],
        port=int.from_bytes(called.get(CTA_PROTO_DST_PORT, b""), "big"),
        status=int.from_bytes(parts[CTA_STATUS], "big"),
        answering=socket.inet_ntoa(replying[CTA_IP_SRC]),
        calling=socket.inet_ntoa(attributes(original[CTA_TUPLE_IP])[CTA_IP_SRC]),
        mark=int.from_bytes(parts.get(CTA_MARK, b""), "big"),
    )
