"""Records which backends a container calls, so that a withdrawal can skip all other containers.

A search for conntrack entries walks the table of the whole machine, also for a container with a single flow. Reading this
record is a hundred times cheaper. Rules in the container keep it. They note each UDP packet and each connection attempt
of a virtual IP, in both directions, because either keeps a flow alive.
"""

import socket
import struct
from collections.abc import Iterable

from agent.network.kernel.conntrack import Backend
from agent.network.kernel.netlink import NETLINK_NETFILTER, KernelRefused, NetlinkSocket, attribute, text
from agent.network.kernel.ruleset import Chain, ElementSet
from agent.network.layout import TABLE

# Seconds after which a flow has either sent a packet or expired, with room to spare. Linux's defaults are at most 120 s.
FLOW_LIFETIME = 600

SETS = {
    "called": ElementSet(
        "set", f"ipv4_addr . inet_proto; flags dynamic,timeout; timeout {FLOW_LIFETIME}s; gc-interval {FLOW_LIFETIME}s"
    )
}
_NOTE = "ct original ip daddr @addresses update @called { ct reply ip saddr . ip protocol }"
CHAINS = {
    f"{hook}_calls": Chain(
        (f"ip protocol udp {_NOTE}", f"ip protocol tcp ct state new {_NOTE}"),
        f"type filter hook {hook} priority -90; policy accept;",  # after the choice of a backend
    )
    for hook in ("prerouting", "output")
}

_GET_ELEMENTS = 10 << 8 | 13  # from linux/netfilter/nf_tables.h
_REQUEST = struct.pack(">BBH", socket.AF_INET, 0, 0) + text(1, TABLE) + text(2, "called")


def called(backends: Iterable[Backend]) -> set[Backend]:
    """The backends that the calling thread's namespace called lately. All, if another program has removed the record."""
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        try:
            listing = b"".join(netlink.dump(_GET_ELEMENTS, _REQUEST))
        except KernelRefused:
            return set(backends)
    return {backend for backend in backends if _key(backend) in listing}


def _key(backend: Backend) -> bytes:
    """The attribute that holds the key of its element."""
    return attribute(1, struct.pack("4sB3x", socket.inet_aton(backend.address), backend.protocol))
