"""`service move` and `volume move`.

These functions only write the operator's decision into `Volume.home`. `orchestrator.core.controllers.volumes.moving`
carries it out.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from swarm.basics.clock import duration
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.ids import IdSource
from swarm.rules.stay_causes import why_stays
from swarm.specs.containers.stopping import timeout_for
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.templates import in_slot
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api.volumes.checks import check_ready
from orchestrator.api.volumes.move_checks import check_move, holder_of, ready_source, take_room
from orchestrator.core.controllers.drains import tasks_left_on_drained_node
from orchestrator.core.controllers.moves import begin_moves
from orchestrator.core.controllers.rebalancing import Move
from orchestrator.core.objects.volumes import check_volume_used_on_at_most_one_node
from orchestrator.core.queries.advice import node_reference
from orchestrator.core.queries.lookup import find_node, find_service, find_task, name_of_task
from orchestrator.core.queries.node_filters import Refusals, all_node_requirements, explain_unsuitable_node
from orchestrator.core.queries.stopping_tasks import describe_stop_deadline, grace_period_of, stopping_tasks_on
from orchestrator.core.queries.tallies import tally_node
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Change, Snapshot
from orchestrator.core.store.states import is_ended, is_live, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.companions import services_that_must_share_node
from orchestrator.core.volumes.departures import drain_outcomes
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.given_volumes import record_volumes_of_withdrawn_copies
from orchestrator.core.volumes.groups import move_groups_of
from orchestrator.core.volumes.moves import begin_group_move, cancel_group_moves
from orchestrator.core.volumes.primary_nodes import (
    command_to_allow_node,
    create_or_update,
)
from orchestrator.core.volumes.room import FreeResources, requirements_of_tasks
from orchestrator.core.volumes.slot_data import tasks_of_slot
from orchestrator.core.volumes.slots import local_volume_names, nodes_last_using_volume
from orchestrator.core.volumes.users import VolumeSlotIndex


def move(
    snapshot: Snapshot, request: control_pb2.MoveServiceRequest, now: float, *, ids: IdSource
) -> tuple[list[Change], control_pb2.MoveServiceResponse]:
    """Moves a service, or one of its tasks, to a node. Volumes go first and take the tasks along.

    Raises NotFound, FailedPrecondition, InvalidArgument."""
    service, slot, tasks = _tasks_of(snapshot, request.reference)
    node, spec = find_node(snapshot, request.node), service.spec.task
    if mode_name(service.spec) != "replicated":
        raise InvalidArgument(f'service "{service.spec.name}" is {mode_name(service.spec)}; its tasks cannot move')
    refusals, demand = Refusals(), all_node_requirements(snapshot, service.id, spec)
    if reason := demand.why_node_is_unsuitable(node, refusals):
        allow = command_to_allow_node(service, node)  # empty if a constraint of the team is in the way
        advice = f"; to allow it: {allow}" if allow and refusals.constraints else ""
        raise FailedPrecondition(
            f'node "{node_name(node)}" {explain_unsuitable_node(reason, refusals, demand)}{advice}'
        )
    if names := tally_node(snapshot, node).conflicting_services(service.spec.name, demand.avoid):
        raise FailedPrecondition(
            f'node "{node_name(node)}" runs service "{names[0]}", which must stay apart from this one; move that first'
        )
    for directory in (each for task in tasks for each in directories_pinning_task(snapshot, task)):
        if directory.data.node_id != node.id:
            raise FailedPrecondition(
                f'service "{service.spec.name}" cannot leave its directory {directory.data.name}: '
                f"{why_stays(control_pb2.STAY_CAUSE_DIRECTORY)}"
            )
    response = control_pb2.MoveServiceResponse(service=service)
    volumes = _moving(snapshot, service, slot)
    if not volumes:
        newest = {task.slot: task for task in sorted(tasks, key=lambda task: (task.slot, task.meta.created_index))}
        moves = [Move(task, node.id) for task in newest.values() if task.node_id != node.id]
        response.tasks.extend(each.task for each in moves)
        take_room(
            FreeResources(snapshot, VolumeSlotIndex(snapshot)), node, requirements_of_tasks(snapshot, response.tasks)
        )
        successors = begin_moves(snapshot, moves, now, ids)
        for each in successors:
            assert isinstance(each.object, types_pb2.Task)
            _check_no_third(snapshot, each.object)
        return [*successors], response
    check_ready(node)
    users, places = VolumeSlotIndex(snapshot), defaultdict(list)
    for name, user in volumes.items():
        places[_source_of(snapshot, users, user, name, slot if user is service else 0).id].append(name)
    changes, moving = _move_groups(snapshot, users, places, node, now, ids=ids, rate=request.rate)
    response.volumes.extend(moving)
    return changes, response


def _check_no_third(snapshot: Snapshot, successor: types_pb2.Task) -> None:
    """Raises FailedPrecondition if the successor would start beside two containers of its slot."""
    nodes = (snapshot.nodes.get(task.node_id) for task in tasks_of_slot(snapshot, successor) if not is_ended(task))
    others = [node for node in nodes if node is not None and node.status.state == types_pb2.NODE_STATE_READY]
    if successor.desired_state == types_pb2.TASK_STATE_RUNNING and len(others) > 1:
        raise FailedPrecondition(
            f"task {successor.service_name}.{successor.slot} is still being replaced; move it when that has ended"
        )


def move_volume(
    snapshot: Snapshot, request: control_pb2.MoveVolumeRequest, now: float, *, ids: IdSource
) -> tuple[list[Change], control_pb2.MoveVolumeResponse]:
    """Moves a volume to a node, with its tasks and their other volumes. Raises NotFound, FailedPrecondition."""
    users, node = VolumeSlotIndex(snapshot), find_node(snapshot, request.node)
    source = holder_of(snapshot, users, request.name)
    if node.spec.availability == types_pb2.AVAILABILITY_DRAIN:
        end = swarmctl("node update --availability active {}", node_reference(snapshot, node))
        raise FailedPrecondition(f'node "{node_name(node)}" is drained; to end that: {end}')
    changes, moving = _move_groups(snapshot, users, {source.id: [request.name]}, node, now, ids=ids, rate=request.rate)
    users_here = (user for group in move_groups_of(snapshot, users, source, [request.name]) for user in group.users)
    services = {user.service.spec.name for user in users_here if user.is_live and moving}
    return changes, control_pb2.MoveVolumeResponse(volumes=moving, services=sorted(services))


def _move_groups(
    snapshot: Snapshot,
    users: VolumeSlotIndex,
    places: Mapping[str, Sequence[str]],
    target: types_pb2.Node,
    now: float,
    *,
    ids: IdSource,
    rate: int,
) -> tuple[list[Change], list[types_pb2.Volume]]:
    """The changes that move groups of volumes to the target, and the volumes that then move.

    `places`: the names of volumes, by the node that has them. Those that are on the target give up their moves."""
    changes: list[Change] = []
    moving, rooms = [], FreeResources(snapshot, users)
    for node_id, names in places.items():
        for group in move_groups_of(snapshot, users, snapshot.nodes[node_id], names):
            if node_id == target.id:
                changes += cancel_group_moves(snapshot, group)
                continue
            check_move(snapshot, users, group, target, rooms)
            for volume in begin_group_move(snapshot, users, group, target.id, now, ids=ids):
                volume.home.rate = rate
                moving.append(volume)
                changes.append(create_or_update(snapshot, volume))
    return [*changes, *record_volumes_of_withdrawn_copies(snapshot, changes)], moving


def list_departures(snapshot: Snapshot, name: str, now: float) -> control_pb2.ListDeparturesResponse:
    """Says for each volume of a node whether it would leave in a drain, and which tasks have not left it yet.

    Raises NotFound."""
    response, node = control_pb2.ListDeparturesResponse(), find_node(snapshot, name)
    for task, why, *_ in tasks_left_on_drained_node(snapshot, node, now):
        response.tasks.add(name=name_of_task(task), service=task.service_name, why_stays=why)
    for task in stopping_tasks_on(snapshot, node.id):
        timeout = duration(timeout_for(grace_period_of(snapshot, task)))
        response.stopping.add(
            name=name_of_task(task), limit=describe_stop_deadline(snapshot, task, now), timeout=timeout
        )
    for each in drain_outcomes(snapshot, node):
        response.departures.add(
            name=each.name,
            cause=each.cause,
            left_behind=each.is_left_behind,
            services=each.services,
            moving=each.moving,
        )
    return response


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


def _moving(snapshot: Snapshot, service: types_pb2.Service, slot: int) -> dict[str, types_pb2.Service]:
    """The volumes of a slot and of linked services, each with a service that uses it. All slots move if `slot` is 0."""
    found = dict.fromkeys(_names(snapshot, service, slot), service)
    for other in services_that_must_share_node(snapshot, service):
        for name in _names(snapshot, other, 0):
            if name not in found and nodes_last_using_volume(snapshot, other, name):
                found[name] = other
    return found


def _names(snapshot: Snapshot, service: types_pb2.Service, slot: int) -> list[str]:
    tasks = list(snapshot.tasks.of_service(service.id))
    slots = [slot] if slot else sorted({task.slot for task in list(filter(is_wanted, tasks)) or tasks}) or [1]
    sources = sorted(local_volume_names(snapshot, service.spec.task, with_fresh=False))
    written = [
        each.name for number in slots for each in anonymous.anonymous_volumes_pinning_slot(snapshot, service, number)
    ]
    return [*(in_slot(source, service.spec.name, each) for each in slots for source in sources), *written]


def _source_of(
    snapshot: Snapshot, users: VolumeSlotIndex, service: types_pb2.Service, name: str, slot: int
) -> types_pb2.Node:
    """The node from which the volume of a service, or of one of its slots, would move. Raises FailedPrecondition."""
    if "{{" in name:
        raise FailedPrecondition(
            f"volume {name} cannot move: only .Task.Slot and .Service.Name may be placeholders in its name"
        )
    volume = snapshot.volumes.in_slot(name, service.spec.name, slot) or stored_volume_or_placeholder(snapshot, name)
    own = (
        user.node_id for user in users.slots_of_volume(name) if user.service.id == service.id and slot in (0, user.slot)
    )
    if not slot and not volume.home.node_id:
        check_volume_used_on_at_most_one_node(snapshot, name)
    if not (node_id := volume.home.node_id or next((each for each in own if each in snapshot.nodes), "")):
        raise FailedPrecondition(
            f'no task of service "{service.spec.name}" has used its volume {name} yet; choose its node with '
            f"`swarmctl service update --constraint-add node.hostname==NODE {service.spec.name}`"
        )
    return ready_source(snapshot, name, node_id, service)


def _tasks_of(snapshot: Snapshot, name: str) -> tuple[types_pb2.Service, int, Sequence[types_pb2.Task]]:
    """A service with 0 and its live tasks, or with the slot and the task that `name` means."""
    try:
        service = find_service(snapshot, name)
    except NotFound:
        if "." not in name:
            raise
        task = find_task(snapshot, name)
        return snapshot.services[task.service_id], task.slot, [task]
    return service, 0, [task for task in snapshot.tasks.of_service(service.id) if is_live(task)]
