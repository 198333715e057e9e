"""Predicates on the state of a task: has it finished, is it healthy, is it serving?

The observed state of a task only moves forward (`TaskState` is ordered). The managers set the states up to ASSIGNED, the
agent sets those from ACCEPTED, and the node controller sets ORPHANED.
"""

from swarm.basics.clock import is_ahead, seconds_of
from swarm.rules.task_causes import cause_of
from swarm.v1.types_pb2 import (
    HEALTH_STATE_HEALTHY,
    HEALTH_STATE_UNSPECIFIED,
    TASK_CAUSE_NOT_READY,
    TASK_CAUSE_TAKES_OLD_ADDRESS,
    TASK_STATE_ASSIGNED,
    TASK_STATE_COMPLETE,
    TASK_STATE_FAILED,
    TASK_STATE_NEW,
    TASK_STATE_ORPHANED,
    TASK_STATE_PENDING,
    TASK_STATE_REJECTED,
    TASK_STATE_RUNNING,
    TASK_STATE_SHUTDOWN,
    Task,
    TaskState,
)


def is_final(state: TaskState.ValueType) -> bool:
    """Whether the state is COMPLETE, SHUTDOWN, FAILED, REJECTED or ORPHANED."""
    return state >= TASK_STATE_COMPLETE


def is_ended(task: Task) -> bool:
    """Whether the task's observed state is final."""
    return task.status.state >= TASK_STATE_COMPLETE


def is_wanted(task: Task) -> bool:
    """Whether the task's desired state is before SHUTDOWN. The task may still have exited by itself."""
    return task.desired_state < TASK_STATE_SHUTDOWN


def is_live(task: Task) -> bool:
    """Whether the task has neither exited nor been marked for shutdown. It may still be starting."""
    return task.status.state < TASK_STATE_COMPLETE and is_wanted(task)


def holds_node_resources(task: Task) -> bool:
    """Whether the task holds its reservations and host ports on a node. A stopping task still does."""
    return TASK_STATE_ASSIGNED <= task.status.state < TASK_STATE_COMPLETE


def is_confirmed_stopped(task: Task) -> bool:
    """Whether the task certainly runs on no host, so that its addresses are free and the store may remove it.

    Either its agent confirmed this, or the task was marked for shutdown before it had a node."""
    state = task.status.state
    if state == TASK_STATE_ORPHANED:
        return task.status.stopped or not task.node_id
    if TASK_STATE_COMPLETE <= state <= TASK_STATE_REJECTED:
        return True
    return state < TASK_STATE_ASSIGNED and not is_wanted(task)


def has_run(task: Task) -> bool:
    """Whether the task's container ran, so that its volumes on the node may hold data. It need not have been healthy."""
    status = task.status
    exited = status.state in (TASK_STATE_COMPLETE, TASK_STATE_FAILED) or status.container.exit_code != 0
    return exited or status.HasField("running_since")


def running_since(task: Task) -> float:
    """The wall-clock time at which the task began to run, or 0 if it never ran.

    If its node's clock is ahead, this returns the time at which the leader recorded its state instead."""
    reported, written = seconds_of(task.status.running_since), seconds_of(task.meta.updated_at)
    return seconds_of(task.status.recorded_at) if written and is_ahead(reported, written) else reported


def is_healthy(task: Task) -> bool:
    """Whether the task is RUNNING and passes its health and readiness checks, if it has any."""
    return task.status.state == TASK_STATE_RUNNING and task.status.health in (
        HEALTH_STATE_UNSPECIFIED,
        HEALTH_STATE_HEALTHY,
    )


def has_lost_readiness(task: Task) -> bool:
    """Whether the task is running and once passed its readiness check, but fails it now."""
    return task.status.state == TASK_STATE_RUNNING and cause_of(task.status) == TASK_CAUSE_NOT_READY


def is_serving(task: Task) -> bool:
    """Whether the task gets traffic through names, virtual IPs and published ports: it is healthy and should keep running."""
    return task.desired_state == TASK_STATE_RUNNING and is_healthy(task)


def is_unplaceable(task: Task) -> bool:
    """Whether the task waits for an address or a node, and its status says why.

    False if the task only waits for the address of its predecessor in the slot."""
    return (
        task.status.state <= TASK_STATE_PENDING
        and bool(task.status.message)
        and not waits_for_predecessors_address(task)
    )


def is_stuck(task: Task) -> bool:
    """Whether the task cannot be placed, no longer passes its readiness check, has ended, or replaces a task that failed.

    For a task that gets no traffic, this tells a problem from a normal start.
    """
    return is_unplaceable(task) or has_lost_readiness(task) or is_ended(task) or task.consecutive_failures > 0


def waits_for_predecessors_address(task: Task) -> bool:
    """Whether a new task waits for the address of the previous task in its slot, because the network has no other free one."""
    return task.status.state == TASK_STATE_NEW and cause_of(task.status) == TASK_CAUSE_TAKES_OLD_ADDRESS
