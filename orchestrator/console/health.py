"""The badge of a task: a colour, a symbol for colour-blind users, and a label. Pure."""

from __future__ import annotations

from typing import NamedTuple

from swarm.specs.wording import enum_word
from swarm.v1 import types_pb2 as types

from orchestrator.wording.objects import problem_of

GOOD, WAIT, BAD, DONE = "good", "wait", "bad", "done"  # classes in page.css


class Badge(NamedTuple):
    kind: str
    sign: str
    word: str


_FINISHED = {
    types.TASK_STATE_COMPLETE: Badge(DONE, "■", "completed"),
    types.TASK_STATE_SHUTDOWN: Badge(DONE, "■", "stopped"),
}


def badge_of(task: types.Task, node_problem: str = "") -> Badge:
    """`node_problem` says why the task's status may be outdated."""
    state = task.status.state
    if node_problem:
        return Badge(BAD, "?", "node down")
    if state == types.TASK_STATE_RUNNING:
        return _running(task.status.health)
    if state > types.TASK_STATE_RUNNING:
        return _FINISHED.get(state) or Badge(BAD, "✕", enum_word(types.TaskState.DESCRIPTOR, state))
    return _starting(task)


def _starting(task: types.Task) -> Badge:
    if task.consecutive_failures:
        return Badge(BAD, "↻", "restarting after a failure")
    if problem_of(task):
        return Badge(BAD, "!", "waiting")
    return Badge(WAIT, "…", enum_word(types.TaskState.DESCRIPTOR, task.status.state))


def _running(health: types.HealthState.ValueType) -> Badge:
    if health == types.HEALTH_STATE_UNHEALTHY:
        return Badge(BAD, "!", "unhealthy")
    if health == types.HEALTH_STATE_STARTING:
        return Badge(WAIT, "…", "running, not healthy yet")
    return Badge(GOOD, "✓", "healthy" if health == types.HEALTH_STATE_HEALTHY else "running")
