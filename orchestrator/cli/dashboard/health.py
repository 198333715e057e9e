"""How a task looks: a colour, a sign for those who do not see the colour, and a word. Pure."""

from __future__ import annotations

from typing import NamedTuple

from swarm.specs.wording import enum_word
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting.rows import problem_of

GOOD, WAIT, BAD, DONE = "good", "wait", "bad", "done"  # classes in page.css


class Look(NamedTuple):
    kind: str
    sign: str
    word: str


_ENDS = {
    types.TASK_STATE_COMPLETE: Look(DONE, "■", "completed"),
    types.TASK_STATE_SHUTDOWN: Look(DONE, "■", "stopped"),
}


def look(task: types.Task, node_problem: str = "") -> Look:
    """`node_problem` says why the task's status may be outdated."""
    state = task.status.state
    if node_problem:
        return Look(BAD, "?", "node down")
    if state == types.TASK_STATE_RUNNING:
        return _running(task.status.health)
    if state > types.TASK_STATE_RUNNING:
        return _ENDS.get(state) or Look(BAD, "✕", enum_word(types.TaskState.DESCRIPTOR, state))
    return _starting(task)


def _starting(task: types.Task) -> Look:
    if task.consecutive_failures:
        return Look(BAD, "↻", "restarting after a failure")
    if problem_of(task):
        return Look(BAD, "!", "waiting")
    return Look(WAIT, "…", enum_word(types.TaskState.DESCRIPTOR, task.status.state))


def _running(health: types.HealthState.ValueType) -> Look:
    if health == types.HEALTH_STATE_UNHEALTHY:
        return Look(BAD, "!", "unhealthy")
    if health == types.HEALTH_STATE_STARTING:
        return Look(WAIT, "…", "running, not healthy yet")
    return Look(GOOD, "✓", "healthy" if health == types.HEALTH_STATE_HEALTHY else "running")
