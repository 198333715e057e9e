"""Places the tasks of one revision, each on the node that has the data of its slot, if the slot has any.

`volumes.locations` says where that data is. If that node cannot run the task, a task that requires the data waits, even
if it is a placement constraint that excludes the node. Any other task gets another node (`placement`). A volume with copies
or backups has one *primary* node, where all its tasks run. The first task's node becomes the primary.

Whatever chose the node, a task waits until the task that it replaces has stopped writing (`writers`), and until the node has
the volume's current files (`admission`). Between the restore of a swarm from a backup and `swarm resume`, its new nodes are
*isolated*. A task there either runs with its outgoing connections blocked, or waits (`isolated_nodes`).
"""

from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property

from swarm.specs.networking.networks import partner_of
from swarm.specs.storage.volumes import leaves_files
from swarm.v1.types_pb2 import (
    NODE_STATE_READY,
    TASK_CAUSE_NO_SUITABLE_NODE,
    SlotData,
    Task,
    Volume,
)

from orchestrator.core.queries.isolated_nodes import isolated_nodes_refusing_task
from orchestrator.core.queries.node_filters import Refusals, explain_no_suitable_node, explain_unsuitable_node
from orchestrator.core.scheduler.assignment import Assigner
from orchestrator.core.scheduler.placement import Placement
from orchestrator.core.store import Change, Update, copy_of
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.admission import why_node_lacks_task_data
from orchestrator.core.volumes.anonymous_waits import why_waits_for_old_task_to_stop
from orchestrator.core.volumes.companions import Companions
from orchestrator.core.volumes.contents import node_yet_to_report_volumes
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.locations import (
    DataLocation,
    SharedVolumes,
    locate_awaited_anonymous_volumes,
    locate_slot_data,
)
from orchestrator.core.volumes.primary_nodes import set_primary, volumes_with_primary
from orchestrator.core.volumes.shared_storage import why_waits_for_old_writer
from orchestrator.core.volumes.slots import (
    local_volume_names,
)
from orchestrator.core.volumes.waits import (
    REMOVED,
    status_for_unusable_data_node,
    why_cannot_start_on_primary,
    why_newest_files_are_unknown,
    why_waits_for_missing_files,
    why_waits_for_removed_node,
)
from orchestrator.core.volumes.writers import StoppingWriters


@dataclass
class RevisionPlacer:
    """Places the waiting tasks of one revision, each on the node with its slot's data if it has any."""

    assigner: Assigner
    sharing: Companions
    new_primaries: dict[str, Volume]  # the volumes that got their first primary node in this step; it adds to them
    writers: StoppingWriters

    def __post_init__(self) -> None:
        self.snapshot, self.now, self.cache = self.assigner.snapshot, self.assigner.now, self.assigner.cache
        self.spec = self.assigner.revision.spec.task
        self.closed = isolated_nodes_refusing_task(self.snapshot, self.spec)
        self.placement = Placement(self.assigner, self.sharing, self.closed)
        self.wakes: list[float] = []  # when tasks no longer wait for their data

    def place_tasks(self, tasks: Sequence[Task]) -> Iterable[Change]:
        """Assigns each task to a node, or writes into its status why it waits."""
        if not (self.spec.container.mounts or self.closed or any(map(self._depends_on_anonymous_volume, tasks))):
            yield from self._place_near_data_or_anywhere(tasks, may_have_data=False)
            return
        others = []
        for task in tasks:  # one by one, because the first may choose the primary node of the others
            volumes = self._volumes_with_primary(task)
            if reason := self._why_task_must_wait(task, volumes):
                yield from self.assigner.leave_pending(task, reason)
            elif volumes:
                yield from self._place_and_set_primary_node(task, volumes)
            else:
                others.append(task)
        yield from self._veto_or_complete_assignments(others, self._place_near_data_or_anywhere(others))

    def _depends_on_anonymous_volume(self, task: Task) -> bool:
        return bool(
            anonymous.anonymous_volumes_inherited_by(self.snapshot, task)
            or why_waits_for_old_task_to_stop(self.snapshot, task)
        )

    def _volumes_with_primary(self, task: Task) -> list[Volume]:
        found = volumes_with_primary(self.snapshot, self.spec, task.service_name, task.slot)
        return [self.new_primaries.get(volume.id, volume) for volume in found]

    @cached_property
    def _why_wait_for_volume_reports(self) -> str:
        """Why tasks with volumes must wait after a recovery of the swarm: a node has yet to report its volumes.

        Empty if they need not wait."""
        has_volumes = any(local_volume_names(self.snapshot, self.spec, with_fresh=False))
        awaited = node_yet_to_report_volumes(self.snapshot) if has_volumes else None
        return (
            ""
            if awaited is None
            else f"waits for node {node_name(awaited)} to report its volumes after the swarm's recovery"
        )

    def _why_task_must_wait(self, task: Task, volumes: Sequence[Volume]) -> Waiting | None:
        """Why the task may start on no node at all. `volumes` are its volumes that have or will get a primary node."""
        if message := self._why_wait_for_volume_reports or self.writers.why_task_must_wait(task, self.spec):
            return Waiting(message)
        return (
            why_waits_for_old_writer(self.snapshot, task, self.spec)
            or why_waits_for_old_task_to_stop(self.snapshot, task)
            or why_waits_for_removed_node(self.snapshot, task, self.spec)
            or why_newest_files_are_unknown(self.snapshot, volumes)
            or why_cannot_start_on_primary(self.snapshot, task, [each for each in volumes if each.home.node_id])
        )

    def _place_and_set_primary_node(self, task: Task, volumes: Sequence[Volume]) -> Iterable[Change]:
        """Places a task, and makes its node the primary of the volumes that have none."""
        changes = list(self._veto_or_complete_assignments([task], self._place_near_data_or_anywhere([task])))
        assigned = (each.object for each in changes if isinstance(each, Update))
        node_id = next((obj.node_id for obj in assigned if isinstance(obj, Task)), "")
        for volume in volumes:
            if node_id and not volume.home.node_id:
                self.new_primaries[volume.id] = copy_of(volume)
                set_primary(self.snapshot, self.new_primaries[volume.id], node_id, self.now, keeps_own=True)
        return changes

    def _place_near_data_or_anywhere(self, tasks: Sequence[Task], *, may_have_data: bool = True) -> Iterable[Change]:
        """Assigns each task to a node, or lets it wait.

        Tasks whose slots have data on a node are placed first, because tasks that share their volumes need the same node."""
        free = []
        for task in sorted(tasks, key=lambda task: not task.node_id):
            location = self._locate_data(task) if may_have_data else None
            if task.node_id and not (location and isinstance(location.data, Volume)):
                yield from self._place_on_preassigned_node(task)
            elif location and not isinstance(location.data, SharedVolumes):
                if not (yield from self._try_assign_or_wait_for_data_node(task, location)):
                    free.append(task)
            else:
                free.append(task)
        if (partner := self.snapshot.services.by_name(partner_of(self.spec))) is not None:
            for task in free:
                yield from self.placement.place_sidecar_beside(task, partner)
        elif self.sharing.linked.ids:
            for task in free:  # one by one, because the first may choose the node of the others
                if not (
                    (location := self._locate_data(task))
                    and (yield from self._try_assign_or_wait_for_data_node(task, location))
                ):
                    yield from self.placement.place_anywhere([task])
        else:
            yield from self.placement.place_anywhere(free)

    def _locate_data(self, task: Task) -> DataLocation | None:
        shared_on = self._best_nodes_for_shared_volumes(task) if self.sharing.linked.ids else ()
        return locate_slot_data(
            self.snapshot, task, self.spec, self.now, new_primaries=self.new_primaries, shared_on=shared_on
        )

    def _best_nodes_for_shared_volumes(self, task: Task) -> list[str]:
        """The ids of the best nodes for a task that shares volumes with other services: the nodes where those run.

        Only nodes that meet the revision's constraints are chosen. If none does, and the service's replicas share a
        volume, the result is the node with that volume, because the volume would have other contents on any other node."""
        linked, tallies, constraints = self.sharing.linked, self.cache.tallies, self.assigner.demand.constraints
        if (home := self.sharing.node_of_shared_files) and home not in self.snapshot.nodes:
            return [home]
        ids = {
            linked.last_node,
            *(found.node.id for each in linked.ids for found in self.cache.nodes_with_service(each)),
        }
        used = filter(linked.includes_node, (tallies[node_id] for node_id in sorted(ids) if node_id in tallies))
        allowed = [found for found in used if all(each.allows(found.node) for each in constraints)]
        allowed.sort(key=lambda found: found.by_service.get(task.service_id, 0))
        nearest = min(map(self.sharing.sharing_penalty, allowed), default=0)
        best = [found.node.id for found in allowed if self.sharing.sharing_penalty(found) == nearest]
        return best or ([home] if home else [])

    def _try_assign_or_wait_for_data_node(self, task: Task, location: DataLocation) -> Generator[Change, None, bool]:
        """Assigns a task to the node with its data, or lets it wait for that node. Returns False if any node will do."""
        if isinstance(location.data, SlotData | None) and (
            waiting := self._why_data_is_missing(task, location.node_id)
        ):
            yield from self.assigner.leave_pending(task, waiting)
            return True
        refusals = Refusals()
        for found in filter(None, map(self.cache.tallies.get, location.node_ids)):
            if (assigned := self.assigner.try_assign_to_node(task, found, refusals, has_data=True)) is not None:
                yield assigned
                return True
        if location.is_required:
            reasons = (explain_unsuitable_node(reason, refusals, self.assigner.demand) for reason in refusals.counts)
            yield from self.assigner.leave_pending(
                task, self._schedule_wake_and_explain_data_wait(location, next(reasons, REMOVED))
            )
        return location.is_required

    def _schedule_wake_and_explain_data_wait(self, location: DataLocation, why: str) -> Waiting:
        self.wakes.append(location.awaited_until)
        return status_for_unusable_data_node(self.snapshot, self.spec, location, why)

    def _place_on_preassigned_node(self, task: Task) -> Iterable[Change]:
        """Places a task whose node a global service or rebalancing has chosen."""
        found, refusals = self.cache.tallies.get(task.node_id), Refusals()
        if found is None:
            return self.assigner.leave_pending(task, Waiting("its node is no longer part of the swarm"))
        if waiting := self._why_data_is_missing(task, task.node_id):
            return self.assigner.leave_pending(task, waiting)
        if (
            assigned := self.assigner.try_assign_to_node(task, found, refusals, has_data=leaves_files(self.spec))
        ) is not None:
            return [assigned]
        return self.assigner.leave_pending(
            task, Waiting(explain_no_suitable_node(refusals, self.assigner.demand), TASK_CAUSE_NO_SUITABLE_NODE)
        )

    def _why_data_is_missing(self, task: Task, node_id: str) -> Waiting | None:
        node = self.snapshot.nodes[node_id]
        is_up = node.status.state == NODE_STATE_READY  # the remedies need the node
        return why_waits_for_missing_files(self.snapshot, task, self.spec, node) if is_up else None

    def _veto_or_complete_assignments(self, tasks: Sequence[Task], changes: Iterable[Change]) -> Iterable[Change]:
        """Yields the changes, but leaves a task pending if it must not start or use its volumes on the chosen node."""
        waiting = {task.id: task for task in tasks}
        for change in changes:
            if isinstance(change, Update) and isinstance(assigned := change.object, Task):
                node = self.snapshot.nodes[assigned.node_id]
                if refusal := (
                    self.closed.get(node.id)
                    or why_node_lacks_task_data(self.snapshot, assigned, self.spec, node)
                    or self._why_apart_from_anonymous_volumes(assigned)
                ):
                    self.cache.touch(assigned.node_id)  # its tally has counted the task
                    yield from self.assigner.leave_pending(waiting[assigned.id], refusal)
                    continue
                directories = (each.data for each in directories_pinning_task(self.snapshot, assigned))
                assigned.expected_directories.extend(each.name for each in directories if each.hostname)
            yield change

    def _why_apart_from_anonymous_volumes(self, assigned: Task) -> Waiting | None:
        """Why the task must wait, if it was assigned to another node than the one with its anonymous volumes."""
        for location in locate_awaited_anonymous_volumes(self.snapshot, assigned, self.now):
            if location.node_id != assigned.node_id:
                why = f"is not {self.snapshot.nodes.name_of(assigned.node_id)}, where the task must run"
                return self._schedule_wake_and_explain_data_wait(location, why)
        return None
