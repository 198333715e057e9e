"""Runs the canary of a service: extra tasks that try a new revision in slots of their own, beside the replicas.

The controllers treat a canary like a second service whose update never ends (`canary_as_service`). So its tasks are
restarted and moved like all others, and fail like the new tasks of an update. `service promote` starts an update of the
regular replicas to the canary's revision, and the canary's tasks keep serving until that update ends.

The service keeps its spec, so scaling, Docker's clients and Compose files need not know of canaries.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import count, islice

from swarm.specs.scheduling.modes import current_replicas
from swarm.v1.types_pb2 import (
    FAILURE_ACTION_ROLLBACK,
    UPDATE_CAUSE_FAILURE,
    UPDATE_STATE_PAUSED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_UPDATING,
    Service,
    UpdateStatus,
)

from orchestrator.core.controllers.modes.replicated import scale_down_order
from orchestrator.core.controllers.pace import HandoverLimiter
from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, ServiceView, Slot, stop_task
from orchestrator.core.controllers.slots import reconcile_slot
from orchestrator.core.controllers.updates import update_failure_in_slots
from orchestrator.core.queries.update_status import set_update_status
from orchestrator.core.services.alert_watch import start_or_time_out_alert_watch
from orchestrator.core.services.update_defaults import effective_failure_action
from orchestrator.core.store import Change, Decision, Update, copy_of, earliest
from orchestrator.core.store.states import is_serving
from orchestrator.core.store.task_table import SlotKey


def canary_as_service[StateT: ServiceState](state: StateT) -> StateT | None:
    """The service's canary, presented as a separate service whose update never ends. None if there is no canary."""
    canary = state.service.canary
    revision = state.snapshot.revisions.get(canary.revision_id)
    if revision is None:
        return None
    service = copy_of(state.service)
    service.revision_id, service.waiting = revision.id, False
    service.spec.task.CopyFrom(revision.spec.task)
    service.spec.ClearField("autoscale")
    if service.spec.mode.replicated.replicas:  # scaling to 0 stops the canary too
        service.spec.mode.replicated.replicas = canary.tasks
    update = UPDATE_STATE_PAUSED if canary.failure else UPDATE_STATE_UPDATING
    service.update_status.CopyFrom(UpdateStatus(state=update, started_at=canary.started_at))
    return replace(state, service=service, revision=revision, is_canary=True)


def reconcile_canary(own: ServiceView, slots: Sequence[Slot], opened: Collection[SlotKey]) -> Decision:
    """Creates, replaces and stops the tasks of a service's canary.

    `slots` are all slots that this round reconciles. `opened` has the keys of the slots in which the same round creates
    regular replicas, so the canary cannot use them."""
    current = [slot for slot in slots if slot.is_canary]
    view = canary_as_service(own)
    if view is None:
        return Decision(
            tuple(
                stop_task(task)
                for slot in current
                if not _keeps_serving_after_promotion(own, slot)
                for task in slot.current
            )
        )
    wanted = view.service.spec.mode.replicated.replicas
    fitting = scale_down_order(view, [slot for slot in current if not view.is_outdated(slot.newest)])
    stay = fitting[max(0, len(fitting) - wanted) :]
    canary = own.service.canary
    if not canary.failure and (
        what := update_failure_in_slots(view, stay, wanted) or canary.alert_watch.verdict.failure
    ):
        return Decision((Update(_with_failed_canary(own, what)),))
    kept = {slot.key for slot in stay}
    changes: list[Change] = [stop_task(task) for slot in current if slot.key not in kept for task in slot.current]
    busy = {*opened, *(slot.key for slot in slots if slot.current or slot.leaving)}
    above = count(current_replicas(own.service) + 1)
    free = (number for number in above if number not in busy and number not in own.idle)
    changes += [view.new_task(number, opens_slot=True) for number in islice(free, wanted - len(stay))]
    limiter = HandoverLimiter(replace(view, idle=()), stay)
    decisions = [reconcile_slot(view, slot, limiter) for slot in stay]
    changes += [change for decision in decisions for change in decision.changes]
    if len(stay) == wanted and all(is_serving(slot.newest) for slot in stay):
        decisions.append(watched := _advance_wait_for_alert_verdict(own))
        changes += watched.changes
    return Decision(tuple(changes), earliest([decision.wake_at for decision in decisions]))


def _advance_wait_for_alert_verdict(view: ServiceView) -> Decision:
    """Begins or continues the wait until the stack's alerts pass or fail the canary.

    Call this only when all tasks of the canary are serving."""
    changed = copy_of(view.service)
    deadline = start_or_time_out_alert_watch(view.snapshot, changed, view.now)
    return Decision(() if changed == view.service else (Update(changed),), deadline)


def _keeps_serving_after_promotion(view: ServiceView, slot: Slot) -> bool:
    """Whether a task of a promoted canary keeps serving while the regular replicas are updated."""
    task = slot.newest
    is_useful = is_serving(task) and not task.verdict.failure and view.node_condition(task) is NodeCondition.OK
    is_promoted = view.service.update_status.state == UPDATE_STATE_UPDATING and not view.is_outdated(task)
    return is_promoted and is_useful and not slot.older and view.service.spec.mode.replicated.replicas > 0


def _with_failed_canary(view: ServiceView, what: str) -> Service:
    """A copy of the service after its canary has failed. The failure action pauses the canary, or rolls it back."""
    service = copy_of(view.service)
    if effective_failure_action(view.snapshot, service.spec) != FAILURE_ACTION_ROLLBACK:
        service.canary.failure = what
        return service
    set_update_status(service, UPDATE_STATE_ROLLBACK_COMPLETED, view.now, cause=UPDATE_CAUSE_FAILURE, reason=what)
    service.update_status.started_at.CopyFrom(service.canary.started_at)
    service.update_status.message = f"canary {service.update_status.message}"
    service.ClearField("canary")
    service.previous_revision_id = ""  # as after a failed update: a late `service rollback` must not go back further
    return service
