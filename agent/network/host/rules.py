"""The host's nftables table: published ports, access to the outside, and isolation of the overlays.

Pure: turns a view into an `NftTable`.

Published ports: the host forwards a packet to a healthy task and keeps the client's source address. The reply returns
through this host, because the task remembers which bridge the packet came from (`container.rules`). The host replaces the
source address only if the reply could not return: for 127.0.0.0/8 and for addresses inside overlays, which can mean
something else on other hosts. A port without a healthy task refuses connections.

Isolation: overlays cannot reach each other, and the outside reaches them only through published ports. We do not change
other tables of the host, so a firewall that drops forwarded packets must allow our bridges.

Tunnels: the host accepts plain tunnel packets only from the addresses of other swarm nodes. `mesh` has the others.
Containers' packets leave with their host's address, so containers may not send tunnel packets at all.

Connections: one address may have only a limited number of connections to each of the swarm's own ports. gRPC cannot
limit this, because it sees no caller before its first call. Packets above the limit are dropped, not refused. So if many
hosts behind one address join at once, TCP repeats their attempts until others have finished.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from swarm.basics import names
from swarm.specs.networking.ports import PortKey, port_keys
from swarm.v1 import types_pb2 as types

from agent.network.host import replies
from agent.network.host.published import PublishedPort, joined
from agent.network.ipv6.listeners import CLIENT_ADDRESS, OUTSIDE_SOURCE, ipv4_side
from agent.network.kernel.ruleset import MISSED, Chain, ElementSet, NftTable, balanced
from agent.network.layout import BRIDGE_PREFIX, BUILD_BRIDGE_PREFIX, STANDALONE_BRIDGE_PREFIX, TABLE, rotation
from agent.network.overlay_plan import Overlay
from agent.network.view import NetworkView
from agent.network.wiring import BridgeNetwork, Wiring

# Rules look it up with `ip protocol`. For `meta l4proto`, nftables 1.0.6 swaps the bytes of one byte, which new kernels refuse.
_PORT = "inet_proto . inet_service . ipv4_addr"
# Open connections that one address may have to a port of this host. The enrolment port has 1,000 for all addresses
# (`swarm.rpc.servers`); the others have no such limit.
CONNECTIONS = {names.ENROLMENT_PORT: 100, names.CLUSTER_PORT: 1_000, names.AGENT_PORT: 1_000}
# Open connections of all this host's containers to these ports of other nodes. They leave with the host's address, so
# they must leave enough for its agent.
CONNECTIONS_OF_CONTAINERS = 500


@dataclass(frozen=True)
class Openings:
    """The parts of a table that lead from ports of the host to containers."""

    ports: ElementSet
    refused: ElementSet
    chains: Mapping[str, Chain]


def protocol_name(protocol: int) -> str:
    """The name of a PortProtocol in nftables."""
    return "udp" if protocol == int(types.PORT_PROTOCOL_UDP) else "tcp"


def published_ports(view: NetworkView, wirings: Mapping[str, Wiring]) -> tuple[PublishedPort, ...]:
    """All published ports of this host. `wirings`: the containers on this host, by task id."""
    found: dict[PortKey, PublishedPort] = {}
    for overlay in view.overlays:
        if not overlay.network.spec.ingress:
            continue
        backends = overlay.serving()
        for service in overlay.services:
            for port in service.ports:
                if port.published_port and port.mode != types.PUBLISH_MODE_HOST:
                    found |= _by_key(port, backends.get(service.service_id, ()))
    serving = {endpoint.task_id: endpoint.serving for overlay in view.overlays for endpoint in overlay.endpoints}
    unserved: dict[PortKey, PublishedPort] = {}
    for host_port in view.host_ports:
        wiring = wirings.get(host_port.task_id)
        if wiring is not None and serving.get(host_port.task_id, True) and wiring.host_port_address:
            found |= _by_key(host_port.port, [wiring.host_port_address])
        else:
            unserved |= _by_key(host_port.port, ())
    return joined((number, port) for (_, number), port in (unserved | found).items())


def _by_key(port: types.PortConfig, backends: Iterable[str]) -> dict[PortKey, PublishedPort]:
    addresses = ipv4_side(port.host_ip), port.host_ip if ":" in port.host_ip else ""
    protocol, ordered = protocol_name(port.protocol), tuple(sorted(backends))
    published = PublishedPort(protocol, port.published_port, port.target_port, ordered, *addresses, port.further_ports)
    return dict.fromkeys(port_keys([port]), published)


def publishers(view: NetworkView) -> dict[PortKey, str]:
    """Maps the published ports of this host to their publishers, as in `service "web"`."""
    found = {key: f"task {one.task_id}" for one in view.host_ports for key in port_keys([one.port])}
    for overlay in view.overlays:
        if not overlay.network.spec.ingress:
            continue
        for service in overlay.services:
            ports = (port for port in service.ports if port.published_port and port.mode != types.PUBLISH_MODE_HOST)
            found |= dict.fromkeys(port_keys(ports), f'service "{service.name}"')
    return found


def openings(targets: Mapping[PublishedPort, tuple[str, ...]]) -> Openings:
    """The firewall's rules that open the published ports.

    `targets`: the rules that each port leads to; none if the port has no backend."""
    chains = {port.chain: Chain(rules) for port, rules in targets.items() if rules}
    chains["published"] = Chain(("ip protocol . th dport . ip daddr vmap @ports",))
    # Other hosts can forge packets to 127.0.0.1. The kernel drops them, but not if we change their destination before.
    for hook, condition in (("prerouting", "ip daddr != 127.0.0.0/8 "), ("output", "")):
        chains[f"{hook}_nat"] = Chain(
            (f"{condition}fib daddr type local jump published",), f"type nat hook {hook} priority -100; policy accept;"
        )
    leading = {port.key: f"goto {port.chain}" for port, rules in targets.items() if rules}
    return Openings(
        ElementSet("map", f"{_PORT} : verdict; flags interval", leading),
        ElementSet("set", f"{_PORT}; flags interval", {port.key: "" for port, rules in targets.items() if not rules}),
        chains,
    )


def host_table(
    ports: Iterable[PublishedPort], overlays: Iterable[Overlay], tunnel_ends: Mapping[str, str], node_id: str
) -> NftTable:
    """The whole table of a host. `tunnel_ends`: see `Tunnels.addresses`."""
    ordered = sorted(overlays, key=lambda overlay: overlay.vni)
    targets: dict[PublishedPort, tuple[str, ...]] = {}
    for port in ports:
        if port.backends:
            dnat = balanced(port.backends, rotation(f"{node_id} {port.key}"))
            # Every host has the addresses of our gateways. A subnet must not open the port there.
            condition = "ip daddr != @gateways " if port.address else ""
            targets[port] = f"{condition}meta l4proto {port.protocol} {dnat}{port.translation}", f"{condition}{MISSED}"
        else:
            targets[port] = ()
    opened = openings(targets)
    tunnel_port = ordered[0].port if ordered else names.VXLAN_PORT
    chains = {**opened.chains, **_filters(tunnel_port), "source_nat": _postrouting(ordered)}
    chains |= replies.chains({overlay.subnet for overlay in ordered if overlay.gateway})
    if subnet := next((overlay.subnet for overlay in ordered if overlay.encrypted and overlay.ingress), ""):
        # Another program's route can win over ours (`unreachable`). Even then, no packet of this network may leave plain.
        rule = f'ip daddr {subnet} oifname != "{BRIDGE_PREFIX}*" oifname != "lo" drop'
        answer = f"{replies.IS_OUTSIDER} ct direction reply accept"
        chains["astray"] = Chain((answer, rule), "type filter hook postrouting priority 0; policy accept;")
    return NftTable(
        "ip",
        TABLE,
        sets={
            "ports": opened.ports,
            "refused": opened.refused,
            "gateways": ElementSet(
                "set", "ipv4_addr", {one.gateway.partition("/")[0]: "" for one in ordered if one.gateway}
            ),
            "tunnel_ends": ElementSet("set", "ipv4_addr", tunnel_ends),
            "callers": ElementSet("set", "ipv4_addr . inet_service; flags dynamic"),  # filled by the rules
            **bridge_sets(ordered),
            "ingress_bridges": _bridges([overlay for overlay in ordered if overlay.ingress]),
        },
        chains=chains,
    )


def bridge_sets(networks: Sequence[Overlay | BridgeNetwork]) -> dict[str, ElementSet]:
    """The sets with which a table isolates these networks."""
    return {
        "bridges": _bridges(networks),
        "closed_bridges": _bridges([network for network in networks if network.internal]),
        "passages": ElementSet("set", "ifname . ifname", {f'"{one.bridge}" . "{one.bridge}"': "" for one in networks}),
    }


def _bridges(networks: Iterable[Overlay | BridgeNetwork]) -> ElementSet:
    return ElementSet("set", "ifname", {f'"{network.bridge}"': "" for network in networks})


def _filters(tunnel_port: int) -> dict[str, Chain]:
    # The tables of bridge networks and of builds close only the standard port.
    others = () if tunnel_port == names.VXLAN_PORT else (f'"{STANDALONE_BRIDGE_PREFIX}*"', f'"{BUILD_BRIDGE_PREFIX}*"')
    own_ports = ", ".join(map(str, CONNECTIONS))
    return {
        "from_containers": Chain(
            (
                # route_localnet is on for replies to 127.0.0.1. It must not let containers reach the host's loopback.
                "iifname @bridges ip daddr 127.0.0.0/8 drop",
                *(f"iifname {bridges} udp dport {tunnel_port} drop" for bridges in ("@bridges", *others)),
            ),
            "type filter hook prerouting priority -300; policy accept;",
        ),
        "local_input": Chain(
            (
                f"udp dport {tunnel_port} ip saddr != @tunnel_ends drop",
                "iifname @closed_bridges drop",
                *(
                    f"tcp dport {port} ct state new add @callers {{ ip saddr . tcp dport ct count over {limit} }} drop"
                    for port, limit in CONNECTIONS.items()
                ),
                "ct state new meta l4proto tcp ip protocol . th dport . ip daddr @refused reject with tcp reset",
                "ct state new meta l4proto udp ip protocol . th dport . ip daddr @refused reject",
            ),
            "type filter hook input priority 0; policy accept;",
        ),
        "forwarding": Chain(
            (
                "iifname . oifname @passages accept",  # frames within one bridge, if the host filters them
                "iifname @closed_bridges drop",
                "ct state established,related accept",
                f"iifname @bridges ip daddr @tunnel_ends tcp dport {{ {own_ports} }} "
                f"ct count over {CONNECTIONS_OF_CONTAINERS} drop",
                "oifname @bridges ct status dnat accept",
                "oifname @bridges reject with icmp admin-prohibited",
                "iifname @ingress_bridges reject with icmp admin-prohibited",
            ),
            "type filter hook forward priority 0; policy accept;",
        ),
    }


def replaced_sources(subnets: Iterable[str]) -> list[str]:
    """Rules for the clients of published ports that a reply could not reach: the relay, the host, and those in `subnets`."""
    published = "oifname @bridges ct status dnat"
    return [
        f"{published} ip saddr {OUTSIDE_SOURCE} snat to {CLIENT_ADDRESS}",
        f"{published} ip saddr {{ {', '.join(['127.0.0.0/8', *subnets])} }} masquerade",
    ]


def _postrouting(overlays: list[Overlay]) -> Chain:
    rules = replaced_sources(sorted({overlay.subnet for overlay in overlays}))
    outside = sorted({overlay.subnet for overlay in overlays if overlay.gateway and not overlay.ingress})
    if outside:
        rules.append(f"iifname @bridges oifname != @bridges ip saddr {{ {', '.join(outside)} }} masquerade")
    return Chain(tuple(rules), "type nat hook postrouting priority 100; policy accept;")
