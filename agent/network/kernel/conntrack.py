"""Removes stale conntrack entries.

Run `flush` on a thread inside the right namespace. It removes the conntrack entries of withdrawn backends. Otherwise
conntrack would send the client's next UDP datagram or connection attempt to the old backend again.

Message layouts: linux/netfilter/nfnetlink_conntrack.h.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Iterable, Set
from dataclasses import dataclass
from pathlib import Path

from agent.network.kernel.netlink import (
    GONE,
    NETLINK_NETFILTER,
    NetlinkSocket,
    Request,
    attribute,
    attributes,
    nested,
    u32,
)

_CT_DELETE, _CT_GET = 0x102, 0x101  # subsystem 1, messages 2 and 1
_NFGENMSG = struct.pack("=BBH", socket.AF_INET, 0, 0)
CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, CTA_STATUS, CTA_ZONE, CTA_FILTER, CTA_STATUS_MASK = 1, 2, 3, 18, 25, 26
CTA_FILTER_ORIG_FLAGS, FILTER_PROTO_NUM = 1, 8
IPS_SEEN_REPLY, IPS_CONFIRMED, IPS_SRC_NAT, IPS_DST_NAT = 2, 8, 16, 32
CTA_TUPLE_IP, CTA_TUPLE_PROTO = 1, 2
CTA_IP_SRC, CTA_IP_DST = 1, 2
CTA_PROTO_NUM, CTA_PROTO_DST_PORT = 1, 3

MANY_FLOWS = 600  # reading this many entries costs about as much as a further listing
HANDSHAKE_TIME = 0.3  # seconds in which a live backend answers a connection attempt, also from another continent

_Flow = dict[int, bytes]  # the attributes of a conntrack entry


def flush(backends: Set[str], opened: Set[int] = frozenset(), waited: float = 0.0) -> None:
    """Removes conntrack entries that lead to `backends`: all UDP, and TCP without a reply.

    `opened`: UDP ports that lead to a container from now on. Flows that were there before would never reach it.
    `waited`: seconds since the rules stopped leading to the backends."""
    udp = _Selector(socket.IPPROTO_UDP, having=0 if opened else IPS_DST_NAT)
    unanswered = _Selector(socket.IPPROTO_TCP, having=IPS_DST_NAT, lacking=IPS_SEEN_REPLY)
    stale = [flow for flow in _flows(udp, unanswered) if _is_stale(flow, backends, opened)]
    _remove(filter(udp.matches, stale))
    if any(map(unanswered.matches, stale)):
        # The reply may be on its way. If it came between the listing and the removal, the connection would be reset.
        time.sleep(max(0.0, HANDSHAKE_TIME - waited))
        _remove(flow for flow in _flows(unanswered) if _is_stale(flow, backends, opened))


def flush_masqueraded(protocol: int) -> None:
    """Removes the conntrack entries of this IP protocol whose source is translated."""
    _remove(_flows(_Selector(protocol, having=IPS_SRC_NAT)))


@dataclass(frozen=True)
class _Selector:
    """Selects the entries of an IP protocol that have some status bits and lack others."""

    protocol: int
    having: int
    lacking: int = 0

    def matches(self, flow: _Flow) -> bool:
        status = int.from_bytes(flow[CTA_STATUS], "big") & (self.having | self.lacking)
        return status == self.having and _tuple(flow[CTA_TUPLE_ORIG])[0] == self.protocol

    def encode(self) -> bytes:
        having = self.having | IPS_CONFIRMED  # all listed entries have it, and the kernel refuses an empty mask
        return (
            nested(CTA_TUPLE_ORIG, nested(CTA_TUPLE_PROTO, attribute(CTA_PROTO_NUM, bytes([self.protocol]))))
            + nested(CTA_FILTER, u32(CTA_FILTER_ORIG_FLAGS, FILTER_PROTO_NUM))
            + attribute(CTA_STATUS, having.to_bytes(4, "big"))
            + attribute(CTA_STATUS_MASK, (having | self.lacking).to_bytes(4, "big"))
        )


def _flows(*selectors: _Selector) -> list[_Flow]:
    """The entries that match a selector.

    Reading all entries of a busy host would take seconds, so the kernel selects them. But each listing walks the table of
    the whole machine, which takes milliseconds. So a namespace with few entries gets one listing, and an empty one none.
    """
    count = _count_flows()
    if not count:
        return []
    filters = [b""] if count < MANY_FLOWS else [selector.encode() for selector in selectors]
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        flows = [attributes(body[4:]) for one in filters for body in netlink.dump(_CT_GET, _NFGENMSG + one)]
    return [flow for flow in flows if any(selector.matches(flow) for selector in selectors)]


def _remove(flows: Iterable[_Flow]) -> None:
    requests = []
    for flow in flows:
        payload = _NFGENMSG + nested(CTA_TUPLE_ORIG, flow[CTA_TUPLE_ORIG])
        if CTA_ZONE in flow:
            payload += attribute(CTA_ZONE, flow[CTA_ZONE])
        requests.append(Request(_CT_DELETE, 0, payload, "remove a conntrack entry", GONE))
    if requests:
        with NetlinkSocket(NETLINK_NETFILTER) as netlink:
            netlink.execute(requests)


def _is_stale(flow: _Flow, backends: Set[str], opened: Set[int]) -> bool:
    protocol, _, asked = _tuple(flow.get(CTA_TUPLE_ORIG, b""))
    _, answering, _ = _tuple(flow.get(CTA_TUPLE_REPLY, b""))
    if answering == asked:  # nothing translates this flow
        ports = attributes(attributes(flow.get(CTA_TUPLE_ORIG, b"")).get(CTA_TUPLE_PROTO, b""))
        return protocol == socket.IPPROTO_UDP and int.from_bytes(ports.get(CTA_PROTO_DST_PORT, b""), "big") in opened
    return answering in backends


def _count_flows() -> int:
    try:
        return int(Path("/proc/sys/net/netfilter/nf_conntrack_count").read_text())
    except OSError:
        return MANY_FLOWS


def _tuple(data: bytes) -> tuple[int, str, str]:
    """(protocol, source, destination) of one direction of a flow."""
    parts = attributes(data)
    addresses = attributes(parts.get(CTA_TUPLE_IP, b""))
    source, destination = addresses.get(CTA_IP_SRC, b""), addresses.get(CTA_IP_DST, b"")
    protocol = attributes(parts.get(CTA_TUPLE_PROTO, b"")).get(CTA_PROTO_NUM, b"\0")
    if len(source) != 4 or len(destination) != 4:
        return 0, "", ""
    return protocol[0], socket.inet_ntoa(source), socket.inet_ntoa(destination)
