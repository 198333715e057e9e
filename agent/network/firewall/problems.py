"""Says what the host's firewalls block of the swarm's traffic, and how to open them. Pure.

It reports only what is certain. `doctor` finds the rest with real packets.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from swarm.basics import names
from swarm.host.firewalls import FORWARD, INPUT, PREROUTING, BaseChain, Packet
from swarm.v1.types_pb2 import HostProblem

from agent.network.firewall import openings
from agent.network.firewall.table import Access
from agent.network.layout import BRIDGE_PREFIX, MESH_LINK

FIREWALL = "firewall"  # the kind of problem
MAX_SOURCES = 10  # members whose packets are followed


def blocked(chains: Sequence[BaseChain], access: Access, uplinks: Sequence[str], *, managed: bool) -> list[HostProblem]:
    """Reports, as at most one problem, the paths that the host's own firewalls block.

    `managed`: the swarm's setting is on, so our table marks the packets."""
    closed: dict[str, None] = {}
    commands: dict[str, None] = {}
    firewalls: dict[str, None] = {}
    for what, packets in _paths(access, uplinks):
        for chain in chains:
            if any(chain.refusal(replace(packet, marked=managed), certain=True) is not None for packet in packets):
                closed[what] = firewalls[chain.firewall] = commands[_command(chain, packets[0])] = None
    if not closed:
        return []
    by_hand = f"run on that host: {'; '.join(commands)}"
    return [
        HostProblem(
            kind=FIREWALL,
            problem=f"has a firewall ({', '.join(firewalls)}) that blocks {', '.join(closed)}",
            advice=by_hand if managed else f"`swarmctl swarm update --firewall` opens it to the swarm. Or {by_hand}",
        )
    ]


def dropped_early(chains: Sequence[BaseChain], port: int, uplinks: Sequence[str]) -> list[HostProblem]:
    """Reports each prerouting chain that drops this TCP port. swarmd adds no rules to these chains."""
    packets = [Packet(PREROUTING, uplink, port=port) for uplink in uplinks]
    first, last = names.CHOSEN_PORTS
    ports = (first, last) if first <= port <= last else (port,)  # the next service gets another one
    return [
        HostProblem(
            kind=PREROUTING,
            problem=f"has a firewall (the chain `{chain.identity}`) that blocks port {port}/tcp",
            advice=f"allow the published ports in that firewall's saved rules. For now, run on that host: "
            f"{_command(chain, packets[0], ports)}",
        )
        for chain in chains
        if any(chain.refusal(packet, certain=True) is not None for packet in packets)
    ]


def failed(error: Exception) -> list[HostProblem]:
    """The problem of a host whose rules cannot be written."""
    advice = "swarmd keeps trying; `swarmctl swarm update --no-firewall` leaves the firewalls to you"
    return [HostProblem(kind=FIREWALL, problem=f"cannot set up its firewall: {error}", advice=advice)]


def _paths(access: Access, uplinks: Sequence[str]) -> Iterator[tuple[str, list[Packet]]]:
    yield "published ports", openings.published(uplinks)
    yield "connections from containers to the outside", openings.outgoing(uplinks)
    for port in access.public:
        yield f"the proxy's port {port}/tcp", [Packet(INPUT, uplink, port=port) for uplink in uplinks]
    for port in access.monitoring:
        yield f"the monitoring port {port}/tcp", [openings.from_container(port)]
    if access.mesh and (access.behind_nat or access.has_peers_behind_nat):
        yield (
            f"calls through the mesh to port {names.AGENT_PORT}/tcp",
            [Packet(INPUT, MESH_LINK, port=names.AGENT_PORT)],
        )
    if access.behind_nat:  # it begins all its connections
        return
    if access.vrrp and access.public:  # the other proxy nodes are not known here, so the source stays unknown
        yield "VRRP for the floating address", [Packet(INPUT, uplinks[0], protocol="vrrp", ipv6=":" in access.address)]
    # An operator may keep the enrolment port closed between two joins.
    calls = [
        ("tcp", port)
        for port in (names.CLUSTER_PORT, names.AGENT_PORT)
        if access.is_manager or port == names.AGENT_PORT
    ]
    tunnels = [access.tunnel_port] if access.plain else []
    tunnels += names.WIREGUARD_PORTS if access.mesh else ()
    for protocol, port in (*calls, *(("udp", each) for each in tunnels)):
        link, sources = uplinks[0], access.members.some(MAX_SOURCES)
        if protocol == "udp":
            link, sources = access.tunnel_link or link, access.data_paths.some(MAX_SOURCES) or sources
        packets = [Packet(INPUT, link, protocol=protocol, port=port, source=each, ipv6=":" in each) for each in sources]
        if access.has_peers_behind_nat and port in (names.CLUSTER_PORT, *names.WIREGUARD_PORTS):
            packets.append(Packet(INPUT, uplinks[0], protocol=protocol, port=port))
        yield f"port {port}/{protocol}", packets


def _command(chain: BaseChain, packet: Packet, ports: Sequence[int] = ()) -> str:
    """The command that lets such packets pass the chain. `ports` may have the ends of a range instead of their port."""
    name, protocol, bridges = chain.firewall, packet.protocol, f"{BRIDGE_PREFIX}+"
    port = (":" if chain.of_iptables else "-").join(map(str, ports)) or packet.port
    forward, side = packet.hook == FORWARD, "out" if packet.translated else "in"
    if name == "ufw":
        rule = f"{port}/{protocol}" if port else f"proto {protocol} from NODES_SUBNET"
        return f"ufw route allow {side} on {bridges}" if forward else f"ufw allow {rule}"
    if name == "firewalld":
        rule = f"--add-port={port}/{protocol}" if port else f"--add-protocol={protocol}"
        option = f"--zone=trusted --add-interface={bridges}" if forward else rule
        return f"firewall-cmd {option} && firewall-cmd --permanent {option}"
    if chain.of_iptables:
        rule = f"-p {protocol} --dport {port}" if port else f"-p {protocol}"
        match = f"-{side[0]} {bridges}" if forward else rule
        table = "" if chain.table == "filter" else f" -t {chain.table}"
        return f"{chain.iptables}{table} -I {'DOCKER-USER' if name == 'Docker' else chain.name} {match} -j ACCEPT"
    rule = f"{protocol} dport {port}" if port else f"meta l4proto {protocol}"
    match = f"""{side[0]}ifname '"{BRIDGE_PREFIX}*"'""" if forward else rule
    return f"nft insert rule {chain.identity} {match} accept"
