"""Netlink messages for the interfaces, addresses and routes of containers, and for the tables of tunnel devices.

Pure: one encoder per message, each returning a `NetlinkRequest`, and decoders for dumps. The constants come from
linux/rtnetlink.h, if_link.h, neighbour.h and fib_rules.h.
"""

import ipaddress
import socket
import struct
from dataclasses import dataclass

from agent.network.kernel.netlink import (
    EXISTS,
    GONE,
    NLM_F_APPEND,
    NLM_F_CREATE,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    NetlinkRequest,
    NetlinkSocket,
    attribute,
    attributes,
    nested,
    text,
    u32,
)

RTM_NEWLINK, RTM_DELLINK, RTM_GETLINK, RTM_SETLINK = 16, 17, 18, 19
RTM_NEWADDR, RTM_DELADDR, RTM_GETADDR = 20, 21, 22
RTM_NEWROUTE, RTM_DELROUTE, RTM_GETROUTE = 24, 25, 26
RTM_NEWNEIGH, RTM_DELNEIGH, RTM_GETNEIGH = 28, 29, 30
RTM_NEWRULE, RTM_DELRULE, RTM_GETRULE = 32, 33, 34

IFLA_ADDRESS, IFLA_IFNAME, IFLA_MTU, IFLA_MASTER = 1, 3, 4, 10
IFLA_LINKINFO, IFLA_IFALIAS, IFLA_GROUP, IFLA_NET_NS_FD = 18, 20, 27, 28
IFLA_INFO_KIND, IFLA_INFO_DATA = 1, 2
VETH_INFO_PEER = 1
IFLA_VXLAN_LOCAL, IFLA_VXLAN_LEARNING = 4, 7
IFF_UP = 1

NDA_DST, NDA_LLADDR = 1, 2
NUD_REACHABLE, NUD_NOARP, NUD_PERMANENT = 0x02, 0x40, 0x80
NTF_SELF, NTF_MASTER, NTF_STICKY = 0x02, 0x04, 0x40

IFA_ADDRESS, IFA_LOCAL, IFA_FLAGS, IFA_F_NOPREFIXROUTE = 1, 2, 8, 0x200
IFA_F_NODAD = 2  # an IPv6 address works at once, without a search for duplicates
IFA_F_TEMPORARY, IFA_F_PERMANENT = 0x01, 0x80  # in IPv4, the first means a secondary address
IFA_F_DADFAILED, IFA_F_DEPRECATED, IFA_F_TENTATIVE = 0x08, 0x20, 0x40
RTA_DST, RTA_OIF, RTA_GATEWAY, RTA_PRIORITY, RTA_PREFSRC, RTA_TABLE = 1, 4, 5, 6, 7, 15
RTA_METRICS, RTA_MULTIPATH, RTA_VIA = 8, 9, 18
RT_TABLE_MAIN, RTPROT_STATIC, RTN_UNICAST, RTN_UNREACHABLE, RTNH_F_ONLINK = 254, 4, 1, 7, 4
FRA_IIFNAME, FRA_PRIORITY, FRA_FWMARK, FRA_TABLE, FRA_FWMASK = 3, 6, 10, 15, 16
FR_ACT_TO_TBL = 1

_IFINFO = struct.Struct("=BxHiII")
_IFADDR = struct.Struct("=BBBBI")
_NEIGHBOUR = struct.Struct("=BxxxiHBB")
_ROUTE = struct.Struct("=BBBBBBBBI")
_ROUTE_CONTENT = (RTA_DST, RTA_OIF, RTA_GATEWAY, RTA_PRIORITY, RTA_PREFSRC, RTA_METRICS, RTA_MULTIPATH, RTA_VIA)


@dataclass(frozen=True)
class Link:
    """An interface as the kernel lists it."""

    index: int
    name: str
    alias: str
    kind: str  # bridge, vxlan, veth …; empty for hardware
    master: int
    mtu: int
    mac: str
    up: bool
    local: str = ""  # source address of a VXLAN device's tunnels
    learning: bool = False  # whether a VXLAN device learns tunnel ends
    group: int = 0


@dataclass(frozen=True)
class Address:
    index: int  # of its interface
    cidr: str
    is_leased: bool  # it has a lifetime
    is_usable: bool  # its scope is global, and it is neither unconfirmed nor about to expire


@dataclass(frozen=True)
class Neighbour:
    """A neighbour entry or a forwarding entry of an interface."""

    index: int
    mac: str
    address: str  # IP address; for a forwarding entry, the remote tunnel end
    flags: int
    state: int


@dataclass(frozen=True)
class KernelRoute:
    destination: ipaddress.IPv4Network
    index: int  # of its interface; 0 if it has none, or several
    source: str  # empty: the kernel chooses
    has_gateway: bool
    is_unicast: bool
    table: int
    protocol: int  # says which program added it
    content: bytes  # the message without its table and protocol, for `add_route_in`

    @property
    def in_main_table(self) -> bool:
        return self.table == RT_TABLE_MAIN


@dataclass(frozen=True)
class MarkRule:
    """Uses `table` to route packets whose mark, under the mask, equals `mark`."""

    mark: int
    mask: int
    table: int
    priority: int
    interface: str = ""  # only packets that arrive there


def mac_bytes(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def _link(index: int = 0, *, up: bool = False) -> bytes:
    flags = IFF_UP if up else 0
    return _IFINFO.pack(socket.AF_UNSPEC, 0, index, flags, flags)


def add_veth(name: str, *, peer: str, peer_mac: str, peer_namespace: int, mtu: int, master: int) -> NetlinkRequest:
    """Creates a veth pair: `name` here, up and a port of the bridge `master`; `peer` in the other namespace, down.

    `peer_namespace` is a file descriptor. The kernel refuses to start the peer before the pair is complete.
    """
    inner = _link() + text(IFLA_IFNAME, peer) + attribute(IFLA_ADDRESS, mac_bytes(peer_mac)) + u32(IFLA_MTU, mtu)
    inner += u32(IFLA_NET_NS_FD, peer_namespace)
    data = nested(IFLA_INFO_DATA, nested(VETH_INFO_PEER, inner))
    info = nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, "veth"), data)
    payload = _link(up=True) + text(IFLA_IFNAME, name) + u32(IFLA_MTU, mtu) + u32(IFLA_MASTER, master) + info
    return NetlinkRequest(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, payload, f"create the interface {name}")


def set_up(index: int, name: str) -> NetlinkRequest:
    return NetlinkRequest(RTM_SETLINK, 0, _link(index, up=True), f"start the interface {name}")


def set_mtu(name: str, mtu: int) -> NetlinkRequest:
    payload = _link() + text(IFLA_IFNAME, name) + u32(IFLA_MTU, mtu)
    return NetlinkRequest(RTM_SETLINK, 0, payload, f"set the MTU of {name}", GONE)


def set_group(index: int, group: int) -> NetlinkRequest:
    return NetlinkRequest(RTM_SETLINK, 0, _link(index) + u32(IFLA_GROUP, group), "mark an interface for removal", GONE)


def set_alias(name: str, alias: str) -> NetlinkRequest:
    """Marks an interface. The kernel ignores an alias in the request that creates the interface."""
    payload = _link() + text(IFLA_IFNAME, name) + text(IFLA_IFALIAS, alias)
    return NetlinkRequest(RTM_SETLINK, 0, payload, f"mark the interface {name}")


def delete_group(group: int) -> NetlinkRequest:
    """Removes all interfaces of a group in one step. A hundred take as long as one."""
    return NetlinkRequest(RTM_DELLINK, 0, _link() + u32(IFLA_GROUP, group), "remove interfaces", GONE)


def _family(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def add_address(index: int, cidr: str, name: str, *, route: bool = True) -> NetlinkRequest:
    """Gives an interface an address. Without `route`, the kernel adds no route to the subnet."""
    interface = ipaddress.ip_interface(cidr)
    payload = _IFADDR.pack(_family(cidr), interface.network.prefixlen, IFA_F_NODAD if ":" in cidr else 0, 0, index)
    payload += attribute(IFA_LOCAL, interface.ip.packed) + attribute(IFA_ADDRESS, interface.ip.packed)
    payload += b"" if route else u32(IFA_FLAGS, IFA_F_NOPREFIXROUTE)
    return NetlinkRequest(RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, payload, f"give {name} the address {cidr}", EXISTS)


def add_route(
    destination: str,
    *,
    index: int,
    gateway: str = "",
    source: str = "",
    table: int = RT_TABLE_MAIN,
    priority: int = 0,
) -> NetlinkRequest:
    """Adds a route. `destination`: a CIDR, or empty for the default route. `source`: the preferred source address."""
    length = 0
    tail = b""
    if destination:
        network = ipaddress.IPv4Network(destination, strict=False)
        length = network.prefixlen
        tail = attribute(RTA_DST, network.network_address.packed)
    if gateway:
        tail += attribute(RTA_GATEWAY, socket.inet_pton(_family(gateway), gateway))
    if source:
        tail += attribute(RTA_PREFSRC, socket.inet_aton(source))
    tail += u32(RTA_OIF, index) + u32(RTA_TABLE, table)
    if priority:
        tail += u32(RTA_PRIORITY, priority)
    scope = 0 if gateway else 253
    head = _ROUTE.pack(_family(gateway), length, 0, 0, _short_table(table), RTPROT_STATIC, scope, RTN_UNICAST, 0)
    what = f"add the route to {destination or 'default'} via {gateway or 'the link'}"
    return NetlinkRequest(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, head + tail, what)


def _short_table(table: int) -> int:
    """The value for the old one-byte table field. Larger numbers fit only into the attribute."""
    return table if table < 256 else 0


def add_route_in(table: int, content: bytes) -> NetlinkRequest:
    """Adds a copy of a route to this table. `content`: see `KernelRoute`."""
    payload = content + u32(RTA_TABLE, table)
    return NetlinkRequest(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_APPEND, payload, f"add a route to table {table}", EXISTS)


def delete_route_in(table: int, content: bytes) -> NetlinkRequest:
    return NetlinkRequest(RTM_DELROUTE, 0, content + u32(RTA_TABLE, table), f"remove a route from table {table}", GONE)


def _unreachable_route(subnet: str, metric: int, protocol: int) -> bytes:
    network = ipaddress.IPv4Network(subnet)
    head = _ROUTE.pack(socket.AF_INET, network.prefixlen, 0, 0, RT_TABLE_MAIN, protocol, 0, RTN_UNREACHABLE, 0)
    return head + attribute(RTA_DST, network.network_address.packed) + u32(RTA_PRIORITY, metric)


def add_unreachable_route(subnet: str, metric: int, protocol: int) -> NetlinkRequest:
    """Adds the route before others with the same destination and metric. It replaces none."""
    payload = _unreachable_route(subnet, metric, protocol)
    return NetlinkRequest(RTM_NEWROUTE, NLM_F_CREATE, payload, f"add the unreachable route to {subnet}", EXISTS)


def delete_unreachable_route(subnet: str, metric: int, protocol: int) -> NetlinkRequest:
    payload = _unreachable_route(subnet, metric, protocol)
    return NetlinkRequest(RTM_DELROUTE, 0, payload, f"remove the unreachable route to {subnet}", GONE)


def route_protocol(body: bytes) -> int:
    """The `KernelRoute.protocol` in a message about a route."""
    return int(_ROUTE.unpack_from(body)[5])


def _mark_rule(rule: MarkRule) -> bytes:
    head = _ROUTE.pack(socket.AF_INET, 0, 0, 0, _short_table(rule.table), 0, 0, FR_ACT_TO_TBL, 0)
    head += u32(FRA_PRIORITY, rule.priority) + u32(FRA_FWMARK, rule.mark) + u32(FRA_FWMASK, rule.mask)
    return head + u32(FRA_TABLE, rule.table) + (text(FRA_IIFNAME, rule.interface) if rule.interface else b"")


def add_mark_rule(rule: MarkRule) -> NetlinkRequest:
    what = f"add the rule for mark {rule.mark:#x}"
    return NetlinkRequest(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, _mark_rule(rule), what, EXISTS)


def delete_mark_rule(rule: MarkRule) -> NetlinkRequest:
    return NetlinkRequest(RTM_DELRULE, 0, _mark_rule(rule), f"remove the rule for mark {rule.mark:#x}", GONE)


def _forward(index: int, mac: str, flags: int, destination: str = "", *, static: bool = True) -> bytes:
    # NOARP makes the entry static in the bridge and stops the VXLAN device from expiring it. The VXLAN device also
    # requires REACHABLE.
    head = _NEIGHBOUR.pack(socket.AF_BRIDGE, index, (NUD_NOARP if static else 0) | NUD_REACHABLE, flags, 0)
    head += attribute(NDA_LLADDR, mac_bytes(mac))
    return head + attribute(NDA_DST, socket.inet_aton(destination)) if destination else head


def add_port_entry(index: int, mac: str, what: str, *, sticky: bool = False) -> NetlinkRequest:
    """Adds a forwarding entry to the bridge: `mac` is behind its port `index`.

    Unless it is `sticky`, a frame from `mac` moves the entry to the port of its sender."""
    flags = NTF_MASTER | (NTF_STICKY if sticky else 0)
    return NetlinkRequest(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, _forward(index, mac, flags), what)


def delete_port_entry(index: int, mac: str, what: str) -> NetlinkRequest:
    return NetlinkRequest(RTM_DELNEIGH, 0, _forward(index, mac, NTF_MASTER), what, GONE)


def add_tunnel_entry(index: int, mac: str, destination: str, what: str, *, static: bool = True) -> NetlinkRequest:
    """Sets the tunnel endpoint of `mac` on a VXLAN device. Learning does not change a `static` entry."""
    entry = _forward(index, mac, NTF_SELF, destination, static=static)
    return NetlinkRequest(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, entry, what)


def delete_tunnel_entry(index: int, mac: str, what: str) -> NetlinkRequest:
    return NetlinkRequest(RTM_DELNEIGH, 0, _forward(index, mac, NTF_SELF), what, GONE)


def _neighbour(index: int, address: str) -> bytes:
    head = _NEIGHBOUR.pack(socket.AF_INET, index, NUD_PERMANENT, 0, 0)
    return head + attribute(NDA_DST, socket.inet_aton(address))


def add_neighbour(index: int, address: str, mac: str, what: str) -> NetlinkRequest:
    payload = _neighbour(index, address) + attribute(NDA_LLADDR, mac_bytes(mac))
    return NetlinkRequest(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, payload, what)


def delete_neighbour(index: int, address: str, what: str) -> NetlinkRequest:
    return NetlinkRequest(RTM_DELNEIGH, 0, _neighbour(index, address), what, GONE)


def list_links(netlink: NetlinkSocket) -> list[Link]:
    return [decode_link(body) for body in netlink.dump(RTM_GETLINK, _link())]


def get_link(netlink: NetlinkSocket, index: int) -> Link:
    return decode_link(netlink.get(RTM_GETLINK, _link(index)))


def decode_link(body: bytes) -> Link:
    _, _, index, flags, _ = _IFINFO.unpack_from(body)
    found = attributes(body[_IFINFO.size :])
    info = attributes(found.get(IFLA_LINKINFO, b""))
    kind = _string(info.get(IFLA_INFO_KIND, b""))
    data = attributes(info.get(IFLA_INFO_DATA, b"")) if kind == "vxlan" else {}
    local = data.get(IFLA_VXLAN_LOCAL, b"")
    return Link(
        index=index,
        name=_string(found.get(IFLA_IFNAME, b"")),
        alias=_string(found.get(IFLA_IFALIAS, b"")),
        kind=kind,
        master=_number(found.get(IFLA_MASTER, b"")),
        mtu=_number(found.get(IFLA_MTU, b"")),
        mac=found.get(IFLA_ADDRESS, b"").hex(":"),
        up=bool(flags & IFF_UP),
        local=socket.inet_ntoa(local) if len(local) == 4 else "",
        learning=any(data.get(IFLA_VXLAN_LEARNING, b"")),
        group=_number(found.get(IFLA_GROUP, b"")),
    )


def list_addresses(netlink: NetlinkSocket) -> list[tuple[int, str]]:
    """All IPv4 addresses as (interface index, CIDR)."""
    return [(one.index, one.cidr) for one in list_all_addresses(netlink, socket.AF_INET)]


def list_routed_addresses(netlink: NetlinkSocket) -> list[tuple[int, str]]:
    """Like `list_addresses`, without those whose interface lacks the route to their subnet."""
    routes = {(route.index, route.destination) for route in list_routes(netlink) if route.in_main_table}
    return [
        (index, cidr)
        for index, cidr in list_addresses(netlink)
        if (index, ipaddress.IPv4Interface(cidr).network) in routes
    ]


def list_all_addresses(netlink: NetlinkSocket, wanted: int = socket.AF_UNSPEC) -> list[Address]:
    """The addresses of all interfaces: those of one family, or of IPv4 and IPv6."""
    found = []
    for body in netlink.dump(RTM_GETADDR, _IFADDR.pack(wanted, 0, 0, 0, 0)):
        family, length, flags, scope, index = _IFADDR.unpack_from(body)
        values = attributes(body[_IFADDR.size :])
        local = values.get(IFA_LOCAL) or values.get(IFA_ADDRESS)
        if family in (socket.AF_INET, socket.AF_INET6) and local:
            unusable = IFA_F_DADFAILED | IFA_F_DEPRECATED | IFA_F_TENTATIVE
            unusable |= IFA_F_TEMPORARY if family == socket.AF_INET6 else 0
            cidr = f"{ipaddress.ip_address(local)}/{length}"
            found.append(Address(index, cidr, not flags & IFA_F_PERMANENT, not scope and not flags & unusable))
    return found


def list_routes(netlink: NetlinkSocket) -> list[KernelRoute]:
    """The IPv4 routes of all tables. Those to one destination are in the order of their metrics."""
    found = []
    for body in netlink.dump(RTM_GETROUTE, _ROUTE.pack(socket.AF_INET, 0, 0, 0, 0, 0, 0, 0, 0)):
        family, length, _, tos, table, protocol, scope, kind, flags = _ROUTE.unpack_from(body)
        values = attributes(body[_ROUTE.size :])
        head = _ROUTE.pack(family, length, 0, tos, 0, RTPROT_STATIC, scope, kind, flags & RTNH_F_ONLINK)
        found.append(
            KernelRoute(
                destination=ipaddress.IPv4Network((values.get(RTA_DST, 0), length)),
                index=_number(values.get(RTA_OIF, b"")),
                source=socket.inet_ntoa(values[RTA_PREFSRC]) if RTA_PREFSRC in values else "",
                has_gateway=RTA_GATEWAY in values,
                is_unicast=kind == RTN_UNICAST,
                table=_number(values.get(RTA_TABLE, b"")) or table,
                protocol=protocol,
                content=head + b"".join(attribute(key, values[key]) for key in _ROUTE_CONTENT if key in values),
            )
        )
    return found


def list_mark_rules(netlink: NetlinkSocket) -> list[MarkRule]:
    """The IPv4 routing rules that look at marks."""
    found = []
    for body in netlink.dump(RTM_GETRULE, _ROUTE.pack(socket.AF_INET, 0, 0, 0, 0, 0, 0, 0, 0)):
        values = attributes(body[_ROUTE.size :])
        mark, mask, table, priority = (
            _number(values.get(key, b"")) for key in (FRA_FWMARK, FRA_FWMASK, FRA_TABLE, FRA_PRIORITY)
        )
        if mask:
            found.append(MarkRule(mark, mask, table, priority, _string(values.get(FRA_IIFNAME, b""))))
    return found


def default_route_link(netlink: NetlinkSocket) -> int:
    """The index of the default route's interface; 0 if there is no default route."""
    routes = (route for route in list_routes(netlink) if route.in_main_table and route.is_unicast)
    return next((route.index for route in routes if not route.destination.prefixlen), 0)


def list_neighbours(netlink: NetlinkSocket, family: int) -> list[Neighbour]:
    """Neighbour entries (AF_INET) or forwarding entries (AF_BRIDGE) of all interfaces."""
    found = []
    head = _IFINFO.pack(family, 0, 0, 0, 0) if family == socket.AF_BRIDGE else _NEIGHBOUR.pack(family, 0, 0, 0, 0)
    for body in netlink.dump(RTM_GETNEIGH, head):
        _, index, state, flags, _ = _NEIGHBOUR.unpack_from(body)
        values = attributes(body[_NEIGHBOUR.size :])
        address = values.get(NDA_DST, b"")
        mac = values.get(NDA_LLADDR, b"").hex(":")
        found.append(Neighbour(index, mac, socket.inet_ntoa(address) if len(address) == 4 else "", flags, state))
    return found


def _string(data: bytes) -> str:
    return data.rstrip(b"\0").decode(errors="replace")


def _number(data: bytes) -> int:
    return int.from_bytes(data[:4], "little")
