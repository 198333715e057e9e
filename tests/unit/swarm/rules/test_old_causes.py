"""Statuses of released versions are translated, and those of this version never."""

import pytest
from swarm.rules.old_causes import add_task_cause
from swarm.rules.task_causes import cause_of
from swarm.v1 import types_pb2 as types

LOST = "the container's monitor ended without recording an exit code (killed, or the host restarted)"


@pytest.mark.parametrize(
    ("state", "sentence", "cause"),
    [
        ("NEW", 'network "a" has no free address; it gets that of the old task', "TAKES_OLD_ADDRESS"),
        (
            "PENDING",
            "no suitable node: its volume a is on w1, which is down; to start empty elsewhere: x",
            "AWAITS_DATA",
        ),
        ("PENDING", "no suitable node: 1 node is drained", "NO_SUITABLE_NODE"),
        ("READY", "running pre-start step 1 of 2", "RUNS_STEP"),
        ("READY", "ready", "PREPARED"),
        ("PREPARING", "waiting for its client", "AWAITS_CLIENT"),
        ("STARTING", "not ready", "JUST_STARTED"),
        ("RUNNING", "not ready: no database", "NOT_READY"),
        ("RUNNING", "running; when it started: port 80 is closed", "PORT_CLOSED"),
        ("REJECTED", "pre-start step 1 of 1: exit code 1: image a was not found", "STEP_FAILED"),
        ("REJECTED", "image a was not found; push it to that registry first", "IMAGE_NOT_FOUND"),
        ("REJECTED", "image a: the registry refused access; log in", "IMAGE_DENIED"),
        ("REJECTED", "the command is not in the image: exec", "COMMAND_NOT_FOUND"),
        ("REJECTED", "the file server 'nas' was not found", "UNSPECIFIED"),
        ("SHUTDOWN", "the host restarted", "HOST_RESTARTED"),
        ("FAILED", f"exit code 137 ({LOST})", "HOST_RESTARTED"),
        ("FAILED", "exit code 1: image a.png was not found", "UNSPECIFIED"),
        ("FAILED", "exit code 1: the host restarted", "UNSPECIFIED"),
    ],
)
def test_only_a_status_without_a_cause_is_translated(state: str, sentence: str, cause: str) -> None:
    status = types.TaskStatus(state=f"TASK_STATE_{state}")
    setattr(status, "error" if status.state >= types.TASK_STATE_COMPLETE else "message", sentence)
    add_task_cause(status)
    assert types.TaskCause.Name(cause_of(status)) == f"TASK_CAUSE_{cause}"
    status.cause = types.TASK_CAUSE_NONE
    add_task_cause(status)
    assert not cause_of(status)


def test_an_orphan_has_lost_the_cause_that_its_node_reported() -> None:
    assert not cause_of(types.TaskStatus(state=types.TASK_STATE_ORPHANED, cause=types.TASK_CAUSE_RUNS_STEP))
