"""Maintains the WireGuard mesh (`Cluster.mesh`): creates and removes it, rotates the keys, chooses the path MTU and the
relay, and lists the nodes that cannot encrypt. Pure.

A rotation raises `Mesh.step` through the phases of `mesh.MeshPhase`. The step rises only when all live nodes have applied
it. So two live nodes are at most one step apart, and each holds the key with which the other sends. All of this state is in
the store, so a new leader continues a rotation.

The managers alone choose the step; what nodes report never sets it. After the restore of a Raft snapshot, nodes return to
the stored step with new keys.

The wait for a live node has no timeout, because the next step would cut it off while it runs tasks.

A missing key keeps new tasks away from a node, but stops no running task. Otherwise turning encryption on would replace all
tasks. A missing key does not keep traffic away from a node's tasks either, because all nodes lack a key at first. Traffic
avoids them only once the node reports that it cannot encrypt.
"""

from collections.abc import Iterable

from swarm.basics.clock import seconds_of, timestamp
from swarm.network.mesh import KEY_ROTATION, SMALLEST_PATH_MTU, MeshPhase, phase_of
from swarm.specs.networking.networks import MAX_MTU
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, NODE_STATE_DOWN, NODE_STATE_READY, EncryptionSpec, Mesh, Node

from orchestrator.core.allocator.networks import needs_wireguard_mesh
from orchestrator.core.queries.mesh_keys import cannot_encrypt
from orchestrator.core.store import Decision, Snapshot, Update, copy_of


def maintain_mesh(snapshot: Snapshot, now: float) -> Decision:
    """Creates, updates or removes the encrypted mesh, and rotates its keys. `now` is the wall-clock time."""
    cluster = snapshot.cluster
    if cluster is None:
        return Decision()
    spec, wake_at = cluster.spec.encryption, None
    if needs_wireguard_mesh(snapshot):
        changed = copy_of(cluster)
        if not cluster.HasField("mesh"):
            changed.mesh.CopyFrom(_new_mesh(spec, snapshot.index, now))
        else:
            _advance_rotation_if_due(changed.mesh, spec, snapshot.nodes, now)
        changed.mesh.path_mtu = _path_mtu(spec, snapshot.nodes) or changed.mesh.path_mtu
        changed.mesh.relay_id = _choose_relay(changed.mesh.relay_id, snapshot.nodes)
        changed.mesh.cut_off[:] = sorted(node.number for node in snapshot.nodes if cannot_encrypt(node))
        if phase_of(changed.mesh.step) is MeshPhase.STEADY and (due_at := _rotation_due_at(changed.mesh, spec)) > now:
            wake_at = due_at
    elif cluster.HasField("mesh"):
        changed = copy_of(cluster)
        changed.ClearField("mesh")
    else:
        return Decision()
    return Decision(() if changed == cluster else (Update(changed),), wake_at)


def nodes_behind_in_key_rotation(mesh: Mesh, nodes: Iterable[Node]) -> list[Node]:
    """The nodes for which the key rotation waits, because they take part in it and have not applied its current step."""
    return [node for node in nodes if _takes_part_in_rotation(node) and node.description.mesh.step != mesh.step]


def node_fields_for_mesh(node: object) -> tuple[object, ...] | None:
    """The fields of a node that affect the mesh and its keys, so that a caller can tell whether a change matters.

    None if `node` is not a `Node`."""
    if not isinstance(node, Node):
        return None
    status = node.description.mesh
    return (
        _takes_part_in_rotation(node),
        _can_relay(node),
        cannot_encrypt(node),
        status.step,
        status.path_mtu,
        len(status.peer.keys),
    )


def _takes_part_in_rotation(node: Node) -> bool:
    """Whether a key rotation must wait for this node: it is not down, and reports a WireGuard status with a key or no error.

    A node with both a key and an error is included, because a rotation without it would end its connections."""
    status = node.description.mesh
    can_encrypt = node.description.HasField("mesh") and (bool(status.peer.keys) or not status.error)
    return can_encrypt and node.status.state != NODE_STATE_DOWN


def _new_mesh(spec: EncryptionSpec, index: int, now: float) -> Mesh:
    """Builds the record of a new WireGuard mesh.

    Nodes may still report a rotation step of an earlier mesh, so the new one must begin at a higher step. The step is
    derived from the Raft log's `index`, because each earlier step took at least one entry of that log."""
    at = timestamp(now)
    return Mesh(step=(index + 1) * len(MeshPhase), rotated_at=at, stepped_at=at, rotations=spec.rotations)


def _advance_rotation_if_due(mesh: Mesh, spec: EncryptionSpec, nodes: Iterable[Node], now: float) -> None:
    """Advances the key rotation in `mesh` by one step, if that is due and all live nodes have applied the current
    step."""
    is_steady = phase_of(mesh.step) is MeshPhase.STEADY
    is_due = not is_steady or spec.rotations != mesh.rotations or _rotation_due_at(mesh, spec) <= now
    if not is_due or nodes_behind_in_key_rotation(mesh, nodes):
        return
    mesh.step += 1
    mesh.stepped_at.CopyFrom(timestamp(now))
    if is_steady:
        mesh.rotations = spec.rotations
    elif phase_of(mesh.step) is MeshPhase.STEADY:
        mesh.rotated_at.CopyFrom(mesh.stepped_at)


def _rotation_due_at(mesh: Mesh, spec: EncryptionSpec) -> float:
    return seconds_of(mesh.rotated_at) + (seconds_of(spec.key_rotation) or KEY_ROTATION)


def _path_mtu(spec: EncryptionSpec, nodes: Iterable[Node]) -> int:
    """The configured path MTU, or else the smallest that a node reports.

    0 if it is not known. Nodes that are down count too, so that a reboot does not change the MTU of all containers."""
    reported = filter(None, (node.description.mesh.path_mtu for node in nodes))
    smallest = spec.path_mtu or min(reported, default=0)
    return smallest and min(max(smallest, SMALLEST_PATH_MTU), MAX_MTU)


def _choose_relay(current: str, nodes: Iterable[Node]) -> str:
    """The id of the node that relays for nodes behind NAT, or empty.

    A change interrupts relayed traffic, so the relay stays until it fails and another node can replace it."""
    by_id = {node.id: node for node in nodes}
    if not any(node.behind_nat for node in by_id.values()):
        return ""
    best = min(
        filter(_can_relay, by_id.values()),
        key=lambda node: (node.id != current, node.role != NODE_ROLE_MANAGER, node.number),
        default=by_id.get(current),
    )
    return best.id if best is not None else ""


def _can_relay(node: Node) -> bool:
    description = node.description
    is_up = node.status.state == NODE_STATE_READY and not description.shutting_down
    return is_up and not node.behind_nat and bool(description.mesh.peer.keys)
