"""Decides whether a node may be stopped or removed now. `node reboot` and `node replace` wait until it may.

A `Shortage` describes tasks, volume copies or image copies that the swarm lacks. The check counts ready tasks instead of
simulating the stop. So it also protects a database that replicates itself, for which a simulation cannot tell the outcome.
"""

from collections.abc import Iterator, Sequence

from swarm.basics.clock import duration
from swarm.basics.names import some_of
from swarm.specs.scheduling.modes import is_job
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Maintenance, Shortage, SlowTask

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.controllers.disruption import BlockingSlot, slots_blocking_stop
from orchestrator.core.controllers.drains import is_being_replaced, tasks_left_on_drained_node
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.controllers.rebalancing import plan_moves_off_current_nodes
from orchestrator.core.images import catalog
from orchestrator.core.images.holders import missing_holder_count
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.stopping_tasks import describe_stop_deadline, grace_period_of, is_still_stopping
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_ended, is_live
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.copies import can_receive_volume
from orchestrator.core.volumes.node_data import data_lost_with_node
from orchestrator.core.volumes.primary_nodes import complete_copies_of, is_primary_lost, volume_report_of
from orchestrator.core.volumes.refusals import why_node_cannot_be_replaced
from orchestrator.core.volumes.waits import remedy_of
from orchestrator.features.findings.cluster.managers import unreachable_voter_ids, voting_manager_ids
from orchestrator.features.forecast.report import loss_scenario

LONG_GRACE_PERIOD = 60.0  # seconds; with a longer one, a task should not keep its host's other services down


def maintenance_status_of(snapshot: Snapshot, node: types.Node, consensus: ConsensusStatus, now: float) -> Maintenance:
    """The tasks and copies that the swarm lacks, and the reasons why the node must not stop yet.

    `now` is the wall-clock time."""
    copies, images = list(_volume_copy_shortages(snapshot, node)), list(_image_copy_shortages(snapshot, node))
    last_ones = [each.problem for each in (*copies, *images) if each.involves_node]
    return Maintenance(
        shortages=[*_task_shortages(snapshot, node), *copies, *images],
        holds=[*_reasons_not_to_stop(snapshot, node, consensus, now), *last_ones],
        remains=[*_describe_tasks_and_data_left(snapshot, node, now), *last_ones],
        is_up=node.status.state == types.NODE_STATE_READY and not node.description.shutting_down,
        voters=sorted(set(voting_manager_ids(consensus)) - unreachable_voter_ids(consensus)),
        refusal=why_node_cannot_be_replaced(snapshot, node),
        slow_tasks=_tasks_with_long_grace_period(snapshot, node, now),
    )


def _tasks_with_long_grace_period(snapshot: Snapshot, node: types.Node, now: float) -> Iterator[SlowTask]:
    tasks = () if node.status.state == types.NODE_STATE_DOWN else snapshot.tasks.on_node(node.id)
    running = (task for task in tasks if task.status.state == types.TASK_STATE_RUNNING)
    slow = sorted((task for task in running if grace_period_of(snapshot, task) > LONG_GRACE_PERIOD), key=name_of_task)
    targets = {
        move.task.id: move.node_id for move in plan_moves_off_current_nodes(snapshot, list(filter(is_live, slow)), now)
    }
    for task in slow:
        is_stopping = is_still_stopping(snapshot, task)
        yield SlowTask(
            id=task.id,
            name=name_of_task(task),
            service=task.service_name,
            grace_period=duration(grace_period_of(snapshot, task)),
            is_leaving=is_stopping or is_being_replaced(snapshot, task),
            limit=describe_stop_deadline(snapshot, task, now) if is_stopping else "",
            target_id=targets.get(task.id, ""),
        )


def _task_shortages(snapshot: Snapshot, node: types.Node) -> Iterator[Shortage]:
    counts, here = TaskCounter(snapshot), {task.service_id for task in snapshot.tasks.on_node(node.id)}
    for service in sorted(snapshot.services, key=lambda each: each.spec.name):
        ready, required = counts.of(service).healthy, counts.of(service).expected
        if (missing := required - ready) > 0 and not is_job(service.spec):
            problem = f"service {service.spec.name} has {ready} of {required} tasks ready"
            if any(map(remedy_of, snapshot.tasks.not_running_with_problems(service.id))):
                problem += f", and waits for its data; `{swarmctl('status')}` says how it can continue"
            yield Shortage(id=service.id, missing=missing, problem=problem, involves_node=service.id in here)


def _volume_copy_shortages(snapshot: Snapshot, node: types.Node) -> Iterator[Shortage]:
    others = sum(map(can_receive_volume, snapshot.nodes)) - 1
    for volume in sorted(snapshot.table(kinds.VOLUME), key=lambda each: each.spec.name):
        home, wanted = volume.home, min(volume.spec.copies.count, others)
        current = sum(
            can_receive_volume(copy.node) and copy.held.generation == home.generation
            for copy in complete_copies_of(snapshot, volume)
        )
        if not home.node_id or wanted < 1:
            continue
        if is_primary_lost(snapshot, volume):
            problem = "has lost its node"
        elif failure := volume_report_of(snapshot.nodes[home.node_id], volume).problem:
            problem = f"was not copied: {failure}"
        elif current < wanted:
            problem = f"has {current} of {wanted} copies"
        else:
            continue
        yield Shortage(
            id=volume.id,
            missing=max(1, wanted - current),
            problem=f"volume {volume.spec.name} {problem}",
            involves_node=node.id in (home.node_id, *(copy.node_id for copy in volume.copies)),
        )


def _image_copy_shortages(snapshot: Snapshot, node: types.Node) -> Iterator[Shortage]:
    for image in sorted(catalog.table(snapshot), key=lambda each: each.id):
        for variant in image.variants:
            can_return = any(each.confirmed and each.node_id in snapshot.nodes for each in variant.holders)
            if can_return and (missing := missing_holder_count(snapshot, image, variant)):
                name = catalog.name_used_by_revision_or_release(snapshot, image) or min(
                    (each.name for each in image.names), default=image.id
                )
                yield Shortage(
                    id=variant.image_id,
                    missing=missing,
                    problem=f"image {name} still has to be copied to other nodes",
                    involves_node=any(each.node_id == node.id and each.confirmed for each in variant.holders),
                )


def _reasons_not_to_stop(snapshot: Snapshot, node: types.Node, consensus: ConsensusStatus, now: float) -> Iterator[str]:
    if not loss_scenario([node], consensus, now).keeps_quorum:
        for node_id in sorted(unreachable_voter_ids(consensus)):
            other_name = snapshot.nodes.name_of(node_id)
            yield f"the managers would lose their quorum without {node_name(node)} while {other_name} is unreachable"
    for other in snapshot.nodes:
        if other.description.shutting_down and other.status.state == types.NODE_STATE_READY:
            yield f"{node_name(other)} is shutting down"
    in_reboot = node.spec.availability != types.AVAILABILITY_DRAIN
    staying = {each.task.id for each in tasks_left_on_drained_node(snapshot, node, now) if each.lacks_successor}
    for task in snapshot.tasks.on_node(node.id):
        is_together = (in_reboot or task.id in staying) and not has_low_priority(snapshot, task.service_name)
        if holding := slots_blocking_stop(snapshot, task, now, in_reboot=is_together):
            yield _why_task_must_not_stop(task, holding)


def _why_task_must_not_stop(task: types.Task, holding: Sequence[BlockingSlot]) -> str:
    name, first = name_of_task(task), holding[0]
    if not first.is_serving:
        return f"{name} must not stop while {first.name} does not serve"
    if name not in [each.name for each in holding]:
        return f"{name} must not stop yet, because {first.name} has only just started"
    command, members = swarmctl("service rebalance {}", task.service_name), some_of([each.name for each in holding])
    return f"a quorum would lose its majority without {members}; to spread them over nodes: {command}"


def _describe_tasks_and_data_left(snapshot: Snapshot, node: types.Node, now: float) -> Iterator[str]:
    staying = {each.task.id: each.why_stays for each in tasks_left_on_drained_node(snapshot, node, now)}
    for each in data_lost_with_node(snapshot, node):
        if each.must_leave:
            yield f"{each.type} {each.name} is still on {node_name(node)}"
    for task in snapshot.tasks.on_node(node.id):
        if is_still_stopping(snapshot, task):
            yield f"{name_of_task(task)} is still stopping on {node_name(node)} ({describe_stop_deadline(snapshot, task, now)})"
        elif task.status.state >= types.TASK_STATE_ASSIGNED and not is_ended(task):
            why = f", because {staying[task.id]}" if staying.get(task.id) else ""
            yield f"{name_of_task(task)} still runs on {node_name(node)}{why}"
