"""`volume promote`: chooses the contents with which the tasks of a volume continue.

These functions only write the operator's decision into `Volume.home`. `orchestrator.core.controllers.volumes.primaries`
carries it out.
"""

from __future__ import annotations

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.ids import IdSource
from swarm.basics.names import some_of
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.storage.volumes import DRIVER, has_primary
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api.volumes.checks import check_not_global, check_ready, written
from orchestrator.core.controllers.volumes.primaries import take_promoted
from orchestrator.core.queries.advice import reference
from orchestrator.core.queries.lookup import find, find_node
from orchestrator.core.store import Change, Snapshot, copy_of, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import candidates, on_node
from orchestrator.core.volumes.copies import siblings
from orchestrator.core.volumes.homes import (
    copies_of,
    default_copy,
    is_gone,
    is_lost,
    left_behind,
    newest_copy,
    to_allow_users,
)
from orchestrator.core.volumes.members import caution, is_own_volume
from orchestrator.core.volumes.remedies import remedy_commands, volume_named
from orchestrator.core.volumes.removal import check_idle
from orchestrator.core.volumes.sets import promoted_with
from orchestrator.core.volumes.slots import command_to_empty, command_to_move
from orchestrator.core.volumes.usage import mounts_volume


def promote(
    snapshot: Snapshot, request: control_pb2.PromoteVolumeRequest, now: float, *, ids: IdSource
) -> list[Change]:
    """Chooses the contents of a volume whose primary node is lost, or whose contents conflict.

    Raises NotFound, FailedPrecondition, InUse, InvalidArgument."""
    volume = _to_promote(snapshot, request)
    name, primary = volume.spec.name, volume.home
    if primary.node_id and not (is_lost(snapshot, volume) or primary.conflict):
        raise FailedPrecondition(
            f'volume "{name}" is on node "{snapshot.nodes.name_of(primary.node_id)}", which is up; to move it with all its '
            "data: swarmctl service move SERVICE NODE"
        )
    if is_gone(snapshot, volume):  # its tasks may still have the files open
        check_idle(snapshot, snapshot.nodes[primary.node_id], name)
    node = _node_to_promote(snapshot, volume, request)
    check_ready(node)
    found = candidates(snapshot, name, also=node.id)
    copies, has_copy = copies_of(snapshot, volume), on_node(found, node.id, own=False) is not None
    is_own = not request.empty and (request.own or not has_copy)
    is_kept_copy = any(copy.node.id == node.id for copy in copies)
    if (request.empty and (request.own or is_kept_copy)) or (is_own and not on_node(found, node.id, own=True)):
        having = some_of([node_name(copy.node) for copy in copies]) or "no node"
        raise FailedPrecondition(f'copies of volume "{name}" are on: {having}; --empty is for a node without one')
    if not primary.node_id:
        _check_can_be_primary(snapshot, volume, node)
    together = _promoted_together(snapshot, volume, node)
    together[0].home.promoted_own, together[0].home.promoted_empty = is_own, request.empty
    if not primary.node_id:
        together[0].id = volume.id or ids()
        take_promoted(snapshot, together[0], now)
    return [written(snapshot, each) for each in together]


def _to_promote(snapshot: Snapshot, request: control_pb2.PromoteVolumeRequest) -> types_pb2.Volume:
    """The volume's object, or a new one. Raises NotFound, and FailedPrecondition if there is nothing to choose from."""
    name = request.reference
    if not is_managed(snapshot, name):
        volume = volume_named(snapshot, name)
        if request.node and (candidates(snapshot, name) or (request.empty and _is_of_member(snapshot, name))):
            return volume if volume.id else types_pb2.Volume(spec=types_pb2.VolumeSpec(name=name, driver=DRIVER))
        for service in snapshot.services:
            if mounts_volume(service.spec.task, name):
                remedy = advice_without_primary(snapshot, service, name)
                raise FailedPrecondition(f'volume "{name}" has no copies; to continue elsewhere: {remedy}')
    volume = find(snapshot, kinds.VOLUME, name)
    if not volume.home.node_id and not candidates(snapshot, volume.spec.name):
        raise FailedPrecondition(f'volume "{volume.spec.name}" has no primary node yet, because no task has used it')
    return volume


def _node_to_promote(
    snapshot: Snapshot, volume: types_pb2.Volume, request: control_pb2.PromoteVolumeRequest
) -> types_pb2.Node:
    """Without a choice of the operator, it is the node with the newest copy, unless better contents are known."""
    if request.node:
        return find_node(snapshot, request.node)
    if request.empty or request.own:
        raise InvalidArgument(
            f"node: say where the {'empty ' * request.empty}volume {'should be' if request.empty else 'is'}"
        )
    if (copy := default_copy(snapshot, volume)) is None:
        problem = (
            "has other contents than its copies" if newest_copy(snapshot, volume) else "has no copy that can take over"
        )
        raise FailedPrecondition(
            f'volume "{volume.spec.name}" {problem}; to continue: {remedy_commands(snapshot, volume)}'
        )
    return copy.node


def _check_can_be_primary(snapshot: Snapshot, volume: types_pb2.Volume, node: types_pb2.Node) -> None:
    """From now on, all tasks that use the volume run on `node`. Raises FailedPrecondition, InUse."""
    name = volume.spec.name
    check_not_global(snapshot, name)
    is_of_member = _is_of_member(snapshot, name)  # its task on a lost node can never confirm that it has stopped
    for other in snapshot.nodes.with_volume(name):
        if other.id != node.id and not (is_of_member and other.status.state == types_pb2.NODE_STATE_DOWN):
            check_idle(snapshot, other, name)


def _promoted_together(snapshot: Snapshot, volume: types_pb2.Volume, node: types_pb2.Node) -> list[types_pb2.Volume]:
    """The volume, its siblings and its set, promoted to the node. Raises FailedPrecondition if its tasks cannot run there."""
    name = volume.spec.name
    if allow := to_allow_users(snapshot, volume, node):
        raise FailedPrecondition(
            f'constraints keep the tasks of volume "{name}" off "{node_name(node)}"; first: {allow}'
        )
    if is_lost(snapshot, volume) and (other := left_behind(snapshot, volume, node)):
        primary = snapshot.nodes.get(volume.home.node_id)
        restore = swarmctl("volume restore --node {} {}", reference(snapshot, node), other)
        remove = swarmctl("node rm {}", reference(snapshot, primary) if primary else volume.home.node_id)
        raise FailedPrecondition(
            f'the tasks of volume "{name}" also need "{other}", which has no copy; '
            f"first restore it: {restore} < ARCHIVE, or give it up with its node: {remove}"
        )
    together = [copy_of(volume)]
    of_set = [each for each in promoted_with(snapshot, volume) if not to_allow_users(snapshot, each, node)]
    # A task needs all its volumes on one node.
    for sibling in {each.id: each for each in (*siblings(snapshot, volume), *of_set)}.values():
        copy = default_copy(snapshot, sibling, node.id) if sibling.home.node_id == volume.home.node_id else None
        if copy is not None:
            together.append(copy_of(sibling))
    for each in together:
        each.home.promoted_node_id, each.home.promoted_own, each.home.promoted_empty = node.id, False, False
    return together


def is_managed(snapshot: Snapshot, name: str) -> bool:
    return has_primary(snapshot.table(kinds.VOLUME).by_name(name) or types_pb2.Volume())


def _is_of_member(snapshot: Snapshot, name: str) -> bool:
    return any(is_own_volume(snapshot, service.spec, name) for service in snapshot.services)


def advice_without_primary(snapshot: Snapshot, service: types_pb2.Service, name: str) -> str:
    """Like `remedy_commands`, for a volume that has no copies or backups and was never moved."""
    down = (node for node in snapshot.nodes.with_volume(name) if node.status.state == types_pb2.NODE_STATE_DOWN)
    source = next(down, types_pb2.Node())
    if is_own_volume(snapshot, service.spec, name):
        return caution(snapshot, service.spec) + command_to_empty(snapshot, service.spec, source, name)
    move = command_to_move(snapshot, service.spec, source)
    restore = swarmctl("volume restore --node NODE {} < ARCHIVE", name)
    backup = "" if quorum_of(service.spec) else f" (if you have a backup, first: {restore})"
    return f"{caution(snapshot, service.spec) or 'without the data: '}{move}{backup}"
