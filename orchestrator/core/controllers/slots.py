"""Reconciles one slot: restarts and replaces its tasks.

A task's *successor* is the next task of its slot. There are three ways to replace a task by its successor. The desired
states of the slot's tasks show which one is under way, so a new leader can continue it.

* *Prepared* (stop-first updates, drained nodes): the successor's desired state is READY. Its node prepares it while the old
  task still serves. When it is ready and the `HandoverLimiter` allows it, the old task stops. Then the successor's desired
  state becomes RUNNING. If the successor cannot be prepared, the old task keeps running, also on a drained node.
  It stops only if its volume moves, or its node cannot wait (`ServiceState.must_stop_even_without_successor`).
* *Start-first*: the successor's desired state is RUNNING from the beginning. The old task stops when the successor has
  outlived its monitor period. If no node has room for both, the scheduler makes the successor a prepared one.
* *Immediate* (failed tasks, lost nodes): the old task is marked for shutdown. The successor's desired state is RUNNING,
  or READY if it must wait for a stopping task (`overlaps`). `outages` has the exceptions for nodes that may return.

A task with data in an anonymous volume always stops first. The old task may first write to that volume after its successor
was created, even while it is stopping. A successor that has not taken over yet is then replaced by one that inherits the
volume. Likewise, once the old task writes to a bind-mounted directory of its host, a successor on another node is stopped.

If a network has no free address, a successor can neither be prepared nor started first. The old task stops when the limiter
allows it, and the successor gets its address.

Start-first waits for the monitor period, unlike in Docker, so that a version that crashes after a second causes no outage.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from swarm.basics.clock import seconds_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.writers import shared_mounts
from swarm.v1.types_pb2 import (
    TASK_STATE_ASSIGNED,
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    UPDATE_ORDER_START_FIRST,
    UPDATE_ORDER_STOP_FIRST,
    UPDATE_STATE_PAUSED,
    Task,
    TaskState,
    UpdateOrder,
)

from orchestrator.core.controllers.outages import (
    is_stateless_on_silent_node,
    is_tied_to_node,
    replacement_due_at,
    serves_while_unfit,
    stays_wanted_in_outage,
    time_to_drop_successor,
)
from orchestrator.core.controllers.overlaps import (
    is_replacement_waiting_for_stop,
    is_update_waiting_for_stop,
    must_wait_for_stopping_tasks,
)
from orchestrator.core.controllers.pace import HandoverLimiter, is_error_rate_measurable, monitor_period_ends_at
from orchestrator.core.controllers.pods.tasks import has_prepared_sidecars
from orchestrator.core.controllers.service_view import NodeCondition, ServiceView, Slot, stop_task
from orchestrator.core.queries.restarts import exited_by_itself, failures_in_a_row, restart_at, restart_backoff_seconds
from orchestrator.core.queries.update_status import is_paused
from orchestrator.core.services.update_defaults import active_update_config, sidecar_forces_stop_first
from orchestrator.core.store import Change, Create, Decision, Remove, SetDesiredState, earliest, kinds
from orchestrator.core.store.states import (
    has_run,
    is_ended,
    is_healthy,
    is_live,
    is_serving,
    is_unplaceable,
    waits_for_predecessors_address,
)
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.directories import directories_pinning_task

# The seconds that a task which must leave its node may keep serving while its successor is prepared.
DRAIN_GRACE_PERIOD = 30.0


_NOTHING = Decision()


@dataclass
class _SlotPlan:
    """Collects the changes for one slot, and the times at which to look at it again."""

    changes: list[Change] = field(default_factory=list)
    wakes: list[float | None] = field(default_factory=list)

    def decision(self) -> Decision:
        return Decision(tuple(self.changes), earliest(self.wakes))


def reconcile_slot(view: ServiceView, slot: Slot, limiter: HandoverLimiter) -> Decision:
    """Restarts exited tasks, continues replacements, and replaces tasks on lost or drained nodes.

    It does not begin updates: `reconcile_update` decides about these for the whole service."""
    if not slot.current or needs_no_action(view, slot):
        return _NOTHING
    plan = _SlotPlan()
    if slot.older and (at := time_to_drop_successor(view, slot.newest, slot.older[-1])) is not None:
        dropped = stop_task(slot.newest) if slot.newest.node_id else Remove(kinds.TASK, slot.newest.id)
        return Decision((dropped,)) if at <= view.now else Decision(wake_at=at)
    if _must_drop_successor_of_paused_update(view, slot):
        return Decision((stop_task(slot.newest),))
    if _is_rejected_task_of_paused_update(view, slot.newest) and (revision_id := _newest_working_old_revision(view)):
        successor = view.new_task(slot.key, revision_id=revision_id, desired=_desired_state_of_replacement(view, slot))
        return Decision((*map(stop_task, slot.current), successor))
    newest, older = slot.newest, list(_keep_or_stop_older_tasks(view, slot, plan))
    keeper = next((task for task in reversed(older) if not view.is_outdated(task)), None)
    if keeper is not None and view.is_outdated(newest):
        # The update was reverted during the replacement, so the old task has the wanted spec again.
        plan.changes += [stop_task(task) for task in slot.current if task.id != keeper.id]
        return plan.decision()
    # The newest task may wait for the volume, which leaves only when all its tasks have stopped.
    plan.changes += [stop_task(task) for task in older if view.node_condition(task) is NodeCondition.DATA_MOVING]
    older = [task for task in older if view.node_condition(task) is not NodeCondition.DATA_MOVING]
    condition = view.node_condition(newest)
    if is_ended(newest):
        _restart_exited_task_if_due(view, slot, older, plan, limiter)
    elif condition in (NodeCondition.LOST, NodeCondition.GONE):
        _replace_task_on_lost_node(view, slot, newest, older, plan)
    elif condition is NodeCondition.DATA_MOVING:
        plan.changes += [stop_task(newest), _create_successor(view, slot, newest, older, newest.consecutive_failures)]
    elif condition is NodeCondition.DRAINING:
        _replace_task_on_draining_node(view, slot, newest, older, plan)
    else:
        _advance_takeover(view, slot, older, plan, limiter)
    return plan.decision()


def _advance_takeover(
    view: ServiceView, slot: Slot, older: list[Task], plan: _SlotPlan, limiter: HandoverLimiter
) -> None:
    """Takes the next step in replacing the slot's older tasks by its newest one.

    The newest task's node must be up and not draining."""
    newest = slot.newest
    if _would_successor_miss_data(view, slot, older):
        plan.changes += (
            [stop_task(newest)] if older else [stop_task(newest), _create_successor(view, slot, newest, older, 0)]
        )
    elif older:
        _stop_older_tasks_or_stuck_successor(view, newest, older, plan, limiter)
    elif (
        newest.desired_state == TASK_STATE_READY
        and newest.node_id
        and any(map(view.must_wait_for_node_of, slot.leaving))
    ):
        # Only a task without a node can show why it waits.
        plan.changes += _stop_successor_and_replace_if_prepared(view, slot, _revision_for_successor(view, newest))
    elif newest.desired_state == TASK_STATE_READY and not slot.leaving and not plan.changes:
        plan.changes.append(SetDesiredState(newest.id, TASK_STATE_RUNNING))


def needs_no_action(view: ServiceView, slot: Slot) -> bool:
    """Whether the slot has a single task that needs no restart or replacement. This quick check covers nearly all
    slots."""
    newest = slot.newest
    return (
        len(slot.current) == 1
        and newest.desired_state == TASK_STATE_RUNNING
        and view.node_condition(newest) is NodeCondition.OK
        and (not is_ended(newest) or restart_at(newest, slot.tasks, view.restart_policy_of(newest)) is None)
        and not _is_rejected_task_of_paused_update(view, newest)
    )


def _keep_or_stop_older_tasks(view: ServiceView, slot: Slot, plan: _SlotPlan) -> Iterator[Task]:
    """Yields the older tasks that can keep serving until the newest is ready. Stops the others."""
    for task in slot.older:
        if stays_wanted_in_outage(view, task, slot.newest):
            yield task
        elif (
            is_ended(task)
            or task.status.state < TASK_STATE_RUNNING
            or view.node_condition(task) in (NodeCondition.LOST, NodeCondition.GONE)
        ):
            plan.changes.append(stop_task(task))
        else:
            yield task


def _would_successor_miss_data(view: ServiceView, slot: Slot, older: list[Task]) -> bool:
    """Whether the newest task has not taken over yet, and would miss data that the old task has written meanwhile."""
    newest = slot.newest
    is_placed = newest.status.state >= TASK_STATE_ASSIGNED
    is_apart = is_placed and any(
        each.data.node_id != newest.node_id for each in directories_pinning_task(view.snapshot, newest)
    )
    if newest.desired_state == TASK_STATE_RUNNING:
        return bool(older) and (is_apart or view.has_anonymous_data_in_slot(slot.key))
    return is_apart or (is_placed and anonymous.was_placed_without_its_data(view.snapshot, newest, view.now))


def _must_drop_successor_of_paused_update(view: ServiceView, slot: Slot) -> bool:
    """Whether the slot's new task must stop and the old one stay, because the update paused before the new one
    worked."""
    if (
        not slot.older
        or not is_paused(view.service)
        or view.is_outdated(slot.newest)
        or not view.is_outdated(slot.older[-1])
    ):
        return False
    newest = slot.newest
    has_good_verdict = newest.HasField("verdict") and not newest.verdict.failure
    has_passed = has_good_verdict or not is_error_rate_measurable(view.service, newest)
    return newest.desired_state == TASK_STATE_READY or not is_healthy(newest) or not has_passed


def _is_rejected_task_of_paused_update(view: ServiceView, task: Task) -> bool:
    """Whether the service's update is paused, and this new task was rejected for too many 5xx responses.

    Such a task is replaced by one of the old version. False for a canary's task, because a paused canary gets no
    requests anyway."""
    is_bad = task.HasField("verdict") and bool(task.verdict.failure) and not task.canary
    return is_bad and view.service.update_status.state == UPDATE_STATE_PAUSED and not view.is_outdated(task)


def _newest_working_old_revision(view: ServiceView) -> str:
    """The id of the newest old revision that still has a serving task, and whose secrets and other objects still exist.

    Empty if there is none."""
    tasks = view.snapshot.tasks.of_service(view.service.id)
    serving = {task.revision_id for task in tasks if is_serving(task) and not task.canary and not task.verdict.failure}
    old = [
        view.snapshot.revisions[id_]
        for id_ in serving
        if view.is_revision_outdated(id_) and id_ in view.snapshot.revisions
    ]
    usable = [revision for revision in old if not view.snapshot.describe_missing_object(revision.spec.task)]
    return max(usable, key=lambda revision: revision.number).id if usable else ""


def _restart_exited_task_if_due(
    view: ServiceView, slot: Slot, older: list[Task], plan: _SlotPlan, limiter: HandoverLimiter
) -> None:
    newest = slot.newest
    at = restart_at(newest, slot.tasks, view.restart_policy_of(newest))
    if (
        _enforce_drain_deadline(view, newest, older, plan, limiter)
        and at is None
        and not newest.status.HasField("running_since")
    ):
        # The old task still runs and its replacement never started, so keep retrying whatever the restart policy says.
        at = seconds_of(newest.status.recorded_at) + restart_backoff_seconds(failures_in_a_row(newest))
    if at is None:
        return
    if at > view.now:
        plan.wakes.append(at)
        return
    failures = failures_in_a_row(newest) if exited_by_itself(newest) else 0
    successor = _create_successor(view, slot, newest, older, failures)
    assert isinstance(successor.object, Task)
    successor.object.pod_id = _inherited_pod_id(view, newest)
    plan.changes += [stop_task(newest), successor]


def _inherited_pod_id(view: ServiceView, exited: Task) -> str:
    """The `Task.pod_id` for the successor of an exited task.

    The id names the volumes that the task shares with its sidecars, so the successor keeps their files. Empty if
    nothing is shared, and for a job, because each attempt of a job starts with empty volumes."""
    mounts = (view.snapshot.revisions.get(exited.revision_id) or view.revision).spec.task.container.mounts
    shares = bool(exited.sidecars) or any(mount.volume.shared_as for mount in mounts)
    if not shares or is_job(view.service.spec):
        return ""
    return exited.pod_id or (exited.id if has_run(exited) else "")


def _replace_task_on_lost_node(view: ServiceView, slot: Slot, newest: Task, older: list[Task], plan: _SlotPlan) -> None:
    if (at := replacement_due_at(view, newest)) > view.now:
        plan.wakes.append(at)
    elif not view.budget.try_take_token():
        plan.wakes.append(view.budget.next_token_at())
    elif not older and view.node_condition(newest) is NodeCondition.LOST and is_tied_to_node(view, newest):
        plan.changes += _create_successor_beside_old(
            view, slot, _revision_for_successor(view, newest), UPDATE_ORDER_STOP_FIRST
        )
    elif not older and is_stateless_on_silent_node(view, newest):
        plan.changes += _create_successor_beside_old(
            view, slot, _revision_for_successor(view, newest), UPDATE_ORDER_START_FIRST
        )
    elif not older and serves_while_unfit(view, newest):
        plan.changes += _create_successor_beside_old(
            view, slot, _revision_for_successor(view, newest), _update_order_for_drain(view, newest)
        )
    else:
        plan.changes += [stop_task(newest), _create_successor(view, slot, newest, older, newest.consecutive_failures)]


def _replace_task_on_draining_node(
    view: ServiceView, slot: Slot, newest: Task, older: list[Task], plan: _SlotPlan
) -> None:
    if older:
        plan.changes += _stop_successor_and_replace_if_prepared(view, slot, _revision_for_successor(view, newest))
    elif newest.status.state < TASK_STATE_RUNNING:
        plan.changes += [stop_task(newest), _create_successor(view, slot, newest, older, newest.consecutive_failures)]
    else:
        plan.changes += _create_successor_beside_old(
            view, slot, _revision_for_successor(view, newest), _update_order_for_drain(view, newest)
        )


def _update_order_for_drain(view: ServiceView, task: Task) -> UpdateOrder.ValueType:
    """The order, start-first or stop-first, in which a task on a drained node is replaced.

    This is the service's update order. If the service has none and the host shuts down, the order is start-first, so that a
    single replica keeps serving. Jobs, and tasks that would write to the same files as their successor, still stop first."""
    order = active_update_config(view.service).order or view.default_order
    if order or not view.is_shutting_down(task) or is_job(view.service.spec):
        return order
    mounts = (view.snapshot.revisions.get(task.revision_id) or view.revision).spec.task.container.mounts
    return order if shared_mounts(mounts) else UPDATE_ORDER_START_FIRST


def _stop_older_tasks_or_stuck_successor(
    view: ServiceView, newest: Task, older: list[Task], plan: _SlotPlan, limiter: HandoverLimiter
) -> None:
    """Stops the older tasks if the newest can take over. Until then they keep serving."""
    if newest.slot and newest.node_id and (is_unplaceable(newest) or waits_for_predecessors_address(newest)):
        plan.changes.append(stop_task(newest))  # rebalancing chose its node, but there is no room for both tasks
    elif _try_reserve_takeover(view, newest, older, plan, limiter):
        plan.changes += [stop_task(task) for task in older]
    else:
        _enforce_drain_deadline(view, newest, older, plan, limiter)


def _enforce_drain_deadline(
    view: ServiceView, newest: Task, older: list[Task], plan: _SlotPlan, limiter: HandoverLimiter
) -> bool:
    """Stops each old task on a draining node that must stop even without a successor, if its drain deadline has passed.

    It stops sooner if no node can take the successor. The disruption budget may delay the stop, but not past the deadline if
    the host is shutting down. Returns whether any of the `older` tasks is on a draining node."""
    drained = [task for task in older if view.node_condition(task) is NodeCondition.DRAINING]
    for task in filter(view.must_stop_even_without_successor, drained):
        ends = _drain_deadline(view, task, newest)
        if not is_unplaceable(newest) and view.now < ends:
            plan.wakes.append(ends)
        elif limiter.disruption_budget.try_reserve_stop(task) or (view.is_shutting_down(task) and view.now >= ends):
            plan.changes.append(stop_task(task))
        elif view.is_shutting_down(task):
            plan.wakes.append(ends)
    return bool(drained)


def _drain_deadline(view: ServiceView, drained: Task, newest: Task) -> float:
    """When a task that must leave its node has to stop: DRAIN_GRACE_PERIOD after its first successor was created.

    If a successor has failed, the first one may no longer be in the store. Then the period starts at the node's last change."""
    retried = newest.consecutive_failures > 0
    since = view.snapshot.nodes[drained.node_id].meta.updated_at if retried else newest.meta.created_at
    return seconds_of(since) + DRAIN_GRACE_PERIOD


def _try_reserve_takeover(
    view: ServiceView, newest: Task, older: list[Task], plan: _SlotPlan, limiter: HandoverLimiter
) -> bool:
    if newest.desired_state == TASK_STATE_READY or newest.lease or waits_for_predecessors_address(newest):
        is_prepared = newest.status.state >= TASK_STATE_READY and has_prepared_sidecars(view.snapshot, newest)
        if (is_prepared or waits_for_predecessors_address(newest)) and limiter.try_reserve_handover(older[-1], newest):
            return True
        plan.wakes.append(limiter.next_at)
        return False
    if not is_healthy(newest):
        return False
    at = max(monitor_period_ends_at(view.service, newest), view.crash_watch_ends_at or 0.0)
    plan.wakes.append(at if at > view.now else None)
    return at <= view.now


def _create_successor(view: ServiceView, slot: Slot, old: Task, older: list[Task], failures: int) -> Create:
    """Creates the task that replaces `old`, which is marked for shutdown."""
    desired = _desired_state_of_retry(view, slot, old) if older else _desired_state_of_replacement(view, slot)
    return view.new_task(
        slot.key, revision_id=_revision_for_successor(view, old), desired=desired, consecutive_failures=failures
    )


def _desired_state_of_replacement(view: ServiceView, slot: Slot) -> TaskState.ValueType:
    """The desired state of a new task in a slot whose other tasks are all being stopped.

    It is READY if the task must wait until they have stopped, and RUNNING otherwise."""
    stopping = [*slot.leaving, *(task for task in slot.current if _may_still_be_running(view, task))]
    return TASK_STATE_READY if must_wait_for_stopping_tasks(view, slot, stopping) else TASK_STATE_RUNNING


def _may_still_be_running(view: ServiceView, task: Task) -> bool:
    return is_live(task) and task.status.state >= TASK_STATE_ASSIGNED and not view.no_longer_blocks_successor(task)


def _create_successor_beside_old(
    view: ServiceView, slot: Slot, revision_id: str, order: UpdateOrder.ValueType
) -> list[Change]:
    """Creates a successor while the old task keeps serving.

    The successor starts at once if the order is start-first and two tasks may run together; otherwise it waits in
    READY. Returns no change if the slot must first wait for its stopping tasks."""
    runs_once = view.never_overlaps_tasks or any(task.lease for task in slot.current)
    if order != UPDATE_ORDER_START_FIRST or runs_once or any(map(sidecar_forces_stop_first, view.sidecars)):
        return [view.new_task(slot.key, revision_id=revision_id, desired=TASK_STATE_READY)]
    if reason := view.why_anonymous_data_forces_stop_first(slot.key):
        prepared = view.new_task(slot.key, revision_id=revision_id, desired=TASK_STATE_READY)
        assert isinstance(prepared.object, Task)
        prepared.object.stop_first_reason = reason
        return [prepared]
    is_update = not revision_id and view.is_outdated(slot.newest)
    if is_replacement_waiting_for_stop(view, slot) or (is_update and is_update_waiting_for_stop(view, slot)):
        return []
    return [view.new_task(slot.key, revision_id=revision_id)]


def _stop_successor_and_replace_if_prepared(view: ServiceView, slot: Slot, revision_id: str) -> list[Change]:
    """Replaces the newest task, which has not taken over yet, by another successor."""
    newest = slot.newest
    if newest.desired_state == TASK_STATE_READY:
        return [
            stop_task(newest),
            view.new_task(slot.key, revision_id=revision_id, desired=_desired_state_of_retry(view, slot, newest)),
        ]
    return [stop_task(newest)]  # it may run already, so the next successor may have to wait until it has stopped


def _desired_state_of_retry(view: ServiceView, slot: Slot, successor: Task) -> TaskState.ValueType:
    """The desired state of the task that replaces a failed or outdated `successor`.

    READY if the new task must inherit an anonymous volume. RUNNING if `successor` had to fall back to stop-first, for example
    because no node had room for both tasks; the new task then tries start-first again. Otherwise that of `successor`."""
    if view.why_anonymous_data_forces_stop_first(slot.key):
        return TASK_STATE_READY
    return TASK_STATE_RUNNING if successor.stop_first_reason else successor.desired_state


def begin_slot_update(view: ServiceView, slot: Slot, order: UpdateOrder.ValueType) -> list[Change]:
    """Returns the changes that begin to replace a slot's newest task by a task of the service's current revision.

    Empty if the slot must first wait for its stopping tasks."""
    newest = slot.newest
    if slot.older and newest.desired_state == TASK_STATE_RUNNING and newest.status.state < TASK_STATE_ASSIGNED:
        # In one step, or a drain that waits would create a successor with the old spec again and again.
        return [stop_task(newest), *_create_successor_beside_old(view, slot, "", order)]
    if slot.older:  # the previous update has not finished in this slot
        return _stop_successor_and_replace_if_prepared(view, slot, "")
    if is_ended(newest) or newest.status.state < TASK_STATE_ASSIGNED:
        return [stop_task(newest), view.new_task(slot.key, desired=_desired_state_of_replacement(view, slot))]
    return _create_successor_beside_old(view, slot, "", order)


def _revision_for_successor(view: ServiceView, old: Task) -> str:
    """The id of the revision for the task that replaces `old`. Empty means the service's current revision.

    If `old` has an old spec, its replacement keeps that spec. Otherwise restarts would roll out an update that is paused. A
    job's tasks always get the current spec."""
    is_old = view.has_old_spec(old) or bool(view.outdated_sidecar_ids(old))
    return old.revision_id if is_old and not is_job(view.service.spec) else ""
