"""Writes and reads the status of a task that waits for its data: a problem, and the commands that help.

The status has them as one message, and apart as its `Remedy`.
"""

from enum import StrEnum

from swarm.rules.task_causes import cause_of
from swarm.v1.types_pb2 import TASK_CAUSE_AWAITS_DATA, TASK_CAUSE_AWAITS_PATH, Remedy, Task

from orchestrator.core.store.decisions import Waiting

_FOR_PATH = (
    "mount its disk, or bring the files back. Or start empty, on that host: mkdir -p DIRECTORY && touch DIRECTORY"
)


class Way(StrEnum):
    """What the commands do. The value stands between the problem and the commands."""

    CHOOSE = "; choose its contents: "
    TOGETHER = "; to bring them together: "
    CONTINUE_ELSEWHERE = "; to continue elsewhere: "
    CONTINUE = "; to continue "
    START_EMPTY = "; to start empty: "


_ADVICE = {
    Way.CHOOSE: "choose its contents: ",
    Way.TOGETHER: "to bring them together: ",
    Way.CONTINUE_ELSEWHERE: "{}. Or continue elsewhere: ",
    Way.CONTINUE: "continue ",
    Way.START_EMPTY: "{}. Or start empty: ",
}


def awaits_data(
    problem: str,
    way: Way,
    commands: str,
    *,
    lacks_files: bool = False,
    cause: Remedy.Cause.ValueType = Remedy.CAUSE_UNSPECIFIED,
) -> Waiting:
    """The status of a task that no node can give its data. `lacks_files`: the node is there, but has lost the files."""
    back = f"bring the {'files' if lacks_files else 'node'} back"
    advice = _ADVICE[way].format("let its host join again" if cause == Remedy.CAUSE_REMOVED_NODE else back)
    remedy = Remedy(problem=problem, advice=f"{advice}{commands}", cause=cause)
    return Waiting(f"no suitable node: {problem}{way}{commands}", TASK_CAUSE_AWAITS_DATA, remedy)


def remedy_of(task: Task) -> Remedy | None:
    """The problem and the advice for a task that waits for its data. None for other tasks."""
    if cause_of(task.status) == TASK_CAUSE_AWAITS_PATH:
        return Remedy(problem=task.status.message, advice=_FOR_PATH)
    is_described = cause_of(task.status) == TASK_CAUSE_AWAITS_DATA and task.status.HasField("remedy")
    return task.status.remedy if is_described else None


def needs_user(task: Task) -> bool:
    """Whether the task waits for a choice of contents, or for a removed node."""
    return (remedy := remedy_of(task)) is not None and remedy.cause != Remedy.CAUSE_UNSPECIFIED
