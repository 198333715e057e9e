"""Why a service is stalled."""

from typing import Any

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.stall_reason import stall_reason, task_stall_reason
from tests.support.snapshots.progress import FAILED, NOW, RUNNING, SHUTDOWN, measured, node, service, snapshot, task

NEW, PENDING, ASSIGNED = types.TASK_STATE_NEW, types.TASK_STATE_PENDING, types.TASK_STATE_ASSIGNED
PREPARING, READY, STARTING = types.TASK_STATE_PREPARING, types.TASK_STATE_READY, types.TASK_STATE_STARTING


def saying(made: types.Task, message: str = "", error: str = "") -> types.Task:
    made.status.message, made.status.error = message, error
    return made


def found(*objects: Any, **fields: Any) -> str:
    subject = service()
    subject.MergeFrom(types.Service(**fields))
    return stall_reason(snapshot(subject, node("n1", name="n1"), *objects), subject, NOW)


@pytest.mark.parametrize(
    ("second", "reason"),
    [
        (task(2), ""),
        (saying(task(2, NEW), 'network "db" has no free address'), 'web.2: network "db" has no free address'),
        (saying(task(2, PENDING, age=0), "no suitable node: 1 node is paused"), "web.2: no suitable node: 1 node is paused"),
        (task(2, ASSIGNED, node="n1", age=1), ""),
        (task(2, ASSIGNED, node="n1", age=9), "web.2: node n1 has not accepted it yet"),
        (saying(task(2, PREPARING, age=1), "preparing image a"), ""),
        (saying(task(2, PREPARING, age=9), "preparing image a"), "web.2: still preparing image a"),
        (saying(task(2, PREPARING, age=1), "preparing image a", "the registry is away"), "web.2: the registry is away"),
        (task(2, STARTING, health=types.HEALTH_STATE_STARTING, age=9), "web.2: waiting for its health check to pass"),
        (task(2, FAILED), "web.2: exit code 3"),
        (task(2, FAILED, desired=SHUTDOWN), ""),
    ],
)  # fmt: skip
def test_each_step_that_takes_long_has_its_sentence(second: types.Task, reason: str) -> None:
    assert found(task(1), second) == reason


@pytest.mark.parametrize(
    ("state", "age", "reason"), [(STARTING, 0, "exit code 3"), (RUNNING, 1, "exit code 3"), (RUNNING, 9, "")]
)
def test_a_crash_loop_is_reported_in_all_its_phases(state: int, age: float, reason: str) -> None:
    before = task(2, FAILED, desired=SHUTDOWN, id_="a")
    again = task(2, state, id_="b", failures=3, age=age)
    assert found(task(1), before, again).removeprefix("web.2: ") == reason


@pytest.mark.parametrize(
    ("state", "cause", "prefix"),
    [(STARTING, types.TASK_CAUSE_NOT_READY, ""), (RUNNING, types.TASK_CAUSE_OPENING_PORTS, "running; ")],
)
@pytest.mark.parametrize(("age", "reason"), [(2, ""), (9, "web.2: waiting for port 80 to open")])
def test_only_a_slow_start_says_what_it_waits_for(state: int, cause: int, prefix: str, age: float, reason: str) -> None:
    starting = saying(task(2, state, age=age), f"{prefix}waiting for port 80 to open")
    starting.status.cause = cause
    assert found(task(1), starting) == reason


def test_a_task_that_stops_being_ready_is_reported_at_once() -> None:
    failing = saying(task(2, health=types.HEALTH_STATE_UNHEALTHY, age=0), "not ready: no database")
    failing.status.cause = types.TASK_CAUSE_NOT_READY
    assert found(task(1), failing) == "web.2: not ready: no database"


def test_a_prepared_task_names_what_it_waits_for() -> None:
    old, new = task(1, id_="a", node="n1", desired=SHUTDOWN), task(1, READY, id_="b", node="n1", desired=READY)
    new.status.cause = types.TASK_CAUSE_PREPARED
    old.meta.updated_at.seconds = int(NOW) - 6
    waits = "web.1: is ready, and waits for the old task on n1 to stop"
    assert found(old, new).startswith(f"{waits} (at most 10s, until ")
    old.status.cause = types.TASK_CAUSE_AWAITS_CONNECTIONS
    assert found(old, new).startswith(f"{waits} (at most 20s, until ")
    old.meta.updated_at.seconds -= 60
    assert found(old, new) == f"{waits} (longer than its grace period)"


def test_what_should_not_proceed_has_no_obstacle() -> None:
    failed = task(1, FAILED)
    assert found(failed)
    assert not found(failed, stopped=True)
    assert not found(failed, removing=True)
    assert not found(failed, update_status=types.UpdateStatus(state=types.UPDATE_STATE_PAUSED))


def test_the_progress_and_the_list_of_tasks_say_it() -> None:
    slow = task(2, STARTING, health=types.HEALTH_STATE_STARTING, age=9)
    assert measured(service(), task(1), slow).message == "web.2: waiting for its health check to pass"
    assert task_stall_reason(snapshot(service(), slow), slow, NOW) == "waiting for its health check to pass"


def test_a_rollback_that_hurries_announces_no_monitor_period() -> None:
    subject, updating = service(1), types.UpdateStatus(state=types.UPDATE_STATE_UPDATING)
    subject.update_status.CopyFrom(types.UpdateStatus(state=types.UPDATE_STATE_ROLLBACK_STARTED, hurries=True))
    old, new = task(1, id_="a", revision="r1"), task(1, id_="b", age=0)
    assert not measured(subject, old, new, before=updating).message
    assert measured(subject, new, before=updating).stable_in == 0


def test_a_slot_with_two_tasks_says_what_the_old_one_stays_for() -> None:
    old, new = task(1, id_="a", revision="r1"), task(1, id_="b", age=2)
    assert measured(service(1), old, new).message == "web.1 runs, and replaces the old task after 5 s"
    prepared = task(1, types.TASK_STATE_PREPARING, id_="b", desired=READY, age=0)
    prepared.stop_first_reason = "n1 uses the host port already"
    state = snapshot(service(1), old, prepared)
    assert (
        task_stall_reason(state, prepared, NOW)
        == "starts after the old task has stopped: n1 uses the host port already"
    )
    assert not task_stall_reason(state, old, NOW)


@pytest.mark.parametrize("has_started", [False, True])
def test_the_error_of_an_earlier_run_says_nothing_about_the_next(has_started: bool) -> None:
    job, old, new = service(), task(1, FAILED, id_="old", revision="r1", failures=9), task(1, PREPARING, age=1)
    job.spec.mode.replicated_job.total_completions = 1
    job.runs.add(number=1, revision_id="r1", ended_at={"seconds": 1})
    old.run, new.run = 1, 2
    if has_started:
        job.runs.add(number=2, revision_id="r2")
    assert measured(job, old, *[new] * has_started).message == ""
