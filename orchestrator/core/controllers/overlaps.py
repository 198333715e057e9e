"""Decides whether a slot's next task may start while its old tasks are still stopping. Pure.

A worker may use a long grace period to finish its job. If the service's order is start-first, its slot has two tasks in each
update anyway. So a restart, a drain or a rollback starts the next task beside the stopping ones. An update still waits until
the stopping tasks have exited. Otherwise several updates in a row would leave more and more of them.

The next task always waits in a job, in a service with data, in a singleton (which must never run twice), and in a quorum
such as etcd.
"""

from collections.abc import Sequence

from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.writers import holds_data, shared_mounts
from swarm.v1.types_pb2 import UPDATE_ORDER_START_FIRST, Task, UpdateOrder

from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, Slot
from orchestrator.core.queries.quorums import forms_quorum
from orchestrator.core.services.rollbacks import update_order_during_stack_rollback
from orchestrator.core.services.update_defaults import active_update_config, sidecar_forces_stop_first

MAX_STOPPING = 3  # stopping tasks of one slot beside which another may start


def current_update_order(state: ServiceState) -> UpdateOrder.ValueType:
    """The order of the service's updates, or that of its rollbacks during one."""
    service = state.service
    return (
        active_update_config(service).order
        or state.default_order
        or update_order_during_stack_rollback(state.snapshot, service)
    )


def must_wait_for_stopping_tasks(state: ServiceState, slot: Slot, stopping: Sequence[Task]) -> bool:
    """Whether the slot's next task may only start after these tasks have stopped."""
    return bool(stopping) and (
        len(stopping) > MAX_STOPPING or not _may_start_beside_stopping_tasks(state, slot, stopping)
    )


def is_update_waiting_for_stop(state: ServiceState, slot: Slot) -> bool:
    """Whether the service's update or rollback waits for the slot's stopping tasks."""
    return must_wait_for_stopping_tasks(state, slot, slot.leaving) if state.is_rolling_back else bool(slot.leaving)


def is_replacement_waiting_for_stop(state: ServiceState, slot: Slot) -> bool:
    """Whether the slot's running task cannot be replaced yet, because earlier tasks of the slot are still stopping."""
    return bool(slot.leaving) and must_wait_for_stopping_tasks(state, slot, [*slot.leaving, slot.newest])


def _may_start_beside_stopping_tasks(state: ServiceState, slot: Slot, stopping: Sequence[Task]) -> bool:
    if current_update_order(state) != UPDATE_ORDER_START_FIRST or _must_run_alone(state):
        return False
    if any(task.stop_first_reason for task in slot.current):
        return False  # no node had room for two, and only a prepared task can take the place of a stopping one
    if any(task.lease or state.node_condition(task) is NodeCondition.DATA_MOVING for task in stopping):
        return False
    writes_data = any(map(holds_data, shared_mounts(state.spec_with_sidecars.container.mounts)))
    return not (writes_data or state.is_sole_writer or state.why_anonymous_data_forces_stop_first(slot.key))


def _must_run_alone(state: ServiceState) -> bool:
    """Whether two tasks of a slot must never run at the same time, whatever the update order says."""
    service = state.service
    is_exclusive = is_job(service.spec) or forms_quorum(state.snapshot, service)
    return is_exclusive or state.never_overlaps_tasks or any(map(sidecar_forces_stop_first, state.sidecars))
