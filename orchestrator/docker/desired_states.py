"""Docker's desired states of tasks, and its filter for them. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import types_pb2 as types

_STATES = types.TaskState.DESCRIPTOR.values_by_name


def desired_state(task: types.Task) -> str:
    """Here the last task of a slot stays desired after its end. In Docker only the completed task of a job does."""
    if task.status.state <= types.TASK_STATE_RUNNING or task.desired_state > types.TASK_STATE_RUNNING:
        return enum_word(types.TaskState.DESCRIPTOR, task.desired_state) or "new"
    return "complete" if task.run and task.status.state == types.TASK_STATE_COMPLETE else "shutdown"


class DesiredStates:
    """Docker's filter `desired-state`. The managers' filter of that name knows only their own desired states."""

    KEY = "desired-state"

    def __init__(self, values: Iterable[str]) -> None:
        """Raises InvalidArgument."""
        self._states = {value.lower() for value in values}
        if unknown := sorted(each for each in self._states if f"TASK_STATE_{each.upper()}" not in _STATES):
            raise InvalidArgument(f"the filter {self.KEY} knows no state {unknown[0]!r}; write running or shutdown")
        if "running" in self._states:
            self._states.add("ready")

    def for_managers(self) -> list[str]:
        """The values of the managers' filter that lose none of these tasks. Most tasks are history."""
        return ["running"] if self._states and self._states <= {"running", "ready"} else []

    def selects(self, task: types.Task) -> bool:
        return not self._states or desired_state(task) in self._states
