"""Decides whether and when a task that has exited is restarted.

The decision uses only data from the store, such as the slot's history and the number of failures in a row. So a new leader
continues where the last one stopped.
"""

from collections.abc import Sequence

from swarm.basics.clock import seconds_of
from swarm.v1.types_pb2 import (
    RESTART_CONDITION_NONE,
    RESTART_CONDITION_ON_FAILURE,
    TASK_STATE_COMPLETE,
    TASK_STATE_FAILED,
    TASK_STATE_ORPHANED,
    TASK_STATE_REJECTED,
    TASK_STATE_SHUTDOWN,
    RestartPolicy,
    Task,
)

STABLE_AFTER = 60.0  # seconds; a task that ran for longer resets the count of failures
MAXIMUM_BACKOFF = 60.0  # seconds


def exited_by_itself(task: Task) -> bool:
    """Whether the task exited without being marked for shutdown: it is COMPLETE, FAILED or REJECTED."""
    return task.status.state in (TASK_STATE_COMPLETE, TASK_STATE_FAILED, TASK_STATE_REJECTED)


def failures_in_a_row(task: Task) -> int:
    """How many tasks of the slot have exited in a row, including `task`. 0 if `task` ran for at least STABLE_AFTER seconds."""
    return 0 if running_seconds(task) >= STABLE_AFTER else task.consecutive_failures + 1


def running_seconds(task: Task) -> float:
    """How many seconds a finished task ran, by its agent's clock. 0 if it never ran."""
    if not task.status.HasField("running_since"):
        return 0.0
    return max(0.0, seconds_of(task.status.at) - seconds_of(task.status.running_since))


def restart_backoff_seconds(failures: int) -> float:
    """Seconds to wait before the next restart: 0 after one failure, then 1, 2, 4 and so on up to 60."""
    return 0.0 if failures <= 1 else min(MAXIMUM_BACKOFF, 2.0 ** min(failures - 2, 10))


def restart_at(task: Task, slot: Sequence[Task], policy: RestartPolicy) -> float | None:
    """The wall-clock time at which to restart a finished task. None means never. `slot` contains all tasks of its slot."""
    if task.status.state in (TASK_STATE_SHUTDOWN, TASK_STATE_ORPHANED):
        return 0.0  # the host stopped or was lost, so the task itself did not fail
    ended = seconds_of(task.status.recorded_at)
    if not allows_restart(task, slot, policy, ended):
        return None
    delay = seconds_of(policy.delay) if policy.HasField("delay") else restart_backoff_seconds(failures_in_a_row(task))
    return ended + delay


def allows_restart(task: Task, slot: Sequence[Task], policy: RestartPolicy, ended: float) -> bool:
    """Whether the policy allows another task after this one, which has ended at that wall-clock time."""
    if policy.condition == RESTART_CONDITION_NONE:
        return False
    if policy.condition == RESTART_CONDITION_ON_FAILURE and task.status.state == TASK_STATE_COMPLETE:
        return False
    return not policy.max_attempts or _count_earlier_restarts(task, slot, policy, ended) < policy.max_attempts


def _count_earlier_restarts(task: Task, slot: Sequence[Task], policy: RestartPolicy, ended: float) -> int:
    """How often tasks of this slot and revision were restarted within the policy's window.

    The window ends when the task exited, so the result does not change with time. Tasks from before the service was stopped or
    scaled down do not count."""
    opened = max((place for place, other in enumerate(slot) if other.opens_slot), default=0)
    since = ended - seconds_of(policy.window) if seconds_of(policy.window) else 0.0
    return sum(
        1
        for other in slot[opened:]
        if other.id != task.id
        and other.revision_id == task.revision_id
        and exited_by_itself(other)
        and seconds_of(other.status.recorded_at) >= since
    )
