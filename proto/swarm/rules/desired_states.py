"""Docker's desired states of tasks, and its filter for them. Pure."""

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import types_pb2 as types

_STATES = types.TaskState.DESCRIPTOR.values_by_name


def desired_state(task: types.Task) -> str:
    """Docker's word for the task's desired state.

    Here the last task of a slot stays desired after its end. In Docker only the completed task of a job does."""
    if task.status.state <= types.TASK_STATE_RUNNING or task.desired_state > types.TASK_STATE_RUNNING:
        return enum_word(types.TaskState.DESCRIPTOR, task.desired_state) or "new"
    return "complete" if task.run and task.status.state == types.TASK_STATE_COMPLETE else "shutdown"


def selected_states(value: str) -> tuple[str, ...]:
    """The results of `desired_state` that a value of the filter `desired-state` selects. Raises InvalidArgument."""
    state = value.lower()
    if f"TASK_STATE_{state.upper()}" not in _STATES:
        raise InvalidArgument(f"the filter desired-state knows no state {state!r}; write running or shutdown")
    return ("running", "ready") if state == "running" else (state,)
