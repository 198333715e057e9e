"""The host's nftables table of bridge networks, and the names in them.

Pure. Containers reach the outside with the host's address, unless their network is internal. Others reach them only
through published ports; containers of the same network reach each other directly. `host.rules` says the same for
overlays, in a table of its own. A network's `BridgeOptions` restrict this further.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from swarm.basics import names

from agent.network.host.published import PublishedPort, joined
from agent.network.host.rules import bridge_sets, openings, replaced_sources
from agent.network.ipv6.listeners import ipv4_side
from agent.network.kernel.ruleset import Chain, ElementSet, NftTable
from agent.network.layout import STANDALONE_TABLE
from agent.network.wiring import BridgeNetwork, OpenPort, Wiring

_POSTROUTING = "type nat hook postrouting priority 100; policy accept;"


def standalone_ports(wirings: Iterable[Wiring]) -> tuple[PublishedPort, ...]:
    """The published ports of these standalone containers."""
    return joined(
        (port.number, _published(port, wiring.host_port_address))
        for wiring in wirings
        for port in wiring.ports
        if wiring.host_port_address
    )


def _published(port: OpenPort, backend: str) -> PublishedPort:
    address6 = port.address if ":" in port.address else ""
    return PublishedPort(port.protocol, port.number, port.target, (backend,), ipv4_side(port.address), address6)


def bridge_table(networks: Iterable[BridgeNetwork], wirings: Iterable[Wiring]) -> NftTable:
    """The whole table. `wirings`: the standalone containers."""
    bridges = sorted(networks, key=lambda network: network.bridge)
    targets: dict[PublishedPort, tuple[str, ...]] = {
        port: (f"meta l4proto {port.protocol} dnat to {port.backends[0]}{port.translation}",)
        for port in standalone_ports(wirings)
    }
    opened = openings(targets)
    return NftTable(
        "ip",
        STANDALONE_TABLE,
        sets={
            "ports": opened.ports,
            **_sets(bridges),
        },
        chains={
            **opened.chains,
            "from_containers": Chain(
                (
                    # route_localnet is on for replies to 127.0.0.1. It must not let containers reach the host's loopback.
                    "iifname @bridges ip daddr 127.0.0.0/8 drop",
                    f"iifname @bridges udp dport {names.VXLAN_PORT} drop",  # a container could pose as this node
                ),
                "type filter hook prerouting priority -300; policy accept;",
            ),
            "forwarding": _forwarding("icmp"),
            "source_nat": _source_nat(bridges),
            **_host_isolation(bridges, 4),
        },
    )


def bridge_table6(networks: Iterable[BridgeNetwork]) -> NftTable | None:
    """The IPv6 table of the bridge networks, which has no published ports. None if no network has IPv6."""
    bridges = sorted((one for one in networks if one.subnet6), key=lambda network: network.bridge)
    outside = tuple(_masquerade(one, f"ip6 saddr {one.subnet6}") for one in bridges if one.masquerades)
    chains = {
        "forwarding": _forwarding("icmpv6"),
        "source_nat": Chain(outside, _POSTROUTING),
        **_host_isolation(bridges, 6),
    }
    return NftTable("ip6", STANDALONE_TABLE, sets=_sets(bridges), chains=chains) if bridges else None


def icc_table(networks: Iterable[BridgeNetwork], wirings: Iterable[Wiring]) -> NftTable | None:
    """Drops all frames between the containers of networks with `enable_icc=false`. None if these have no containers.

    The IP tables do not see such frames. The rules name ports, because many kernels cannot match a port's bridge."""
    separated = {network.network_id for network in networks if not network.options.icc}
    ports = {f'"{one.port}"': "" for wiring in wirings for one in wiring.interfaces if one.network_id in separated}
    if not ports:
        return None
    chain = Chain(("iifname @ports drop", "oifname @ports drop"), "type filter hook forward priority 0; policy accept;")
    return NftTable("bridge", STANDALONE_TABLE, {"ports": ElementSet("set", "ifname", ports)}, {"forwarding": chain})


def _sets(networks: Sequence[BridgeNetwork]) -> dict[str, ElementSet]:
    """The sets of the bridges' table. With `enable_icc=false`, the host must not route between the containers either."""
    passable = [network for network in networks if network.options.icc]
    return {**bridge_sets(networks), "passages": bridge_sets(passable)["passages"]}


def _host_isolation(networks: Iterable[BridgeNetwork], version: int) -> dict[str, Chain]:
    """The chain that drops packets from isolated networks to the host.

    Names still resolve, because the resolver's sockets are inside the containers."""
    rules = tuple(f'iifname "{one.bridge}" drop' for one in networks if version in one.options.isolated)
    return {"local_input": Chain(rules, "type filter hook input priority 0; policy accept;")} if rules else {}


def _forwarding(icmp: str) -> Chain:
    return Chain(
        (
            "iifname . oifname @passages accept",
            "iifname @closed_bridges drop",
            "ct state established,related accept",
            "oifname @bridges ct status dnat accept",
            f"oifname @bridges reject with {icmp} admin-prohibited",
        ),
        "type filter hook forward priority 0; policy accept;",
    )


def _source_nat(networks: Iterable[BridgeNetwork]) -> Chain:
    rules = replaced_sources(network.subnet for network in networks)
    rules += [_masquerade(network, f"ip saddr {network.subnet}") for network in networks if network.masquerades]
    return Chain(tuple(rules), _POSTROUTING)


def _masquerade(network: BridgeNetwork, source: str) -> str:
    """The rule that masquerades a network's outgoing packets.

    It matches only packets from the bridge: a neighbour of the host may send with an address of the same subnet."""
    return f'iifname "{network.bridge}" oifname != "{network.bridge}" {source} masquerade'


def bridge_records(networks: Iterable[BridgeNetwork], wirings: Iterable[Wiring]) -> dict[str, dict[str, Any]]:
    """The DNS records of the bridge networks whose containers know each other's names, in the format of `dns.records`."""
    found: dict[str, dict[str, Any]] = {
        network.network_id: {"name": network.name, "subnet": network.subnet, "names": {}, "reverse": {}}
        for network in networks
        if network.named
    }
    for wiring in wirings:
        for interface in wiring.interfaces:
            record = found.get(interface.network_id)
            if record is None or not interface.names:
                continue
            record["reverse"][interface.address] = interface.names[0]
            for name in dict.fromkeys(name.lower() for name in interface.names):
                record["names"].setdefault(name, []).append(interface.address)
                if interface.cidr6:
                    record["names"][name].append(interface.cidr6.partition("/")[0])
    return found
