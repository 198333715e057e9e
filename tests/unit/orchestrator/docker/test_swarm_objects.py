"""The swarm's objects have the values that Docker's clients compute with."""

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker import swarm_objects

SPEC = types.ServiceSpec(mode={"replicated": {"replicas": 1}})


def shown_task(**fields) -> dict:
    return swarm_objects.task(types.Task(**fields), SPEC, {})


@pytest.mark.parametrize(
    ("state", "desired", "run", "shown"),
    [
        ("RUNNING", "RUNNING", 0, "running"),
        ("READY", "READY", 0, "ready"),
        ("FAILED", "RUNNING", 0, "shutdown"),
        ("COMPLETE", "RUNNING", 0, "shutdown"),
        ("COMPLETE", "RUNNING", 1, "complete"),
        ("FAILED", "RUNNING", 1, "shutdown"),
        ("FAILED", "REMOVE", 0, "remove"),
    ],
)
def test_a_task_that_has_ended_is_no_longer_desired(state: str, desired: str, run: int, shown: str) -> None:
    task = shown_task(status={"state": f"TASK_STATE_{state}"}, desired_state=f"TASK_STATE_{desired}", run=run)
    assert task["DesiredState"] == shown


def test_a_task_without_a_suitable_node_has_an_error_and_no_container() -> None:
    status = types.TaskStatus(state=types.TASK_STATE_PENDING, cause=types.TASK_CAUSE_NO_SUITABLE_NODE, message="why")
    shown = shown_task(status=status)["Status"]
    assert shown["Err"] == "why" and "ContainerStatus" not in shown


@pytest.mark.parametrize(
    ("mode", "expected"),
    [
        ({"replicated": {"replicas": 5}}, 5),
        ({"replicated_job": {"total_completions": 5, "max_concurrent": 3}}, 3),
        ({"replicated_job": {"total_completions": 5}}, 5),
        ({"global_job": {}}, 3),
    ],
)
def test_the_desired_tasks_of_a_job_are_those_that_may_run_at_once(mode: dict, expected: int) -> None:
    summary = control.ServiceSummary(service={"spec": {"mode": mode}}, desired=5, completed=2)
    assert swarm_objects.service(summary, {})["ServiceStatus"]["DesiredTasks"] == expected


@pytest.mark.parametrize("state", ["UPDATING", "PAUSED", "ROLLBACK_PAUSED", "COMPLETED", "ROLLBACK_COMPLETED"])
def test_only_a_completed_update_has_a_time_of_completion(state: str) -> None:
    summary = control.ServiceSummary(service={"spec": SPEC, "update_status": {"state": f"UPDATE_STATE_{state}"}})
    assert ("CompletedAt" in swarm_objects.service(summary, {})["UpdateStatus"]) == state.endswith("COMPLETED")
