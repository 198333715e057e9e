"""The result of a run of a controller, the allocator or the scheduler: changes to commit, and when to run again."""

from collections.abc import Iterable
from dataclasses import dataclass

from swarm.basics.clock import timestamp
from swarm.v1.types_pb2 import TASK_CAUSE_UNSPECIFIED, Remedy, Task, TaskCause

from orchestrator.core.store.changes import Change, SetTaskStatus
from orchestrator.core.store.objects import copy_of


@dataclass(frozen=True)
class Decision:
    """The changes to commit, in order. `wake_at`, if set, is the wall-clock time to run again even if nothing changes."""

    changes: tuple[Change, ...] = ()
    wake_at: float | None = None


def earliest(times: Iterable[float | None]) -> float | None:
    """The earliest of several wake-up times. None if there is none."""
    return min((time for time in times if time is not None), default=None)


@dataclass(frozen=True)
class Waiting:
    """Why a task waits. `message` is for users, the managers' code reads `cause`, and `remedy` is what a user can do."""

    message: str
    cause: TaskCause.ValueType = TASK_CAUSE_UNSPECIFIED
    remedy: Remedy | None = None


def changes_to_set_waiting_reason(now: float, task: Task, reason: Waiting) -> Iterable[Change]:
    """Yields the change that writes into a task's status why it waits, unless the status says so already."""
    stored = task.status
    if reason != Waiting(stored.message, stored.cause, stored.remedy if stored.HasField("remedy") else None):
        status = copy_of(task).status
        status.message, status.cause = reason.message, reason.cause
        status.ClearField("remedy")
        if reason.remedy is not None:
            status.remedy.CopyFrom(reason.remedy)
        status.at.CopyFrom(timestamp(now))
        yield SetTaskStatus(task.id, status)
