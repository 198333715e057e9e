"""How changes of services end if the managers are of the first release, which only say whether a service has converged."""

from __future__ import annotations

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.progress.level1_managers import with_outcome

NONE, ON_FAILURE = types.RESTART_CONDITION_NONE, types.RESTART_CONDITION_ON_FAILURE
RUNNING, COMPLETE, FAILED = types.TASK_STATE_RUNNING, types.TASK_STATE_COMPLETE, types.TASK_STATE_FAILED


def service(state: types.UpdateState.ValueType = types.UPDATE_STATE_UNSPECIFIED, **restart: object) -> types.Service:
    made = types.Service(id="s", revision_id="r", meta=types.Meta(version=5), spec=types.ServiceSpec(name="web"))
    made.spec.task.restart.CopyFrom(types.RestartPolicy(**restart))  # type: ignore[arg-type]
    made.update_status.state = state
    if state:
        made.update_status.message = "update paused: exit code 3"
    return made


def task(number: int, state: types.TaskState.ValueType, desired: types.TaskState.ValueType = RUNNING) -> types.Task:
    status = types.TaskStatus(state=state)
    return types.Task(id=f"t{number}", slot=1, revision_id="r", desired_state=desired, status=status)


def judged(
    after: types.Service, tasks: list[types.Task], *, converged: bool = False, before: types.Service | None = None
) -> control.ServiceProgress:
    summary = control.ServiceSummary(service=after, desired=1)
    shown = control.ServiceProgress(summary=summary, tasks=tasks[-1:], converged=converged)
    return with_outcome(shown, before or service(), lambda: tasks)


@pytest.mark.parametrize(
    ("restart", "tasks", "outcome"),
    [
        ({}, [task(1, types.TASK_STATE_STARTING)], control.OUTCOME_UNSPECIFIED),
        ({}, [task(1, FAILED)], control.OUTCOME_UNSPECIFIED),
        ({"condition": NONE}, [task(1, COMPLETE)], control.OUTCOME_CONVERGED),
        ({"condition": NONE}, [task(1, FAILED)], control.OUTCOME_FAILED),
        ({"condition": ON_FAILURE}, [task(1, COMPLETE)], control.OUTCOME_CONVERGED),
        ({"condition": ON_FAILURE}, [task(1, FAILED)], control.OUTCOME_UNSPECIFIED),
        ({"max_attempts": 1}, [task(1, FAILED)], control.OUTCOME_UNSPECIFIED),
        ({"max_attempts": 1}, [task(1, FAILED, types.TASK_STATE_SHUTDOWN), task(2, FAILED)], control.OUTCOME_FAILED),
    ],
)
def test_a_service_whose_tasks_end_is_not_waited_for_for_ever(
    restart: dict[str, object], tasks: list[types.Task], outcome: control.Outcome.ValueType
) -> None:
    assert judged(service(**restart), tasks).outcome == outcome  # type: ignore[arg-type]


def test_a_failed_update_is_no_success() -> None:
    paused = judged(service(types.UPDATE_STATE_PAUSED), [task(1, RUNNING)])
    assert (paused.outcome, paused.message) == (
        control.OUTCOME_PAUSED,
        "the update of service web is paused: exit code 3",
    )
    rolled_back = judged(service(types.UPDATE_STATE_ROLLBACK_COMPLETED), [task(1, RUNNING)], converged=True)
    assert (rolled_back.outcome, rolled_back.converged) == (control.OUTCOME_ROLLED_BACK, False)


def test_a_rollback_that_was_asked_for_succeeds() -> None:
    begun = service(types.UPDATE_STATE_ROLLBACK_STARTED)
    after = judged(service(types.UPDATE_STATE_ROLLBACK_COMPLETED), [task(1, RUNNING)], converged=True, before=begun)
    assert (after.outcome, after.message) == (control.OUTCOME_CONVERGED, "service web rolled back")


def test_a_manager_that_does_not_know_the_change_yet_says_nothing_of_it() -> None:
    changed = service()
    changed.meta.version = 6
    assert not judged(service(), [task(1, RUNNING)], converged=True, before=changed).outcome


def test_what_newer_managers_say_stays() -> None:
    summary = control.ServiceSummary(service=service(condition=NONE), desired=1)
    said = control.ServiceProgress(summary=summary, tasks=[task(1, FAILED)], arrived=[False])
    assert with_outcome(said, service(), lambda: pytest.fail("there is no need to ask")) == said
