"""Moves services with their volumes to another node, and lets a copy become the volume.

These functions only write the operator's decision into `Volume.home`. `orchestrator.core.controllers.volumes.primaries`
carries it out.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.ids import IdSource
from swarm.basics.names import some_of
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import DRIVER, has_primary
from swarm.specs.templates import in_slot, is_for_slot
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2, types_pb2

from orchestrator.core.controllers.moves import begin_moves
from orchestrator.core.controllers.rebalancing import Move
from orchestrator.core.controllers.volumes.primaries import drain_target, take_promoted
from orchestrator.core.objects.volumes import check_idle, check_one_primary, mounts_volume
from orchestrator.core.queries.advice import reference
from orchestrator.core.queries.lookup import find, find_node, find_service, find_task, name_of_task
from orchestrator.core.queries.node_filters import Refusals, explain_one, whole_demand
from orchestrator.core.queries.tallies import tally
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.states import is_live, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.companions import linked_services
from orchestrator.core.volumes.contents import candidates, conflict_on, on_node
from orchestrator.core.volumes.copies import siblings
from orchestrator.core.volumes.homes import (
    copies_of,
    default_copy,
    is_gone,
    is_lost,
    left_behind,
    newest_copy,
    set_primary,
    to_allow,
    to_allow_users,
    where_lost,
)
from orchestrator.core.volumes.members import caution, is_own_volume
from orchestrator.core.volumes.remedies import remedy_commands, volume_named
from orchestrator.core.volumes.sets import promoted_with
from orchestrator.core.volumes.slots import command_to_empty, command_to_move, local_volumes, primaries_of
from orchestrator.core.volumes.waits import Way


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
    _check_ready(node)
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
    return [_written(snapshot, each) for each in together]


def _to_promote(snapshot: Snapshot, request: control_pb2.PromoteVolumeRequest) -> types_pb2.Volume:
    """The volume's object, or a new one. Raises NotFound, and FailedPrecondition if there is nothing to choose from."""
    name = request.reference
    if not _has_primary(snapshot, name):
        volume = volume_named(snapshot, name)
        if request.node and (candidates(snapshot, name) or (request.empty and _is_of_member(snapshot, name))):
            return volume if volume.id else types_pb2.Volume(spec=types_pb2.VolumeSpec(name=name, driver=DRIVER))
        for service in snapshot.services:
            if mounts_volume(service.spec.task, name):
                remedy = _advice_without_primary(snapshot, service, name)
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
    _check_not_global(snapshot, name)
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


def move(
    snapshot: Snapshot, request: control_pb2.MoveServiceRequest, now: float, *, ids: IdSource
) -> tuple[list[Change], control_pb2.MoveServiceResponse]:
    """Moves a service, or one of its tasks, to a node. Volumes go first and take the tasks along.

    Raises NotFound, FailedPrecondition, InvalidArgument."""
    service, slot, tasks = _tasks_of(snapshot, request.reference)
    node, spec = find_node(snapshot, request.node), service.spec.task
    if mode_name(service.spec) != "replicated":
        raise InvalidArgument(f'service "{service.spec.name}" is {mode_name(service.spec)}; its tasks cannot move')
    refusals, demand = Refusals(), whole_demand(snapshot, service.id, spec)
    if reason := demand.static_refusal(node, refusals):
        allow = to_allow(service, node)  # empty if a constraint of the team is in the way
        advice = f"; to allow it: {allow}" if allow and refusals.constraints else ""
        raise FailedPrecondition(f'node "{node_name(node)}" {explain_one(reason, refusals, demand)}{advice}')
    if names := tally(snapshot, node).conflicts(service.spec.name, demand.avoid):
        raise FailedPrecondition(
            f'node "{node_name(node)}" runs service "{names[0]}", which must stay apart from this one; move that first'
        )
    response = control_pb2.MoveServiceResponse(service=service)
    volumes = _moving(snapshot, service, slot)
    if not volumes:
        moves = [Move(task, node.id) for task in tasks if task.node_id != node.id]
        response.tasks.extend(each.task for each in moves)
        return [*begin_moves(snapshot, moves, now, ids)], response
    _check_ready(node)
    changes: list[Change] = []
    for name, (user, source) in volumes.items():
        if allow := to_allow(user, node):
            raise FailedPrecondition(
                f'service "{user.spec.name}" shares volumes and must move too; to allow it: {allow}'
            )
        changed = _with_primary(snapshot, user, name, source, now=now, ids=ids)
        if changed.home.node_id == node.id:
            changes += _stay(changed)
            continue
        if is_lost(snapshot, changed):
            remedy = (
                remedy_commands(snapshot, changed)
                if _has_primary(snapshot, name)
                else _advice_without_primary(snapshot, user, name)
            )
            raise FailedPrecondition(f'volume "{name}" {where_lost(snapshot, changed)}; wait for it, or: {remedy}')
        _check_ready(snapshot.nodes[changed.home.node_id])
        changed.home.next_node_id, changed.home.rate = node.id, request.rate
        changed.home.ClearField("leaving_since")
        response.volumes.append(changed)
        changes.append(_written(snapshot, changed))
    return changes, response


def begin(
    snapshot: Snapshot, moves: Sequence[Move], now: float, *, ids: IdSource
) -> tuple[list[Change], list[types_pb2.Volume]]:
    """Begins the moves that rebalancing has planned. Also returns the volumes that move. Raises FailedPrecondition."""
    changes: list[Change] = [*begin_moves(snapshot, [each for each in moves if not each.has_volumes], now, ids)]
    volumes: list[types_pb2.Volume] = []
    for each in moves:
        if each.has_volumes:
            request = control_pb2.MoveServiceRequest(reference=name_of_task(each.task), node=each.node_id)
            written, response = move(snapshot, request, now, ids=ids)
            snapshot = snapshot.with_changes(written)
            changes += written
            volumes += response.volumes
    return changes, volumes


def follow_drain(
    snapshot: Snapshot, node: types_pb2.Node, spec: types_pb2.NodeSpec, now: float, *, ids: IdSource
) -> list[Change]:
    """Moves the volumes of a node that `spec` drains, or keeps them there if it ends the drain.

    The volumes of a slot move together or not at all."""
    drained, drains = (each.availability == types_pb2.AVAILABILITY_DRAIN for each in (node.spec, spec))
    if drained and not drains and node.status.state == types_pb2.NODE_STATE_READY:
        here = (volume for volume in snapshot.table(kinds.VOLUME) if volume.home.node_id == node.id)
        return [change for volume in here for change in _stay(copy_of(volume))]
    is_asked = drains and (not drained or spec == node.spec)  # a repeated drain moves what had no target before
    if not is_asked or node.status.state != types_pb2.NODE_STATE_READY:
        return []
    changes: list[Change] = []
    for service_id, slot in sorted({(task.service_id, task.slot) for task in snapshot.tasks.on_node(node.id)}):
        service = snapshot.services.get(service_id)
        volumes = (
            _movable(snapshot, service, slot, node, now=now, ids=ids)
            if service is not None and not service.removing
            else []
        )
        if not volumes:
            continue
        target = drain_target(snapshot.with_changes([_written(snapshot, volume) for volume in volumes]), volumes[0])
        if not target:
            continue
        for volume in volumes:
            volume.home.next_node_id = target
            changes.append(_written(snapshot, volume))
            snapshot = snapshot.with_changes(changes[-1:])
    return changes


def _has_primary(snapshot: Snapshot, name: str) -> bool:
    return has_primary(snapshot.table(kinds.VOLUME).by_name(name) or types_pb2.Volume())


def _is_of_member(snapshot: Snapshot, name: str) -> bool:
    return any(is_own_volume(snapshot, service.spec, name) for service in snapshot.services)


def _advice_without_primary(snapshot: Snapshot, service: types_pb2.Service, name: str) -> str:
    """Like `remedy_commands`, for a volume that has no copies or backups and was never moved."""
    down = (node for node in snapshot.nodes.with_volume(name) if node.status.state == types_pb2.NODE_STATE_DOWN)
    source = next(down, types_pb2.Node())
    if is_own_volume(snapshot, service.spec, name):
        return caution(snapshot, service.spec) + command_to_empty(snapshot, service.spec, source, name)
    move = command_to_move(snapshot, service.spec, source)
    restore = swarmctl("volume restore --node NODE {} < ARCHIVE", name)
    backup = "" if quorum_of(service.spec) else f" (if you have a backup, first: {restore})"
    return f"{caution(snapshot, service.spec) or 'without the data: '}{move}{backup}"


def _moving(snapshot: Snapshot, service: types_pb2.Service, slot: int) -> dict[str, tuple[types_pb2.Service, str]]:
    """Like `_names`, but with the volumes of linked services, and each with a service that uses it."""
    found = {name: (service, source) for name, source in _names(snapshot, service, slot).items()}
    for other in linked_services(snapshot, service):
        for name, source in _names(snapshot, other, 0).items():
            if name not in found and primaries_of(snapshot, other, name):
                found[name] = other, source
    return found


def _names(snapshot: Snapshot, service: types_pb2.Service, slot: int) -> dict[str, str]:
    """The volumes that move with a slot, each with its name in the spec. All slots move if `slot` is 0 or they share one."""
    sources, slots = sorted(local_volumes(snapshot, service.spec.task, with_fresh=False)), [slot]
    if sources and not (slot and all(is_for_slot(source) for source in sources)):
        tasks = list(snapshot.tasks.of_service(service.id))
        slots = sorted({task.slot for task in list(filter(is_wanted, tasks)) or tasks}) or [1]
    return {in_slot(source, service.spec.name, each): source for each in slots for source in sources}


def _movable(
    snapshot: Snapshot, service: types_pb2.Service, slot: int, node: types_pb2.Node, *, now: float, ids: IdSource
) -> list[types_pb2.Volume]:
    """The volumes of a slot that have yet to leave the node. Empty if one of them cannot move."""
    try:
        volumes = [
            _with_primary(snapshot, user, name, source, now=now, ids=ids)
            for name, (user, source) in _moving(snapshot, service, slot).items()
        ]
    except FailedPrecondition:  # the tasks wait for the node, and say so
        return []
    return [volume for volume in volumes if volume.home.node_id == node.id and not volume.home.next_node_id]


def _with_primary(
    snapshot: Snapshot, service: types_pb2.Service, name: str, source: str, *, now: float, ids: IdSource
) -> types_pb2.Volume:
    """A copy of the volume's object with a primary node, or a new object. Raises FailedPrecondition."""
    declared = snapshot.table(kinds.VOLUME).by_name(name)
    if declared is not None:
        volume = copy_of(declared)
    else:
        labels = next(
            mount.volume.spec.labels for mount in service.spec.task.container.mounts if mount.source == source
        )
        volume = types_pb2.Volume(id=ids(), spec=types_pb2.VolumeSpec(name=name, driver=DRIVER, labels=labels))
    if not volume.home.node_id:
        node = snapshot.nodes[_only_primary(snapshot, service, name)]
        if name in node.description.missing_volumes:
            raise FailedPrecondition(
                f'volume "{name}" is missing on {node_name(node)}; `swarmctl status` says how to continue'
            )
        set_primary(snapshot, volume, node.id, now, keeps_own=True)
    primary = snapshot.nodes.get(volume.home.node_id)
    if primary is not None and not is_lost(snapshot, volume) and (conflict := conflict_on(snapshot, name, primary)):
        raise FailedPrecondition(
            f'volume "{name}" {conflict}{Way.CHOOSE}{remedy_commands(snapshot, volume_named(snapshot, name))}'
        )
    return volume


def _written(snapshot: Snapshot, volume: types_pb2.Volume) -> Change:
    return Update(volume) if volume.id in snapshot.table(kinds.VOLUME) else Create(volume)


def _stay(volume: types_pb2.Volume) -> list[Change]:
    """Gives up the volume's move, if there is one."""
    if not volume.home.next_node_id:
        return []
    volume.home.next_node_id = ""
    volume.home.ClearField("leaving_since")
    return [Update(volume)]


def _only_primary(snapshot: Snapshot, service: types_pb2.Service, name: str) -> str:
    if "{{" in name:
        raise FailedPrecondition(
            f"volume {name} cannot move: only .Task.Slot and .Service.Name may be placeholders in its name"
        )
    check_one_primary(snapshot, name)
    _check_not_global(snapshot, name)
    primaries = primaries_of(snapshot, service, name)
    if not primaries:
        raise FailedPrecondition(
            f'no task of service "{service.spec.name}" has used its volume {name} yet; choose its node with '
            f"`swarmctl service update --constraint-add node.hostname==NODE {service.spec.name}`"
        )
    return primaries.pop()


def _check_not_global(snapshot: Snapshot, name: str) -> None:
    for other in snapshot.services:
        if mode_name(other.spec).startswith("global") and mounts_volume(other.spec.task, name):
            raise FailedPrecondition(f'volume "{name}" cannot move: service "{other.spec.name}" needs it on every node')


def _tasks_of(snapshot: Snapshot, reference: str) -> tuple[types_pb2.Service, int, Sequence[types_pb2.Task]]:
    """A service with 0 and its live tasks, or with the slot and the task that `reference` names."""
    try:
        service = find_service(snapshot, reference)
    except NotFound:
        if "." not in reference:
            raise
        task = find_task(snapshot, reference)
        return snapshot.services[task.service_id], task.slot, [task]
    return service, 0, [task for task in snapshot.tasks.of_service(service.id) if is_live(task)]


def _check_ready(node: types_pb2.Node) -> None:
    if node.status.state != types_pb2.NODE_STATE_READY:
        raise FailedPrecondition(f'node "{node_name(node)}" is down')
