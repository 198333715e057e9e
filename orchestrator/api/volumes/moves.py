"""Moves services with their volumes to another node.

These functions only write the operator's decision into `Volume.home`. `orchestrator.core.controllers.volumes.primaries`
carries it out.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.ids import IdSource
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import DRIVER
from swarm.specs.templates import in_slot, is_for_slot
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api.volumes.checks import check_not_global, check_ready, written
from orchestrator.api.volumes.promotion import advice_without_primary, is_managed
from orchestrator.core.controllers.moves import begin_moves
from orchestrator.core.controllers.rebalancing import Move
from orchestrator.core.controllers.volumes.primaries import drain_target
from orchestrator.core.objects.volumes import check_one_primary
from orchestrator.core.queries.lookup import find_node, find_service, find_task, name_of_task
from orchestrator.core.queries.node_filters import Refusals, explain_one, whole_demand
from orchestrator.core.queries.tallies import tally
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.states import is_live, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.companions import linked_services
from orchestrator.core.volumes.contents import conflict_on
from orchestrator.core.volumes.homes import (
    is_lost,
    set_primary,
    to_allow,
    where_lost,
)
from orchestrator.core.volumes.remedies import remedy_commands, volume_named
from orchestrator.core.volumes.slots import local_volumes, primaries_of
from orchestrator.core.volumes.waits import Way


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
    check_ready(node)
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
                if is_managed(snapshot, name)
                else advice_without_primary(snapshot, user, name)
            )
            raise FailedPrecondition(f'volume "{name}" {where_lost(snapshot, changed)}; wait for it, or: {remedy}')
        check_ready(snapshot.nodes[changed.home.node_id])
        changed.home.next_node_id, changed.home.rate = node.id, request.rate
        changed.home.ClearField("leaving_since")
        response.volumes.append(changed)
        changes.append(written(snapshot, changed))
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
            made, response = move(snapshot, request, now, ids=ids)
            snapshot = snapshot.with_changes(made)
            changes += made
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
        target = drain_target(snapshot.with_changes([written(snapshot, volume) for volume in volumes]), volumes[0])
        if not target:
            continue
        for volume in volumes:
            volume.home.next_node_id = target
            changes.append(written(snapshot, volume))
            snapshot = snapshot.with_changes(changes[-1:])
    return changes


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
    check_not_global(snapshot, name)
    primaries = primaries_of(snapshot, service, name)
    if not primaries:
        raise FailedPrecondition(
            f'no task of service "{service.spec.name}" has used its volume {name} yet; choose its node with '
            f"`swarmctl service update --constraint-add node.hostname==NODE {service.spec.name}`"
        )
    return primaries.pop()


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
