"""Gives each task of a pod's main service one task of each sidecar.

A *pod* is a main service and its sidecars. A sidecar task's *partner* is the main task that it runs beside. The sidecar is
created when its partner has a node, starts when the partner is allowed to start, and stops with the partner. If the sidecar
exits, its own restart policy decides whether it restarts beside the same partner.

A sidecar that is added to a running pod, or that already ran before the services formed a pod, is listed in
`Task.sidecars` only once it is healthy. So adding a sidecar neither restarts the partner nor interrupts its traffic.
"""

from collections.abc import Iterator

from swarm.v1.types_pb2 import (
    TASK_STATE_ASSIGNED,
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    TASK_STATE_STARTING,
    Service,
    Task,
)

from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, ServiceView, Slot, stop_task
from orchestrator.core.queries.pods import sidecar_revisions_of, sidecar_task
from orchestrator.core.queries.restarts import exited_by_itself, failures_in_a_row, restart_at
from orchestrator.core.store import Change, Decision, SetDesiredState, Snapshot, Update, copy_of, earliest
from orchestrator.core.store.states import is_ended, is_healthy, is_live, is_wanted
from orchestrator.core.store.task_table import slot_key


def reconcile_sidecar(view: ServiceView, main: Service) -> Decision:
    """Creates, restarts and stops a sidecar service's tasks, so that each task of `main` has one.

    For a sidecar, this runs instead of the controllers for modes, updates and slots."""
    tasks = view.snapshot.tasks
    alone = {task.id: task for task in tasks.of_service(main.id) if is_live(task) and _is_assigned_to_node(task)}
    nodes = {task.node_id for task in alone.values()}
    unreported: set[str] = set()  # nodes that have yet to say which partner a running task has joined
    decisions = []
    for task in sorted(filter(is_wanted, tasks.of_service(view.service.id)), key=lambda task: not task.partner_id):
        partner_id = task.partner_id or task.status.partner_id
        if partner_id in alone and alone[partner_id].node_id == task.node_id:  # a node may report any partner
            partner = alone.pop(partner_id)
            decisions.append(
                _reconcile_sidecar_task(view, task, partner) if task.partner_id else _adopt_sidecar_task(task, partner)
            )
        elif not partner_id and is_live(task) and task.status.state >= TASK_STATE_STARTING and task.node_id in nodes:
            unreported.add(task.node_id)
        else:
            decisions.append(Decision((stop_task(task),)))
    changes = [change for decision in decisions for change in decision.changes]
    for partner in alone.values():
        listed = sidecar_revisions_of(view.snapshot, partner).get(view.service.id)
        if listed is not None or not (view.service.waiting or partner.node_id in unreported):
            changes.append(_create_sidecar_task(view, partner, (listed or view.revision).id))
    return Decision(tuple(changes), earliest([decision.wake_at for decision in decisions]))


def _is_assigned_to_node(task: Task) -> bool:
    return task.status.state >= TASK_STATE_ASSIGNED


def _adopt_sidecar_task(task: Task, partner: Task) -> Decision:
    """Records `partner` as the main task of a sidecar task that has none yet.

    Such a task started before the services formed a pod, beside any main task. So it takes that task's slot number."""
    adopted = copy_of(task)
    adopted.partner_id, adopted.slot, adopted.canary = partner.id, partner.slot, partner.canary
    return Decision((Update(adopted),))


def _reconcile_sidecar_task(view: ServiceView, task: Task, partner: Task) -> Decision:
    revision_id = task.revision_id
    if (listed := sidecar_revisions_of(view.snapshot, partner).get(task.service_id)) is not None:
        revision_id = listed.id
    elif view.is_outdated(task) and not is_healthy(task) and not view.service.waiting:
        revision_id = view.revision.id  # its pod does without it, so no update of the pod replaces it
    must_stop = view.node_condition(task) is NodeCondition.DATA_MOVING or view.has_old_singleton_label(task)
    if revision_id != task.revision_id or (is_live(task) and must_stop):
        return Decision((stop_task(task), _create_sidecar_task(view, partner, revision_id)))
    if is_ended(task):
        at = _sidecar_restart_time(view.snapshot, task)
        if at is None or at > view.now:
            return Decision((), at)
        failures = failures_in_a_row(task) if exited_by_itself(task) else 0
        return Decision((stop_task(task), _create_sidecar_task(view, partner, revision_id, failures)))
    if task.desired_state < partner.desired_state:
        return Decision((SetDesiredState(task.id, TASK_STATE_RUNNING),))
    return Decision()


def _sidecar_restart_time(snapshot: Snapshot, task: Task) -> float | None:
    revision = snapshot.revisions.get(task.revision_id) or snapshot.services[task.service_id]
    return restart_at(task, snapshot.tasks.in_slot(task.service_id, slot_key(task)), revision.spec.task.restart)


def _create_sidecar_task(view: ServiceView, partner: Task, revision_id: str, failures: int = 0) -> Change:
    key = slot_key(partner)
    is_first = partner.opens_slot and sidecar_task(view.snapshot, view.service.id, partner) is None
    created = view.new_task(
        key, revision_id=revision_id, desired=partner.desired_state, consecutive_failures=failures, opens_slot=is_first
    )
    task = created.object
    assert isinstance(task, Task)
    task.partner_id, task.node_id, task.canary = partner.id, partner.node_id, partner.canary
    return created


def update_sidecar_lists(state: ServiceState, slots: list[Slot]) -> Iterator[Change]:
    """Updates `Task.sidecars` of a service's tasks, which lists the revisions of the sidecars that run beside each.

    The list becomes empty if the service has no sidecars any more."""
    for slot in slots:
        for task in slot.current:
            if not task.sidecars and not state.sidecars:
                continue
            if is_live(task) and (wanted := list(_sidecar_revision_ids_to_list(state, task))) != list(task.sidecars):
                changed = copy_of(task)
                changed.sidecars[:] = wanted
                yield Update(changed)


def _sidecar_revision_ids_to_list(state: ServiceState, partner: Task) -> Iterator[str]:
    listed = sidecar_revisions_of(state.snapshot, partner)
    for sidecar in state.sidecars:
        task = sidecar_task(state.snapshot, sidecar.id, partner)
        if task is not None and is_ended(task) and _sidecar_restart_time(state.snapshot, task) is None:
            continue  # for example a command that only sets up the network
        if sidecar.id in listed:
            yield listed[sidecar.id].id
        elif task is not None and is_healthy(task):
            yield task.revision_id


def has_prepared_sidecars(snapshot: Snapshot, partner: Task) -> bool:
    """Whether the node has the images of all sidecars of a new task, so that the old pod may stop."""
    tasks = (sidecar_task(snapshot, service_id, partner) for service_id in sidecar_revisions_of(snapshot, partner))
    return all(task is not None and is_live(task) and task.status.state >= TASK_STATE_READY for task in tasks)
