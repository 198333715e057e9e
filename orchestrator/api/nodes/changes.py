"""Decides the changes for updating and removing a node.

A manager cannot be demoted or removed if the remaining managers would have no quorum. The error says how many are reachable.
"""

from swarm.basics.errors import AlreadyExists, Conflict, FailedPrecondition
from swarm.rules.task_causes import is_out_of_service
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.identity.named_proxies import remove_from_named_proxies
from orchestrator.core.identity.revocation import revoke_node
from orchestrator.core.queries.advice import node_reference
from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.refusals import why_node_cannot_be_removed
from orchestrator.core.volumes.removed_nodes import record_data_of_removed_node


def update_node(
    node: types_pb2.Node, spec: types_pb2.NodeSpec, version: int, status: ConsensusStatus, snapshot: Snapshot
) -> list[Change]:
    """The change that gives a node a new spec, which must be valid.

    Raises Conflict, FailedPrecondition (no quorum), AlreadyExists (name)."""
    if version != node.meta.version:
        raise Conflict(
            f'node "{node_name(node)}" changed since it was read (it is at version {node.meta.version}, not {version}); '
            "read it again and repeat"
        )
    if spec.name and spec.name != node.spec.name:
        _check_name_free(snapshot, node, spec.name)
    if _is_manager(node) and spec.desired_role == types_pb2.NODE_ROLE_WORKER:
        check_quorum_without(node, status, snapshot, doing="demoting")
    if node.behind_nat and spec.desired_role == types_pb2.NODE_ROLE_MANAGER:
        raise FailedPrecondition(
            f'node "{node_name(node)}" is behind NAT, and all nodes must reach a manager; promote another node'
        )
    if spec == node.spec:
        return []
    changed = copy_of(node)
    changed.spec.CopyFrom(spec)
    return [Update(changed)]


def remove_node(
    snapshot: Snapshot, node: types_pb2.Node, status: ConsensusStatus, now: float, *, force: bool
) -> list[Change]:
    """Removes the node and revokes its certificate. Raises FailedPrecondition."""
    if not force and (
        refusal := why_node_cannot_be_removed(snapshot, node)
    ):  # first, because the other refusals advise --force
        raise FailedPrecondition(refusal)
    name = node_name(node)
    if _is_manager(node) or node.role == types_pb2.NODE_ROLE_MANAGER:
        if not force:
            demote = swarmctl("node demote {}", node_reference(snapshot, node))
            raise FailedPrecondition(f'node "{name}" is a manager; demote it first with `{demote}`, or use --force')
        if any(member.member.node_id == node.id for member in status.members):
            check_quorum_without(node, status, snapshot, doing="removing")
    elif is_out_of_service(node) and not force:
        raise FailedPrecondition(f'node "{name}" is only unfit, and may still run tasks; turn it off, or use --force')
    elif node.status.state != types_pb2.NODE_STATE_DOWN and not force:
        raise FailedPrecondition(
            f'node "{name}" is not down; let it leave with `swarmctl swarm leave` on that host (it counts as down a few '
            "seconds later), or use --force"
        )
    cluster = copy_of(require_cluster(snapshot))
    revoke_node(cluster, node.id, now)
    remove_from_named_proxies(cluster, snapshot, node.id)
    return [Remove(kinds.NODE, node.id), Update(cluster), *record_data_of_removed_node(snapshot, node, now)]


def check_can_lead(snapshot: Snapshot, node: types_pb2.Node, status: ConsensusStatus) -> None:
    """Raises FailedPrecondition unless the node is a manager that votes and that the leader reaches."""
    name = node_name(node)
    if not _is_manager(node):
        raise FailedPrecondition(
            f'node "{name}" is a worker; promote it first with `swarmctl node promote {node_reference(snapshot, node)}`'
        )
    member = next((member for member in status.members if member.member.node_id == node.id), None)
    if member is None or member.learner:
        raise FailedPrecondition(
            f'node "{name}" is still becoming a manager; wait until `swarmctl node ls` shows it as reachable'
        )
    if not member.reachable:
        raise FailedPrecondition(
            f'manager "{name}" is unreachable; choose one that `swarmctl node ls` shows as reachable'
        )


def check_quorum_without(node: types_pb2.Node, status: ConsensusStatus, snapshot: Snapshot, *, doing: str) -> None:
    """Raises FailedPrecondition if the managers would have no quorum without this node.

    Managers that are being demoted do not count."""
    leaving = {other.id for other in snapshot.nodes if not _is_manager(other)} | {node.id}
    staying = [member for member in status.members if member.member.node_id not in leaving]
    reachable = sum(member.reachable for member in staying)
    quorum = len(staying) // 2 + 1
    name = node_name(node)
    if not staying:
        raise FailedPrecondition(
            f'node "{name}" is the only manager, and {doing} it would leave the swarm without one; promote another first'
        )
    if reachable < quorum:
        raise FailedPrecondition(
            f'{doing} node "{name}" would leave {len(staying)} managers, of which {reachable} can be reached '
            f"and a quorum needs {quorum}; bring managers back, or promote others, first"
        )


def _check_name_free(snapshot: Snapshot, node: types_pb2.Node, name: str) -> None:
    """Raises AlreadyExists if the name equals the name or host name of another node, so that references stay unambiguous."""
    for other in snapshot.nodes:
        if other.id != node.id and name in (other.spec.name, other.description.hostname):
            which = "name" if name == other.spec.name else "host name"
            raise AlreadyExists(f'name: "{name}" is the {which} of node {other.id} already; choose another name')


def _is_manager(node: types_pb2.Node) -> bool:
    return node.spec.desired_role == types_pb2.NODE_ROLE_MANAGER
