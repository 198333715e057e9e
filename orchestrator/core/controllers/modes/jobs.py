"""Jobs have tasks that run to completion.

A *run* is one execution of a job; `controllers.runs` starts them. Each run has its own slots. A slot is done when one of
its tasks is COMPLETE. Until then, failed tasks are restarted according to the restart policy. A run ends when every slot is
done or is no longer restarted. A change of the job's spec starts a new run instead of a rolling update. But if the job has a
schedule, a change starts no run. The current run keeps its running tasks, and its later tasks have the new spec. So a
corrected spec can let a failing run succeed.
"""

from abc import abstractmethod
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence

from swarm.specs.scheduling.modes import replicas_of
from swarm.v1.types_pb2 import TASK_STATE_ASSIGNED, TASK_STATE_COMPLETE, UPDATE_ORDER_STOP_FIRST, JobRun, Service, Task

from orchestrator.core.controllers.modes.global_mode import node_ids_that_should_have_task
from orchestrator.core.controllers.modes.mode import Mode, SlotArrangement
from orchestrator.core.controllers.outages import is_job_task_lost_for_good
from orchestrator.core.controllers.reaper import history_limit
from orchestrator.core.controllers.runs import (
    advance_runs,
    has_cron_schedule,
    is_last_run_skipped,
    is_run_requested,
    last_run,
    runs_accepting_new_tasks,
)
from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, ServiceView, Slot, stop_task
from orchestrator.core.controllers.slots import begin_slot_update
from orchestrator.core.queries.restarts import exited_by_itself, restart_at
from orchestrator.core.store import Change, Snapshot, Update
from orchestrator.core.store.states import is_confirmed_stopped, is_ended

MAX_ACTIVE = 2000  # tasks of a run at the same time, unless the job sets a limit

JobSlotId = int | str  # a slot's number, or its node


class JobMode(Mode):
    """The common part of both job modes."""

    updates_slots = False
    skips_idle_slots = False

    @abstractmethod
    def wanted_slots(self, snapshot: Snapshot, service: Service, used: Collection[JobSlotId]) -> list[JobSlotId]:
        """The slots that an unfinished run of the job should have, as slot numbers or node ids.

        `used` contains the slots that have tasks."""

    def max_concurrent(self, service: Service) -> int:
        """How many tasks of a run may be active at the same time."""
        return MAX_ACTIVE

    def has_reached_goal(self, task: Task) -> bool:
        return task.status.state == TASK_STATE_COMPLETE

    def completed_task_count(self, snapshot: Snapshot, service: Service) -> int:
        return sum(any(map(self.has_reached_goal, tasks)) for tasks in slots_of_last_run(snapshot, service).values())

    def awaited_slots(self, state: ServiceState, slots: Sequence[Slot]) -> Sequence[Slot] | None:
        last = last_run(state.service)
        if has_cron_schedule(state.service) and not is_run_requested(state):
            is_manual = last is not None and not last.HasField("planned_at")
            if last is None or not is_manual or last.revision_id != state.service.revision_id:
                return None
        ours = [slot for slot in slots if _is_in_remaining_slot_of_last_run(state.service, slot.tasks[0])]
        done = [
            Slot(slot.key, slot.tasks, current=[next(filter(self.has_reached_goal, slot.tasks))])
            for slot in ours
            if self._is_slot_done(slot)
        ]
        undone = [slot for slot in ours if slot.current and not self._is_slot_done(slot)]
        lost = [slot for slot in undone if is_job_task_lost_for_good(state, slot)]
        others = [slot for slot in undone if not is_job_task_lost_for_good(state, slot)]
        return [*done, *lost, *(super().awaited_slots(state, others) or ())]

    def arrange_slots(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        by_run: dict[int, dict[JobSlotId, Slot]] = defaultdict(dict)
        for slot in slots:
            by_run[slot.tasks[0].run][job_slot_id(slot.tasks[0])] = slot
        ended = {
            run.number: not run.timed_out and self._have_all_slots_completed(view, by_run[run.number])
            for run in runs_accepting_new_tasks(view.service)
            if self._has_run_ended(view, run, by_run[run.number])
        }
        service, wake_at = advance_runs(view, ended, history_limit(view.snapshot))
        changes: list[Change] = [Update(service)] if service != view.service else []
        stay: list[Slot] = []
        for run in runs_accepting_new_tasks(service):
            changes += self._advance_run(view, run, by_run[run.number], stay)
        kept = {run.number for run in service.runs if not run.replaced}
        listed = {run.number for run in service.runs}
        for number, found in by_run.items():
            if number not in kept:  # also release the finished tasks of unlisted runs, so that the reaper removes them
                changes += _stop_tasks(found.values(), also_ended=number not in listed)
        return SlotArrangement(changes, stay, wake_at)

    def _advance_run(
        self, view: ServiceView, run: JobRun, slots: dict[JobSlotId, Slot], stay: list[Slot]
    ) -> Iterator[Change]:
        """Stops the run's surplus tasks, creates missing ones, and replaces outdated ones that have no node yet.

        Appends the other slots that may still complete to `stay`. If the run has timed out, this only stops its tasks."""
        if run.timed_out:
            yield from _stop_tasks(slots.values())
            return
        places = self.wanted_slots(view.snapshot, view.service, slots)
        under_way = 0
        missing: list[JobSlotId] = []
        for place in places:
            slot = slots.get(place)
            if slot is None:
                missing.append(place)
            elif self._is_slot_done(slot):
                yield from _stop_tasks([slot])  # stop a successor that is no longer needed
            elif not slot.current:
                missing += [] if slot.leaving else [place]
            elif slot.newest.status.state < TASK_STATE_ASSIGNED and view.is_revision_outdated(slot.newest.revision_id):
                under_way += 1
                yield from begin_slot_update(view, slot, UPDATE_ORDER_STOP_FIRST)  # the change may let it start
            elif not _has_failed_for_good(view, slot):
                under_way += 1
                stay.append(slot)
        surplus = [slots[place] for place in slots.keys() - set(places)]
        # Do not stop tasks on lost nodes. They may complete there, but the job does not wait for them.
        yield from _stop_tasks(
            slot for slot in surplus if view.node_condition(slot.tasks[-1]) is not NodeCondition.LOST
        )
        for place in missing[: max(0, min(self.max_concurrent(view.service) - under_way, MAX_ACTIVE))]:
            yield view.new_task((run.number, place), opens_slot=True)

    def _has_run_ended(self, view: ServiceView, run: JobRun, slots: dict[JobSlotId, Slot]) -> bool:
        if run.timed_out:
            tasks = (task for slot in slots.values() for task in slot.tasks)
            return all(is_confirmed_stopped(task) or view.node_condition(task) is NodeCondition.LOST for task in tasks)
        places = self.wanted_slots(view.snapshot, view.service, slots)
        if not places:
            return not self.follows_nodes  # a global job waits for the first suitable node
        return all(
            place in slots and (self._is_slot_done(slots[place]) or _has_failed_for_good(view, slots[place]))
            for place in places
        )

    def _have_all_slots_completed(self, view: ServiceView, slots: dict[JobSlotId, Slot]) -> bool:
        places = self.wanted_slots(view.snapshot, view.service, slots)
        return all(place in slots and self._is_slot_done(slots[place]) for place in places)

    def _is_slot_done(self, slot: Slot) -> bool:
        return any(map(self.has_reached_goal, slot.tasks))


class ReplicatedJob(JobMode):
    name = "replicated-job"

    def desired_task_count(self, snapshot: Snapshot, service: Service) -> int:
        return 0 if is_last_run_skipped(snapshot, service) else service.spec.mode.replicated_job.total_completions

    def wanted_slots(self, snapshot: Snapshot, service: Service, used: Collection[JobSlotId]) -> list[JobSlotId]:
        return list(range(1, self.desired_task_count(snapshot, service) + 1))

    def max_concurrent(self, service: Service) -> int:
        return service.spec.mode.replicated_job.max_concurrent or MAX_ACTIVE


class GlobalJob(JobMode):
    """Runs one task on every suitable node, including nodes that join during the run."""

    name = "global-job"
    follows_nodes = True

    def desired_task_count(self, snapshot: Snapshot, service: Service) -> int:
        if is_last_run_skipped(snapshot, service):
            return 0
        slots = slots_of_last_run(snapshot, service)
        done = {place for place, tasks in slots.items() if any(map(self.has_reached_goal, tasks))}
        wanted = set(self.wanted_slots(snapshot, service, slots))
        last = last_run(service)
        has_ended = last is not None and last.HasField("ended_at") and not last.skipped
        return len(done | (wanted & slots.keys() if has_ended else wanted))

    def wanted_slots(self, snapshot: Snapshot, service: Service, used: Collection[JobSlotId]) -> list[JobSlotId]:
        return list(node_ids_that_should_have_task(snapshot, service, used))


def job_slot_id(task: Task) -> JobSlotId:
    return task.slot or task.node_id


def slots_of_last_run(snapshot: Snapshot, service: Service) -> dict[JobSlotId, tuple[Task, ...]]:
    """The slots of the last run, with their tasks."""
    return {
        job_slot_id(tasks[0]): tasks
        for _, tasks in snapshot.tasks.slots(service.id)
        if _is_in_remaining_slot_of_last_run(service, tasks[0])
    }


def _is_in_remaining_slot_of_last_run(service: Service, task: Task) -> bool:
    """Whether the task belongs to the last run and to a slot that still exists after scaling down."""
    last = last_run(service)
    return last is not None and task.run == last.number and task.slot <= (replicas_of(service.spec) or 0)


def _has_failed_for_good(state: ServiceState, slot: Slot) -> bool:
    """Whether the slot's task ended or was lost, and the restart policy allows no restart."""
    if not slot.current:
        return False
    if not exited_by_itself(slot.newest):
        return is_job_task_lost_for_good(state, slot)
    return restart_at(slot.newest, slot.tasks, state.restart_policy_of(slot.newest)) is None


def _stop_tasks(slots: Iterable[Slot], *, also_ended: bool = False) -> list[Change]:
    return [stop_task(task) for slot in slots for task in slot.current if also_ended or not is_ended(task)]
