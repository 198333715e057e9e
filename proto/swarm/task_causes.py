"""The cause in a task's status. Decisions read it, and never the status's sentences."""

from __future__ import annotations

from swarm.listeners import NOT_READY, STARTED_ALTHOUGH
from swarm.v1 import types_pb2 as types

# What agents before feature level 7 wrote instead of a cause. These are stored formats, so they never change.
_OLD_ERRORS = (
    ("pre-start step ", types.TASK_CAUSE_STEP_FAILED),
    ("the host restarted", types.TASK_CAUSE_HOST_RESTARTED),
    (" is only on nodes of this swarm, and no ", types.TASK_CAUSE_IMAGE_UNDELIVERED),
    ("the registry refused access", types.TASK_CAUSE_IMAGE_DENIED),
    ("was not found", types.TASK_CAUSE_IMAGE_NOT_FOUND),
)


def cause_of(status: types.TaskStatus) -> types.TaskCause.ValueType:
    if status.cause:
        return status.cause
    if status.message.startswith(NOT_READY):
        return types.TASK_CAUSE_NOT_READY
    if STARTED_ALTHOUGH in status.message:
        return types.TASK_CAUSE_PORT_CLOSED
    return next((cause for words, cause in _OLD_ERRORS if words in status.error), types.TASK_CAUSE_UNSPECIFIED)
