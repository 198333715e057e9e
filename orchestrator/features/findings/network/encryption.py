"""Reports nodes whose encryption fails or is slow, stuck key rotations, unencrypted overlay networks and a missing relay.

The *mesh* is the WireGuard tunnels between all nodes. Its *relay* is a node that forwards packets between nodes behind NAT.
The use of `wireguard-go` is reported only as a note, because everything works and some hosts cannot change their kernel.
"""

from collections.abc import Iterable, Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.network.mesh import MeshPhase, held_generations, phase_of, port_of
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import MeshProgress
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.controllers.mesh import nodes_behind_in_key_rotation
from orchestrator.core.queries.advice import displayable_advice_from_node
from orchestrator.core.queries.mesh_keys import cannot_encrypt, mesh_key_for_tasks
from orchestrator.core.queries.task_networks import needs_ingress
from orchestrator.core.queries.tunnels import has_ipv6_tunnel, has_wireguard_keys
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import NOTE, finding
from orchestrator.features.findings.network.paths import MAX_NAMED

STEP_TIMEOUT = 120.0  # seconds for all nodes to apply a step of the mesh
_ENCRYPT = swarmctl("swarm update --encrypted")


def encryption_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    cluster = snapshot.cluster
    if cluster is None:
        return
    ready = _ready_nodes(snapshot)
    if not cluster.spec.encryption.enabled and len(snapshot.nodes) > 1:
        yield from _ipv6_needs_encryption_findings(ready)
    if cluster.HasField("mesh"):
        yield from filter(None, (cannot_encrypt_finding(snapshot, node) for node in ready))
        yield from _stuck_rotation_findings(snapshot, cluster.mesh, now)
        yield from _missing_relay_findings(ready, cluster.mesh)
        yield from _wireguard_go_findings(ready)
        yield from _unencrypted_ingress_findings(snapshot)


def mesh_progress(snapshot: Snapshot) -> MeshProgress | None:
    """The nodes that have not applied the current step of the WireGuard key rotation, and those that cannot encrypt.

    None if the swarm has no WireGuard mesh."""
    if snapshot.cluster is None or not snapshot.cluster.HasField("mesh"):
        return None
    awaited = nodes_behind_in_key_rotation(snapshot.cluster.mesh, snapshot.nodes)
    unable = (node for node in _ready_nodes(snapshot) if cannot_encrypt(node))
    return MeshProgress(waiting_for=_sorted_names(awaited), unable=_sorted_names(unable))


def cannot_encrypt_finding(snapshot: Snapshot, node: types.Node) -> Finding | None:
    """The finding for a node that cannot create its WireGuard keys. None if the node reports no error."""
    if not node.description.mesh.error:
        return None
    reason, _, advice = node.description.mesh.error.partition("; ")
    advice = displayable_advice_from_node(snapshot, node, advice)
    effect = (
        "cannot create its next WireGuard key"
        if has_wireguard_keys(node)
        else "cannot encrypt, so it is cut off from encrypted networks"
    )
    problem = f"{effect}: {reason}"
    return finding("node", node_name(node), "cannot-encrypt", problem, advice or "see the log of swarmd there")


def _ipv6_needs_encryption_findings(ready: Iterable[types.Node]) -> Iterator[Finding]:
    if names := _join_node_names(filter(has_ipv6_tunnel, ready)):
        problem = f"Nodes with an IPv6 address cannot use overlay networks that are not encrypted: {names}"
        yield finding("swarm", "", "ipv6-unencrypted", problem, _ENCRYPT)


def _stuck_rotation_findings(snapshot: Snapshot, mesh: types.Mesh, now: float) -> Iterator[Finding]:
    since = seconds_of(mesh.stepped_at)
    if phase_of(mesh.step) is MeshPhase.STEADY or now - since < STEP_TIMEOUT:
        return
    if names := _join_node_names(nodes_behind_in_key_rotation(mesh, snapshot.nodes)):
        problem = f"The rotation of the encryption keys waits for {names}"
        advice = "see the log of swarmd there"
        if phase_of(mesh.step) is MeshPhase.LEARN:  # nodes wait for handshakes with the next keys
            port = port_of(held_generations(mesh.step)[-1])
            advice = (
                f"open UDP port {port} between all hosts, also in the provider's firewall; "
                f"`{swarmctl('doctor')}` shows where it is closed"
            )
        yield finding("swarm", "", "key-rotation", problem, advice, since=since)


def _missing_relay_findings(ready: list[types.Node], mesh: types.Mesh) -> Iterator[Finding]:
    behind = [node for node in ready if node.behind_nat]
    if len(behind) > 1 and not any(node.id == mesh.relay_id and node.description.mesh.peer.keys for node in ready):
        problem = f"Nodes behind NAT have no relay, so they may not reach each other: {_join_node_names(behind)}"
        yield finding(
            "swarm",
            "",
            "no-relay",
            problem,
            "start a node that has WireGuard and is not behind NAT, so that it can forward their packets",
        )


def _wireguard_go_findings(ready: Iterable[types.Node]) -> Iterator[Finding]:
    """Reports the nodes that use wireguard-go. It is only a note, because everything works."""
    if names := _join_node_names(
        node for node in ready if node.description.mesh.userspace and not node.description.mesh.error
    ):
        problem = f"Encryption is slow on {names}: the kernel lacks WireGuard, so wireguard-go is in use"
        yield finding("swarm", "", "wireguard-go", problem, "use a kernel with the module wireguard", severity=NOTE)


def _unencrypted_ingress_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Reports services that are on encrypted networks, but get their requests over an unencrypted ingress network.

    It is only a note, because their clients may use TLS."""
    ingress = snapshot.networks.ingress()
    if ingress is None or ingress.encrypted:
        return
    entered = (service for service in snapshot.services if needs_ingress(service) and not service.removing)
    if names := sorted(one.spec.name for one in entered if mesh_key_for_tasks(snapshot, one.id, one.spec.task)):
        problem = (
            "Published ports and routes cross between hosts in clear text, although their services are on encrypted "
            f"networks: {some_of(names, MAX_NAMED)}"
        )
        yield finding("swarm", "", "plain-ingress", problem, _ENCRYPT, severity=NOTE)


def _ready_nodes(snapshot: Snapshot) -> list[types.Node]:
    return sorted((node for node in snapshot.nodes if node.status.state == types.NODE_STATE_READY), key=node_name)


def _sorted_names(nodes: Iterable[types.Node]) -> list[str]:
    return sorted(map(node_name, nodes))


def _join_node_names(nodes: Iterable[types.Node]) -> str:
    return some_of(_sorted_names(nodes), MAX_NAMED)
