"""Migrates the status of a task from before feature level 7, which has only a sentence and no cause.

The leader converts the stored tasks, and each agent its own records. The sentences are a stored format, so the patterns
never change.
"""

import re

from swarm.v1 import types_pb2 as types

_STEP_STATES = (types.TASK_STATE_PREPARING, types.TASK_STATE_READY)
_UP_STATES = (types.TASK_STATE_STARTING, types.TASK_STATE_RUNNING)
_REMEDY = "; (to continue elsewhere|to start|choose its contents|to bring them together)"

# The states, how the sentence begins, and the cause. The sentence is the error of a task that has ended, else the message.
_OLD_SENTENCES = (
    ((types.TASK_STATE_NEW,), ".*; it gets that of the old task$", types.TASK_CAUSE_TAKES_OLD_ADDRESS),
    ((types.TASK_STATE_PENDING,), f".*{_REMEDY}", types.TASK_CAUSE_AWAITS_DATA),
    ((types.TASK_STATE_PENDING,), "no suitable node", types.TASK_CAUSE_NO_SUITABLE_NODE),
    (_STEP_STATES, "running pre-start step", types.TASK_CAUSE_RUNS_STEP),
    (_STEP_STATES, "waiting for its client$", types.TASK_CAUSE_AWAITS_CLIENT),
    ((types.TASK_STATE_READY,), "(ready)?$", types.TASK_CAUSE_PREPARED),
    (_UP_STATES, "not ready$", types.TASK_CAUSE_JUST_STARTED),
    (_UP_STATES, "not ready: ", types.TASK_CAUSE_NOT_READY),
    (_UP_STATES, ".*; when it started: ", types.TASK_CAUSE_PORT_CLOSED),
    ((types.TASK_STATE_REJECTED,), "pre-start step ", types.TASK_CAUSE_STEP_FAILED),
    ((types.TASK_STATE_REJECTED,), "the command is not in the image:", types.TASK_CAUSE_COMMAND_NOT_FOUND),
    ((types.TASK_STATE_REJECTED,), "the command cannot be executed:", types.TASK_CAUSE_COMMAND_NOT_EXECUTABLE),
    ((types.TASK_STATE_REJECTED,), ".* is only on nodes of this swarm, and no ", types.TASK_CAUSE_IMAGE_UNDELIVERED),
    ((types.TASK_STATE_REJECTED,), ".*the registry refused access", types.TASK_CAUSE_IMAGE_DENIED),
    ((types.TASK_STATE_REJECTED,), ".*image .*was not found", types.TASK_CAUSE_IMAGE_NOT_FOUND),
    ((types.TASK_STATE_SHUTDOWN,), ".*the host restart", types.TASK_CAUSE_HOST_RESTARTED),
    ((types.TASK_STATE_FAILED,), r"(exit code \S+ \([^:]*)?the host restarted", types.TASK_CAUSE_HOST_RESTARTED),
)


def add_task_cause(status: types.TaskStatus) -> None:
    """Sets the cause that the sentence stands for, unless the status has one."""
    if status.cause:
        return
    sentence = status.error if status.state >= types.TASK_STATE_COMPLETE else status.message
    for states, words, cause in _OLD_SENTENCES:
        if status.state in states and re.match(words, sentence):
            status.cause = cause
            return
