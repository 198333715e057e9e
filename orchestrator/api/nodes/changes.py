"""Decides the changes for updating and removing a node.

A manager cannot be demoted or removed if the remaining managers would have no quorum. The error says how many are reachable.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.errors import AlreadyExists, Conflict, FailedPrecondition
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.scheduling.schedules import show_time
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.identity.named_proxies import note_removal
from orchestrator.core.identity.revocation import revoke
from orchestrator.core.images import catalog
from orchestrator.core.queries.advice import reference
from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.failover import successor_copy
from orchestrator.core.volumes.homes import copies_of
from orchestrator.core.volumes.members import quorum_using, why_needed
from orchestrator.core.volumes.remedies import volume_named
from orchestrator.core.volumes.removed_nodes import remember_data
from orchestrator.core.volumes.slots import data_on

_TO_REPLACE_MEMBER = "`swarmctl status` says how to replace that member"


def update_node(
    node: types_pb2.Node, spec: types_pb2.NodeSpec, version: int, status: ConsensusStatus, snapshot: Snapshot
) -> list[Change]:
    """Expects a valid `spec`. Raises Conflict, FailedPrecondition (no quorum), AlreadyExists (name)."""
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
    name = node_name(node)
    if _is_manager(node) or node.role == types_pb2.NODE_ROLE_MANAGER:
        if not force:
            demote = swarmctl("node demote {}", reference(snapshot, node))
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
    revoke(cluster, node.id, now)
    note_removal(cluster, snapshot, node.id)
    return [Remove(kinds.NODE, node.id), Update(cluster), *remember_data(snapshot, node, now)]


def check_can_lead(snapshot: Snapshot, node: types_pb2.Node, status: ConsensusStatus) -> None:
    """Raises FailedPrecondition unless the node is a manager that votes and that the leader reaches."""
    name = node_name(node)
    if not _is_manager(node):
        raise FailedPrecondition(
            f'node "{name}" is a worker; promote it first with `swarmctl node promote {reference(snapshot, node)}`'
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


def lost_with(snapshot: Snapshot, node: types_pb2.Node) -> Iterator[str]:
    """What is lost with a node: a warning for each service or volume that continues with other contents, or waits, and for
    each image that only the node keeps."""
    yield from _lost_images(snapshot, node)
    ways = "`swarmctl status` names the ways out"
    for service, name in sorted(data_on(snapshot, node.id).items()):
        if quorum_using(snapshot, volume := volume_named(snapshot, name)):
            yield f'service "{service}" loses its volume {name}; {why_needed(snapshot, volume) or _TO_REPLACE_MEMBER}'
        else:
            yield f'service "{service}" waits for its volume {name}; {ways}'
    for volume in snapshot.table(kinds.VOLUME):
        if volume.home.node_id == node.id and copies_of(snapshot, volume):
            if not volume.spec.copies.HasField("failover") or (copy := successor_copy(snapshot, volume)) is None:
                yield f'the tasks of volume "{volume.spec.name}" wait: only older contents are left; {ways}'
            else:
                at = show_time(seconds_of(copy.held.contents_at), "")
                yield f'volume "{volume.spec.name}" continues with its contents of {at}, on node "{node_name(copy.node)}"'


def _lost_images(snapshot: Snapshot, node: types_pb2.Node) -> Iterator[str]:
    for image in catalog.table(snapshot).held_by(node.id):
        holders = ([each.node_id for each in variant.holders if each.confirmed] for variant in image.variants)
        name = catalog.used_as(snapshot, image) or min((each.name for each in image.names), default="")
        if name and [node.id] in holders:
            yield (
                f'image {name}@{image.id[7:19]} was kept only on node "{node_name(node)}"; '
                "build or push it again if it is still needed"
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
