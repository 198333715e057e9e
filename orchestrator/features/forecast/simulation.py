"""Simulates the loss of nodes: runs the real control loop on a changed snapshot, under a virtual clock, until it is idle.

The simulated agents need no time to start or stop a task, or to compare or move a volume. There are two exceptions: a task
whose image is missing does not start, and a task that was already stopping may use its whole grace period.
"""

import random
from collections.abc import Collection, Iterator, Sequence

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.ids import id_source
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.containers.task_parts import image_users
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers import ControlCore
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.images import catalog
from orchestrator.core.images.holders import ImageHolders
from orchestrator.core.queries.stopping_tasks import is_still_stopping, stop_deadline
from orchestrator.core.store import Change, SetTaskStatus, Snapshot, Update, copy_of, earliest, kinds
from orchestrator.core.store.snapshot import Stamp, apply_changes
from orchestrator.core.store.states import is_ended, is_serving, is_wanted
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes.contents import contents_reported_by
from orchestrator.core.volumes.primary_nodes import volume_report_of, volumes_with_primary

SIMULATED_TIME = 600.0  # seconds that are simulated after the longest failover time
MAX_ROUNDS = 1000
MIN_STEP = 0.05  # of the time simulated so far, so that a frequent job costs few rounds before a late failover


def change_to_mark_down(node: types.Node, now: float) -> Change:
    lost = copy_of(node)
    if is_out_of_service(lost):  # its tasks still run, and hold back their successors
        lost.status.ClearField("cause")
    if lost.status.state != types.NODE_STATE_DOWN:
        lost.status.state = types.NODE_STATE_DOWN
        lost.status.since.CopyFrom(timestamp(now))
    return Update(lost)


def missing_image(snapshot: Snapshot, spec: types.TaskSpec) -> str:
    """The name of an image of `spec` that the swarm stores itself, but that no node can send. Empty if there is none.

    A node that runs an image can send it too."""
    for used in image_users(spec):
        if not used.image_in_swarm or catalog.nodes_that_can_send_image(snapshot, used.image_digest):
            continue
        running = (
            task
            for revision in snapshot.revisions.with_image(used.image_digest)
            for task in snapshot.tasks.of_service(revision.service_id)
            if task.revision_id == revision.id and is_serving(task)
        )
        if not any(_exists_and_is_not_down(snapshot, task.node_id) for task in running):
            return used.image
    return ""


def _exists_and_is_not_down(snapshot: Snapshot, node_id: str) -> bool:
    return node_id in snapshot.nodes and snapshot.nodes[node_id].status.state != types.NODE_STATE_DOWN


def _stop_deadlines_on_other_nodes(snapshot: Snapshot, node_ids: Collection[str]) -> dict[str, float]:
    """The stop deadlines, by task id, of the tasks that are still stopping on nodes other than `node_ids`.

    A task is included only if its replica also has a task that should run on one of `node_ids`."""
    return {
        other.id: stop_deadline(snapshot, other)
        for node_id in node_ids
        for task in filter(is_wanted, snapshot.tasks.on_node(node_id))
        for other in snapshot.tasks.in_slot(task.service_id, slot_key(task))
        if other.node_id not in node_ids and is_still_stopping(snapshot, other)
    }


class _FixedImageHolders(ImageHolders):
    """Replaces the controller that chooses which nodes keep each image, and does nothing.

    No simulated agent fetches an image, so its choices would change nothing. And each image's timer would cost a pass of
    the loop."""

    def step(self, snapshot: Snapshot, now: float) -> list[Change]:
        return []


class Simulation:
    """Simulates how the swarm reacts to the loss, drain or reboot of the nodes `node_ids`.

    `before` and `after` are the snapshots before and after the simulation. `began` is the wall-clock time at which it
    starts, and `now` is the time that its virtual clock has reached."""

    def __init__(self, before: Snapshot, node_ids: Collection[str], now: float, *, has_quorum: bool) -> None:
        self.before = self.after = before
        self.node_ids, self.has_quorum = node_ids, has_quorum
        self.outages: dict[str, float] = {}  # by service id: the seconds for which it had no ready task
        self.is_complete = True
        self.began = self.now = now
        self._core = ControlCore(
            id_source(random.Random(f"forecast {before.index}")), image_holders=_FixedImageHolders()
        )
        self._core.volume_primaries.max_idle_moves = 0  # no task depends on them, and a node may have hundreds
        self._down_since: dict[str, float] = {}
        self._stops_at = _stop_deadlines_on_other_nodes(before, node_ids)
        # The tasks that agents must look at.
        self._changed = {task.id for node_id in node_ids for task in before.tasks.on_node(node_id)}

    def is_lost(self, node_id: str) -> bool:
        """Whether the scenario takes the node down. False for a drained node."""
        return node_id in self.node_ids and not _exists_and_is_not_down(self.after, node_id)

    def run(self, changes: Sequence[Change]) -> None:
        """Applies the scenario's changes, and simulates the managers' reaction.

        Without a quorum the managers do nothing, and only the tasks that need a leader's permission to run stop."""
        self._apply_changes_and_track_outages(changes)
        if self.has_quorum:
            self._run_until_idle()
        else:
            self._apply_changes_and_track_outages(list(self._changes_to_fail_tasks_needing_leader()))

    def shut_down(self, marks: Sequence[Change]) -> None:
        """Simulates a clean shutdown: applies `marks`, lets the managers replace the tasks, then marks the nodes as down.

        `marks` are the changes that flag the nodes as shutting down. Managers on these nodes still vote while the tasks are
        replaced."""
        self._apply_changes_and_track_outages(marks)
        self._run_until_idle()
        self.run([change_to_mark_down(self.after.nodes[node_id], self.now) for node_id in self.node_ids])

    def _run_until_idle(self) -> None:
        volumes = [each for each in self.before.table(kinds.VOLUME) if each.home.node_id in self.node_ids]
        end = self.now + SIMULATED_TIME + max((seconds_of(each.spec.copies.failover) for each in volumes), default=0.0)
        end = max([end, *(at + SIMULATED_TIME for at in self._stops_at.values())])
        for _ in range(MAX_ROUNDS):
            decision = self._core.decide(self.after, self.now, self.now)
            self._apply_changes_and_track_outages(decision.changes)
            reports = [*self._simulate_task_reports(), *self._simulate_volume_move_reports()]
            self._apply_changes_and_track_outages(reports)
            if decision.changes or reports:
                continue
            wake_at = earliest([decision.wake_at, *self._stops_at.values()])
            if wake_at is None or wake_at > end:
                return
            self.now = max(wake_at, self.now + MIN_STEP * (self.now - self.began))
        self.is_complete = False

    def _apply_changes_and_track_outages(self, changes: Sequence[Change]) -> None:
        if not changes:
            return
        self.after, effects = apply_changes(self.after, changes, Stamp(self.after.index + 1, timestamp(self.now)))
        self._core.touch(self.after, effects)
        self._changed.update(each.id for each in effects if each.kind is kinds.TASK)
        counts = TaskCounter(self.after)
        for service_id in {task.service_id for task in map(self.after.tasks.get, self._changed) if task}:
            service = self.after.services.get(service_id)
            if service is not None and not counts.of(service).healthy:
                self._down_since.setdefault(service_id, self.now)
            elif service_id in self._down_since:
                self.outages[service_id] = self.now - self._down_since.pop(service_id)

    def _simulate_task_reports(self) -> Iterator[Change]:
        due = {id_ for id_, at in self._stops_at.items() if at <= self.now}
        self._stops_at = {id_: at for id_, at in self._stops_at.items() if id_ not in due}
        changed, self._changed = sorted((self._changed | due) - self._stops_at.keys()), set()
        for task in filter(None, map(self.after.tasks.get, changed)):
            if (
                is_ended(task)
                or task.status.state < types.TASK_STATE_ASSIGNED
                or not _exists_and_is_not_down(self.after, task.node_id)
            ):
                continue
            if not is_wanted(task):
                yield self._change_to_set_task_state(task, types.TASK_STATE_SHUTDOWN)
            elif task.status.state < task.desired_state:
                if not missing_image(self.after, self.after.revisions[task.revision_id].spec.task):
                    yield self._change_to_set_task_state(task, task.desired_state)
            elif task.run and task.status.state == types.TASK_STATE_RUNNING:
                yield self._change_to_set_task_state(task, types.TASK_STATE_COMPLETE)

    def _change_to_set_task_state(self, task: types.Task, state: types.TaskState.ValueType) -> Change:
        status = types.TaskStatus(state=state, at=timestamp(self.now))
        if state == types.TASK_STATE_RUNNING or task.status.HasField("running_since"):
            status.running_since.CopyFrom(status.at)
        return SetTaskStatus(task.id, status)

    def _simulate_volume_move_reports(self) -> list[Change]:
        """Simulates the node reports that advance the move of one volume.

        The target reports a complete copy. The source reports that it has compared that copy without a failure."""
        for volume in self.after.table(kinds.VOLUME):
            name, home = volume.spec.name, volume.home
            if not _exists_and_is_not_down(self.after, home.next_node_id) or not _exists_and_is_not_down(
                self.after, home.node_id
            ):
                continue
            held = types.HeldVolume(name=name, volume_id=volume.id, generation=home.generation)
            held.contents_at.CopyFrom(timestamp(self.now))
            if home.HasField("leaving_since"):
                held.settled.CopyFrom(home.leaving_since)
            target = copy_of(self.after.nodes[home.next_node_id])
            sender = copy_of(self.after.nodes[home.node_id])
            if volume_report_of(target, volume) == held and volume_report_of(sender, volume).compared_with == target.id:
                continue
            others = [each for each in target.description.volumes if each.name != name]
            target.description.ClearField("volumes")
            target.description.volumes.extend([*others, held])
            for source in contents_reported_by(self.after.nodes[home.node_id], name):
                if source.is_own:
                    target.description.contents.append(source.contents)
                    copied = target.description.contents[-1]
                    copied.volume_id, copied.generation = volume.id, home.generation
                    copied.contents_at.CopyFrom(held.contents_at)
            if not volume_report_of(sender, volume).name:  # the volume had no primary node before this move
                sender.description.volumes.add(name=name, volume_id=volume.id, generation=home.generation)
            sent = volume_report_of(sender, volume)
            sent.problem, sent.compared_with = "", target.id
            return [Update(target), Update(sender)]
        return []

    def _changes_to_fail_tasks_needing_leader(self) -> Iterator[Change]:
        """Yields the changes that mark as failed each task that needs a lease, the leader's expiring permission to run.

        Without a leader, agents stop the tasks that must never run twice, and those whose volumes could fail over."""
        for service in self.after.services:
            for task in filter(is_serving, self.after.tasks.of_service(service.id)):
                volumes = volumes_with_primary(self.after, service.spec.task, service.spec.name, task.slot)
                if task.lease or any(each.spec.copies.HasField("failover") for each in volumes):
                    yield self._change_to_set_task_state(task, types.TASK_STATE_FAILED)
