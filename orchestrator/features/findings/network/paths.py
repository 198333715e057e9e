"""Reports blocked ports between nodes, for `status` and `doctor`.

A *path* leads from one node to a port of another. All blocked paths that one firewall explains share one finding. The
*mesh* is the WireGuard tunnels between all nodes.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.names import AGENT_PORT, ENROLMENT_PORT, VXLAN_PORT, WIREGUARD_PORTS, some_of
from swarm.network.addresses import split_address, with_default_port
from swarm.rules.task_causes import has_only_lost_tunnels
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.queries.addresses import find_lost_address_problem
from orchestrator.core.queries.tunnels import TUNNEL_SETTLE_TIME, has_ipv6_tunnel, has_wireguard_keys, tunnel_address
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import OpenKind, finding

MAX_NAMED = 5  # nodes in one sentence
TCP, TUNNEL, MTU, PUBLISHED, PROXY = "tcp", "tunnel", "mtu", "published", "proxy"
MESH, MESH_MTU = "mesh", "mesh-mtu"  # paths through the mesh; their port is 0
MTU_ADVICE = "give the interfaces of all hosts an MTU that the network between them can carry; if unsure, try 1280"
_FIREWALL = swarmctl("swarm update --firewall")
_OPEN_PORT_ADVICE = f"open {{}} between all hosts, also in the provider's firewall; `{_FIREWALL}` does it on the hosts"
_ADVICE = {
    TCP: _OPEN_PORT_ADVICE.format("TCP port {}"),
    TUNNEL: _OPEN_PORT_ADVICE.format("UDP port {}"),
    MTU: MTU_ADVICE,
    PUBLISHED: "the port works on that host itself, so let its firewall forward port {} to the containers; "
    f"`{_FIREWALL}` does it",
    PROXY: "its proxy listens there, so open TCP port {} to everybody, also in the provider's firewall; "
    f"`{_FIREWALL}` does it on the host",
}
MESH_PORTS = "UDP ports {} and {}".format(*WIREGUARD_PORTS)
_MESH_FINDINGS = {
    MESH: (
        "has no WireGuard handshake with {}",
        f"open {MESH_PORTS} between all hosts, also in the provider's firewall. Both are needed, because each key "
        "rotation changes to the other one. A host behind NAT must join with --behind-nat",
    ),
    MESH_MTU: (
        "exchanges small encrypted packets with {}, but large ones are lost",
        swarmctl("swarm update --path-mtu BYTES")
        + ", with the MTU of the network between the hosts; if unsure, try 1400",
    ),
}


class Path(NamedTuple):
    """A network path from one node to a port of another node. `sender` and `target` are node ids."""

    sender: str
    target: str
    port: int
    use: str = TCP

    def address(self, snapshot: Snapshot) -> str:
        node = snapshot.nodes[self.target]
        host = tunnel_address(node) if self.use in (TUNNEL, MTU) else node.description.address
        return with_default_port(host, self.port)


def reported_blocked_paths(snapshot: Snapshot, now: float) -> dict[Path, str]:
    """The blocked paths that agents report, with their errors.

    Omits nodes that are down, have just returned, or have lost their address. Includes only the swarm's own ports,
    because the advice is to open them."""

    def has_reliable_probes(node: types.Node) -> bool:
        if find_lost_address_problem(node):
            return False
        if has_only_lost_tunnels(node):  # the paths say which port is closed
            return True
        return node.status.state == types.NODE_STATE_READY and now - seconds_of(node.status.since) >= TUNNEL_SETTLE_TIME

    ingress = snapshot.networks.ingress()  # the probes of tunnels use it
    tunnel_port = (snapshot.cluster or types.Cluster()).spec.data_path_port or VXLAN_PORT
    found = {}
    for node in snapshot.nodes:
        for closed in node.description.closed_paths:
            target = snapshot.nodes.get(closed.node_id)
            use = MTU if closed.only_large else TUNNEL if closed.protocol == types.PORT_PROTOCOL_UDP else TCP
            if target is None or not (has_reliable_probes(node) and has_reliable_probes(target)):
                continue
            path = Path(node.id, target.id, closed.port, use)
            if use == TCP:
                is_swarm_path = closed.port in _swarm_tcp_ports(target)
            elif ingress is not None and ingress.encrypted:
                path = path._replace(port=0, use=MESH_MTU if closed.only_large else MESH)
                is_swarm_path = has_wireguard_keys(node) and has_wireguard_keys(target)
            else:
                is_swarm_path = closed.port == tunnel_port and not (has_ipv6_tunnel(node) or has_ipv6_tunnel(target))
            if is_swarm_path:
                found[path] = closed.error
    return found


def _swarm_tcp_ports(node: types.Node) -> set[int]:
    """The TCP ports on which the node's agent, and its manager if it has one, accept connections from other nodes."""
    of_manager = (ENROLMENT_PORT, split_address(node.manager.address)[1]) if node.manager.address else ()
    return {node.description.agent_port or AGENT_PORT, *of_manager}


def blocked_path_findings(snapshot: Snapshot, closed: dict[Path, str]) -> Iterator[Finding]:
    """Reports blocked paths between nodes. `closed` has the error of each path.

    Of a path's two nodes, the one with more blocked paths gets the finding, because its firewall is the likelier cause."""
    yield from _blocked_port_findings(snapshot, {path: error for path, error in closed.items() if path.use in _ADVICE})
    for use in _MESH_FINDINGS:
        yield from _blocked_mesh_findings(snapshot, use, [path for path in closed if path.use == use])


def finding_kinds_of_blocked_tunnels(snapshot: Snapshot) -> list[OpenKind]:
    """The kinds of the findings which say that a firewall blocks a node's tunnels."""
    port = (snapshot.cluster or types.Cluster()).spec.data_path_port or VXLAN_PORT
    return [OpenKind(each) for each in (f"closed-{MESH}", f"closed-{TUNNEL}-{port}", f"blocked-{TUNNEL}-{port}")]


def _blocked_mesh_findings(snapshot: Snapshot, use: str, paths: Iterable[Path]) -> Iterator[Finding]:
    """Reports the blocked paths of the mesh, each under whichever of its two nodes has more blocked paths.

    A handshake needs both directions, so these paths have no direction."""
    pairs = {frozenset((path.sender, path.target)) for path in paths}
    failures = Counter(id_ for pair in pairs for id_ in pair)
    others: dict[str, list[str]] = defaultdict(list)
    for pair in pairs:
        other, blamed = sorted(pair, key=lambda id_: (failures[id_], snapshot.nodes[id_].number, id_))
        others[blamed].append(snapshot.nodes.name_of(other))
    problem, advice = _MESH_FINDINGS[use]
    for blamed, names in sorted(others.items()):
        yield finding(
            "node",
            snapshot.nodes.name_of(blamed),
            OpenKind(f"closed-{use}"),
            problem.format(_join_sorted(names)),
            advice,
        )


def _blocked_port_findings(snapshot: Snapshot, closed: dict[Path, str]) -> Iterator[Finding]:
    pairs = {(path.sender, path.target) for path in closed}
    sent, received = Counter(sender for sender, _ in pairs), Counter(target for _, target in pairs)
    by_port: dict[tuple[str, bool, str, int], list[Path]] = defaultdict(list)
    for path in sorted(closed):
        outgoing = sent[path.sender] > received[path.target]
        by_port[path.sender if outgoing else path.target, outgoing, path.use, path.port].append(path)
    causes: dict[tuple[str, bool, str, frozenset[str]], list[Path]] = defaultdict(list)
    for (blamed, outgoing, use, _), paths in sorted(by_port.items()):
        causes[blamed, outgoing, use, frozenset(() if outgoing else (path.sender for path in paths))] += paths
    for (blamed, outgoing, use, senders), paths in causes.items():
        addresses = {path.address(snapshot) + ("/udp" if use in (TUNNEL, MTU) else ""): path.target for path in paths}
        if outgoing:
            targets = [f"{snapshot.nodes.name_of(id_)} at {address}" for address, id_ in addresses.items()]
            problem = f"cannot reach {_join_sorted(targets)}"
        else:
            sender_names = map(snapshot.nodes.name_of, senders)
            problem = f"cannot be reached at {_join_sorted(addresses)} from {_join_sorted(sender_names)}"
        ports = sorted({path.port for path in paths})
        yield finding(
            "node",
            node_name(snapshot.nodes[blamed]),
            OpenKind(f"{'blocked' if outgoing else 'closed'}-{use}-{min(ports)}"),
            f"{problem} ({_join_sorted({closed[path] for path in paths})})",
            _ADVICE[use].format(", ".join(map(str, ports))),
        )


def _join_sorted(words: Iterable[str]) -> str:
    return some_of(sorted(words), MAX_NAMED)
