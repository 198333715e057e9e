"""Decides where foreign chains need the rule that accepts our mark, and writes the commands for that. Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from swarm.basics.names import AGENT_METRICS_PORT, AGENT_PORT, MARK_MASK, MARK_PREFIX
from swarm.host.firewalls import FORWARD, INPUT, IS_MARKED, BaseChain, Packet, Rule

from agent.network.firewall.table import Access
from agent.network.ipv6.listeners import PortListener
from agent.network.layout import MESH_LINK, bridge_name

_NEW_BRIDGE = bridge_name(0xFFFFFF)  # a rule for each of today's bridges is not enough


def outgoing(uplinks: Iterable[str]) -> list[Packet]:
    """Packets from a container to the outside. `uplinks`: the interfaces that lead there."""
    return [Packet(FORWARD, _NEW_BRIDGE, uplink) for uplink in uplinks]


def published(uplinks: Iterable[str]) -> list[Packet]:
    """Packets from the outside to a published port."""
    return [Packet(FORWARD, uplink, _NEW_BRIDGE, translated=True) for uplink in uplinks]


def from_container(port: int) -> Packet:
    """A packet from a container to a port of its own host."""
    return Packet(INPUT, _NEW_BRIDGE, port=port)


def needed(access: Access, uplinks: Sequence[str]) -> list[Packet]:
    """Samples of all packets that must pass. The first of `uplinks` leads to the other nodes."""
    calls = [Packet(INPUT, uplinks[0], protocol=protocol, port=port) for protocol, port in access.ports]
    for port in access.monitoring:
        calls += [Packet(INPUT, uplinks[0], port=port), from_container(port)]
    if access.tunnel_link:
        calls.append(Packet(INPUT, access.tunnel_link, protocol="udp", port=access.tunnel_port))
    if access.vrrp:
        calls.append(Packet(INPUT, uplinks[0], protocol="vrrp"))
    if access.mesh:
        calls += [Packet(INPUT, MESH_LINK, port=port) for port in (AGENT_PORT, AGENT_METRICS_PORT)]
    links = filter(None, (*uplinks, access.tunnel_link))
    visits = [
        Packet(INPUT, link, protocol=protocol, port=port) for link in links for protocol, port in access.open_ports
    ]
    on_ipv6 = [replace(packet, ipv6=True) for packet in (*calls, *visits) if access.has_ipv6]
    listeners = (*(PortListener("tcp", port) for port in access.public), *access.relayed)
    on_ipv6 += [
        Packet(INPUT, uplink, protocol=one.protocol, port=one.number, ipv6=True)
        for uplink in uplinks
        for one in listeners
    ]
    return [*calls, *visits, *on_ipv6, *outgoing(uplinks), *published(uplinks)]


def opening(chain: BaseChain, packets: Iterable[Packet]) -> list[list[str]]:
    """The commands that add our rule or move it to its place. The old rule goes last, so that no packet is lost."""
    position, ours = chain.opening_position(packets), _ours(chain)
    if position is None:
        return []
    kept = [rule for rule in ours if rule.position == position]
    return [*([] if kept else [_insertion(chain, position)]), *map(chain.deletion, set(ours) - set(kept))]


def closing(chain: BaseChain) -> list[list[str]]:
    """The commands that remove our rule."""
    return list(map(chain.deletion, _ours(chain)))


def _ours(chain: BaseChain) -> list[Rule]:
    return [rule for rule in chain.rules if rule.is_ours]


def _insertion(chain: BaseChain, position: int) -> list[str]:
    return chain.insertion(position, nft=IS_MARKED, iptables=f"-m mark --mark {MARK_PREFIX:#x}/{MARK_MASK:#x}")
