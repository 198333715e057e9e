"""Reconciles one service: scales it, continues its update and canary, restarts its tasks, and removes its old tasks.

A *pod* is a main service and its sidecars, whose tasks run together. For a service without sidecars, the pod is just
that service.
"""

from collections.abc import Callable

from swarm.specs.storage.writers import project_paths
from swarm.v1.types_pb2 import TASK_STATE_RUNNING, Service, Task

from orchestrator.core.controllers.agenda import Agenda
from orchestrator.core.controllers.canaries import reconcile_canary
from orchestrator.core.controllers.dependencies import HOOK_POLL, is_helm_post_hook, unmet_dependency
from orchestrator.core.controllers.losses import ReplacementBudget
from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.modes.stopped import restore_stop_expires_at, shorten_grace_for_restore, with_stopped
from orchestrator.core.controllers.one_offs import one_off_removal_time
from orchestrator.core.controllers.pace import HandoverLimiter
from orchestrator.core.controllers.pods.tasks import reconcile_sidecar, update_sidecar_lists
from orchestrator.core.controllers.pods.updates import sync_update_statuses_in_pod
from orchestrator.core.controllers.reaper import reap_service
from orchestrator.core.controllers.service_view import ServiceView, Slot
from orchestrator.core.controllers.slots import reconcile_slot
from orchestrator.core.controllers.updates import UpdateDecision, reconcile_update
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.queries.roles import is_database
from orchestrator.core.services.update_defaults import is_urgent_rollback
from orchestrator.core.services.upgrades import may_lose_last_on_full_host
from orchestrator.core.store import Create, Decision, Snapshot, Update, copy_of, earliest
from orchestrator.core.volumes.anonymous import (
    is_database_task,
    mark_abandoned_successors,
    update_interchangeable_flags,
)


def reconcile_service(
    snapshot: Snapshot,
    service_id: str,
    now: float,
    agenda: Agenda,
    *,
    new_id: Callable[[], str],
    budget: ReplacementBudget,
    room: int,
) -> Decision:
    """Decides the changes for one service, and when to look at it again. `now` is the wall-clock time.

    A service that is being removed needs only `reap_service`."""
    keys = agenda.begin_round(snapshot, service_id)
    service = snapshot.services[service_id]
    revision = snapshot.revisions.get(service.revision_id)
    reaped = reap_service(snapshot, service_id, keys)
    if revision is None:
        return reaped
    if (remove_at := one_off_removal_time(snapshot, service)) is not None and remove_at <= now:
        removed = copy_of(service)
        removed.removing = True
        return Decision((Update(removed),))
    view = ServiceView(
        snapshot, service, revision, now, new_id, budget, keys, agenda.idle, room, agenda.first_awake_slot()
    )
    decision = _reconcile_service_and_tasks(view, agenda)
    return Decision(decision.changes + reaped.changes, earliest([decision.wake_at, remove_at]))


def _are_dependencies_newly_met(view: ServiceView, service: Service) -> bool:
    return service.waiting and not service.stopped and unmet_dependency(view.snapshot, service, view.now) is None


def _reconcile_service_and_tasks(view: ServiceView, agenda: Agenda) -> Decision:
    service, slots = view.service, view.slots(view.keys)
    if (at := restore_stop_expires_at(service)) is not None and at <= view.now:
        return Decision((Update(with_stopped(service, False)),))
    if _are_dependencies_newly_met(view, service):
        released = copy_of(service)
        released.waiting = False
        return Decision((Update(released),))  # the next round deploys the service
    if (
        renewed := shorten_grace_for_restore(view, slots)
        or _skip_connection_draining(service, slots)
        or _copy_project_paths_to_tasks(service, slots)
        or _mark_interchangeable_tasks(view, slots)
        or _mark_database_tasks(view, slots)
    ):
        agenda.reopen_slots(slots)
        return Decision(tuple(renewed))
    return _reconcile_pod(view, slots, agenda)


def _skip_connection_draining(service: Service, slots: list[Slot]) -> list[Update]:
    """During an urgent rollback, marks the stopping tasks so that their stop signal does not wait for open connections.

    A rollback is urgent if most requests fail. Clients that stayed connected to these tasks would keep getting errors."""
    leaving = (task for slot in slots for task in slot.leaving) if is_urgent_rollback(service) else ()
    tasks = [
        copy_of(task) for task in leaving if task.revision_id != service.revision_id and not task.drops_connections
    ]
    for task in tasks:
        task.drops_connections = True
    return list(map(Update, tasks))


def _mark_interchangeable_tasks(view: ServiceView, slots: list[Slot]) -> list[Update]:
    """Records in each task whether the service's replicas are interchangeable.

    If they are, a new task may start with empty anonymous volumes instead of inheriting those of its slot."""
    return update_interchangeable_flags(view.snapshot, view.service, [task for slot in slots for task in slot.current])


def _mark_database_tasks(view: ServiceView, slots: list[Slot]) -> list[Update]:
    """Gives the priority of a database to the running tasks that started before their service was known to be one."""
    snapshot, service = view.snapshot, view.service
    if not slots or not is_database(snapshot, service):
        return []
    running = (task for slot in slots for task in slot.current if task.status.state == TASK_STATE_RUNNING)
    tasks = [
        copy_of(task)
        for task in running
        if not task.is_database
        and is_database_task(service, task)
        and may_lose_last_on_full_host(snapshot, (snapshot.revisions.get(task.revision_id) or service).spec)
    ]
    for task in tasks:
        task.is_database = True
    return list(map(Update, tasks))


def _copy_project_paths_to_tasks(service: Service, slots: list[Slot]) -> list[Update]:
    """Copies the service's project paths to its running tasks.

    A *project path* is the target of a writable bind mount from the project's directory in the Compose file. The task does
    not get that mount; it has its image's files at that path. A deployment can change these paths without replacing tasks.
    A node knows only the spec that a task started with, so the new paths must be stored in the task itself."""
    paths = project_paths(service.spec)
    running = (task for slot in slots for task in slot.current if task.status.state == TASK_STATE_RUNNING)
    tasks = [copy_of(task) for task in running if task.project_paths != paths]
    for task in tasks:
        task.project_paths[:] = paths
    return list(map(Update, tasks))


def _reconcile_pod(view: ServiceView, slots: list[Slot], agenda: Agenda) -> Decision:
    if (main := main_service_of(view.snapshot, view.service.id)) is not None:
        return reconcile_sidecar(view, main)
    if any(_are_dependencies_newly_met(view, sidecar) for sidecar in view.sidecars):
        return Decision()  # this round releases the sidecar, and the next one deploys the whole pod
    if corrections := (*update_sidecar_lists(view, slots), *sync_update_statuses_in_pod(view, slots)):
        agenda.reopen_slots(slots)
        return Decision(corrections)  # all else depends on them
    return _reconcile_slots_update_and_canary(view, slots, agenda)


def _reconcile_slots_update_and_canary(view: ServiceView, slots: list[Slot], agenda: Agenda) -> Decision:
    service, mode = view.service, mode_of(view.service)
    if service.waiting and not service.stopped:
        replicas = [slot for slot in slots if slot.current and not slot.is_canary]
        changes, stay, wake_at = mode.arrange_slots_while_waiting(view, replicas)
        if is_helm_post_hook(service):
            wake_at = earliest([wake_at, view.now + HOOK_POLL])
        update = UpdateDecision()
    else:
        changes, stay, wake_at = mode.arrange_slots(view, slots)
        # Skip the slots that the update changes: a slot gets at most one new task in each round.
        update = reconcile_update(view, stay) if mode.updates_slots else UpdateDecision()
    if update.has_failed:
        return update  # no failed task may take over; the changed service gets a new round
    opened = {each.object.slot for each in changes if isinstance(each, Create) and isinstance(each.object, Task)}
    # A round may write the service only once.
    is_written = any(isinstance(change, Update) for change in update.changes)
    canary = Decision() if service.stopped or is_written else reconcile_canary(view, slots, opened)
    changes += [*update.changes, *canary.changes]
    wakes: list[float | None] = [wake_at, update.wake_at, canary.wake_at]
    limiter = HandoverLimiter(view, stay)
    for slot in stay:
        changes += mark_abandoned_successors(slot.tasks)
        if slot.key not in update.begun:
            decision = reconcile_slot(view, slot, limiter)
            changes += decision.changes
            wakes.append(decision.wake_at)
    wakes.append(limiter.disruption_budget.next_unblock_at())
    if mode.skips_idle_slots:
        agenda.finish_round(view, slots, limiter)
    return Decision(tuple(changes), earliest(wakes))
