"""Our table: decides who reaches the cluster ports, and marks the packets that other firewalls must let pass. Pure.

Members are known by their advertised addresses. A host with several addresses may choose another one as the source of a
connection, so the table replaces it with the advertised one, as tunnels do. Behind 1:1 NAT, it uses the address that
the provider translates.

Nodes behind NAT have no fixed address. They call agents through the mesh, and managers at a port that is then open to all.

The mark lasts from before the other filters until after them. It takes only the highest byte of the packet's mark.
"""

import ipaddress
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from swarm.basics import names
from swarm.basics.names import MARK_MASK, MARK_PREFIX
from swarm.host.firewalls import FORWARD, INPUT, IS_MARKED

from agent.network.firewall.addresses import Addresses
from agent.network.ipv6.listeners import ANY, PortListener
from agent.network.kernel.ruleset import Chain, ElementSet, NftTable
from agent.network.layout import BRIDGE_PREFIX, FIREWALL_TABLE, MESH_LINK, VRRP

MANAGER_PORTS = (names.ENROLMENT_PORT, names.CLUSTER_PORT)
CLUSTER_PORTS = (*MANAGER_PORTS, names.AGENT_PORT)
EMPTY = NftTable("inet", FIREWALL_TABLE)

_UNMARK = f"meta mark set meta mark & {~MARK_MASK & 0xFFFFFFFF:#010x}"
_PASS = f"{_UNMARK} | {MARK_PREFIX:#x} accept"
_BEFORE, _AFTER = -190, 900  # priorities: after connection tracking, and before `host.forwarding` sets its own mark


@dataclass(frozen=True)
class Access:
    """Who may reach this node."""

    address: str  # its own, as advertised
    members: Addresses  # of the other nodes
    allowed: tuple[str, ...] = ()  # subnets that may reach the managers' ports
    tunnel_port: int = names.VXLAN_PORT
    is_manager: bool = False
    former: Addresses = field(default_factory=Addresses)  # removed nodes may still ask whether they are members
    public: tuple[int, ...] = ()  # TCP ports that everybody may reach
    data_paths: Addresses = field(default_factory=Addresses)  # of the other nodes
    tunnel_link: str = ""  # the interface with its own data path address, if it has one
    mesh: bool = False
    plain: bool = True  # some network is not encrypted
    has_users: bool = False  # they log in from any address
    behind_nat: bool = False
    local_address: str = ""  # of its interface, if 1:1 NAT translates that to `address`
    relayed: tuple[PortListener, ...] = ()  # published ports on IPv6; they end at a process, unlike those on IPv4
    monitoring: tuple[int, ...] = ()  # the monitoring port while it is open; it admits the same callers as 2377
    vrrp: bool = False  # members elect the holder of floating addresses

    @property
    def has_ipv6(self) -> bool:
        """Whether other nodes or machines call this one over IPv6."""
        others = self.members.ip6 or self.data_paths.ip6
        return bool(others) or self.has_users or any(":" in each for each in (self.address, *self.allowed))

    @property
    def has_peers_behind_nat(self) -> bool:
        """Whether any peers are behind NAT. They are in no set of the table, so `source_nat` leaves calls to them alone."""
        return bool(self.members.mesh or self.former.mesh)

    @property
    def open_ports(self) -> list[tuple[str, int]]:
        """The ports that everybody may reach, with their protocols. WireGuard does not answer strangers."""
        return [
            *(("tcp", port) for port in self.public),
            *(("udp", port) for port in names.WIREGUARD_PORTS if self.mesh),
        ]

    @property
    def ports(self) -> list[tuple[str, int]]:
        """The cluster ports with their protocols."""
        return [*(("tcp", port) for port in CLUSTER_PORTS), ("udp", self.tunnel_port)]


def firewall_table(access: Access) -> NftTable:
    """The whole table."""
    members = access.members.changed(added=[access.address])
    family = "ip6" if ":" in access.address else "ip"
    calls = f'oifname != "lo" {family} daddr @members_{family} tcp dport {_listed(CLUSTER_PORTS)}'
    source = access.local_address or access.address
    sources = (f"{calls} {own} snat {family} to {source}" for own in ("fib saddr type local", _bridge("iif")))
    return NftTable(
        EMPTY.family,
        EMPTY.name,
        sets={
            "members_ip": ElementSet("set", "ipv4_addr", members.ip),
            "members_ip6": ElementSet("set", "ipv6_addr", members.ip6),
            "data_paths_ip": ElementSet("set", "ipv4_addr", access.data_paths.ip),
            "former_ip": ElementSet("set", "ipv4_addr", access.former.ip),
            "former_ip6": ElementSet("set", "ipv6_addr", access.former.ip6),
        },
        chains={
            "callers": Chain(tuple(_callers(access))),
            INPUT: _filter(
                INPUT,
                _BEFORE,
                *([f'iifname "{MESH_LINK}" {_PASS}'] if access.mesh else []),
                *(f"{protocol} dport {port} goto callers" for protocol, port in access.ports),
                *(f"tcp dport {port} goto callers" for port in access.monitoring),
                *([f"meta l4proto {VRRP} {family} daddr {access.address} goto callers"] if access.vrrp else []),
                *(f"{protocol} dport {port} {_PASS}" for protocol, port in access.open_ports),
                *_relayed(access),
            ),
            FORWARD: _filter(
                FORWARD,
                _BEFORE,
                f"{_bridge('iif')} {_PASS}",
                f"{_bridge('oif')} ct state established,related {_PASS}",
                f"{_bridge('oif')} ct status dnat {_PASS}",
            ),
            **{f"after_{hook}": _filter(hook, _AFTER, f"{IS_MARKED} {_UNMARK}") for hook in (INPUT, FORWARD)},
            "source_nat": Chain(
                () if access.behind_nat else tuple(sources), "type nat hook postrouting priority 90; policy accept;"
            ),
        },
    )


def _callers(access: Access) -> Iterator[str]:
    for caller in (
        "ct state established",
        "ip saddr @members_ip",
        "ip6 saddr @members_ip6",
        "ip saddr @data_paths_ip",
        'iifname "lo"',
    ):
        yield f"{caller} {_PASS}"
    yield f"{_bridge('iif')} meta l4proto tcp {_PASS}"  # on other nodes, our containers have this host's address
    if access.is_manager and access.has_users:
        yield f"tcp dport {_listed(MANAGER_PORTS)} {_PASS}"
    if access.is_manager and access.has_peers_behind_nat:
        yield f"tcp dport {names.CLUSTER_PORT} {_PASS}"
    allowed: dict[str, list[Any]] = {"ip": [], "ip6": []}
    for subnet in access.allowed:
        allowed["ip6" if ":" in subnet else "ip"].append(ipaddress.ip_network(subnet))
    for family, subnets in allowed.items():
        yield f"{family} saddr @former_{family} tcp dport {names.CLUSTER_PORT} {_PASS}"
        if merged := tuple(ipaddress.collapse_addresses(subnets)):  # a set refuses overlaps
            yield f"{family} saddr {_listed(merged)} tcp dport {_listed(MANAGER_PORTS + access.monitoring)} {_PASS}"
    yield "drop"


def _relayed(access: Access) -> Iterator[str]:
    numbers: dict[tuple[str, str], list[int]] = {}
    for one in access.relayed:
        numbers.setdefault((one.address, one.protocol), []).append(one.number)
    for (address, protocol), ports in numbers.items():
        called = "meta nfproto ipv6" if address == ANY else f"ip6 daddr {address}"
        yield f"{called} {protocol} dport {_listed(tuple(ports))} {_PASS}"


def _bridge(side: str) -> str:
    """The kind excludes interfaces such as `swp1`, the port of a switch."""
    return f'{side}name "{BRIDGE_PREFIX}*" meta {side}kind "bridge"'


def _filter(hook: str, priority: int, *rules: str) -> Chain:
    return Chain(rules, f"type filter hook {hook} priority {priority}; policy accept;")


def _listed(values: tuple[object, ...]) -> str:
    return "{ " + ", ".join(map(str, values)) + " }"
