"""How far a service has come, and how a change of it ended."""

from collections.abc import Sequence
from typing import Any

import pytest
from swarm.basics.clock import duration, timestamp
from swarm.rpc.channels import MAX_MESSAGE_BYTES
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.api.lists import list_tasks
from orchestrator.api.progress import shown_progress
from orchestrator.core.controllers.progress import TaskCounter, measure_rollout
from orchestrator.core.store import Create
from tests.support.snapshots.progress import FAILED, NOW, SHUTDOWN, measured, node, service, snapshot, task

COMPLETE = types.TASK_STATE_COMPLETE
NONE, ON_FAILURE = types.RESTART_CONDITION_NONE, types.RESTART_CONDITION_ON_FAILURE
UNDER_WAY = control.OUTCOME_UNSPECIFIED


def everywhere(**policy: Any) -> types.Service:
    made = service(**policy)
    getattr(made.spec.mode, "global").SetInParent()
    return made


def has_converged(subject: types.Service, *objects: types.Task | types.Node) -> bool:
    return measured(subject, *objects).outcome == control.OUTCOME_CONVERGED


def test_all_slots_running_is_converged() -> None:
    found = measured(service(), task(1), task(2))
    assert (found.outcome, found.message) == (control.OUTCOME_CONVERGED, "service web converged")
    assert TaskCounter(snapshot(service(), task(1), task(2))).of(service())[:3] == (2, 2, 2)


@pytest.mark.parametrize(("port", "is_named"), [(8080, True), (8000, False)])
def test_a_closed_port_is_named_only_until_the_route_is_corrected(port: int, is_named: bool) -> None:
    subject, running = service(1), task(1)
    subject.spec.routes.add(domain="shop.test", port=port)
    running.status.message, running.status.route_problem = "running; it drains", "port 8080 is closed"
    running.status.cause, running.status.open_ports[:] = types.TASK_CAUSE_ROUTE_CLOSED, [8000]
    found, state = measured(subject, running), snapshot(subject, running)
    [watched], [listed] = (
        shown_progress(state, subject, found).tasks,
        list_tasks(state, control.ListTasksRequest(), NOW).tasks,
    )
    assert ["8080" in text for text in (found.message, watched.status.message, listed.status.message)] == [is_named] * 3
    assert listed.status.message.startswith("running; it drains")


@pytest.mark.parametrize(
    "tasks",
    [
        [task(1)],
        [task(1), task(2, types.TASK_STATE_STARTING)],
        [task(1), task(2, revision="r1")],
        [task(1), task(2, health=types.HEALTH_STATE_STARTING)],
        [task(1), task(2, desired=SHUTDOWN)],
        [task(1), task(2), task(3)],  # one too many
        [task(1), task(2, FAILED)],
        [task(1), task(2), task(2, id_="new", desired=types.TASK_STATE_READY)],  # one replaces the other
    ],
)
def test_anything_less_is_under_way(tasks: list[types.Task]) -> None:
    assert measured(service(), *tasks).outcome == UNDER_WAY


def test_new_tasks_are_watched_for_the_monitor_period() -> None:
    """A service whose tasks crashed after a second counted as converged."""
    subject, fresh = service(), task(2, age=1.5)
    found = measured(subject, task(1), fresh)
    assert (found.outcome, found.stable_in) == (UNDER_WAY, 3.5)
    assert measured(subject, task(1), fresh, now=NOW + 3.5).outcome == control.OUTCOME_CONVERGED
    assert measured(subject, task(1), fresh, now=NOW - 3600).stable_in == 5, "a new leader's clock may be behind"
    assert measured(subject, fresh).stable_in is None, "time alone does not bring the other task"
    subject.spec.update.monitor.CopyFrom(duration(1))
    assert has_converged(subject, task(1), fresh)


def test_a_task_that_fails_again_and_again_ends_the_wait() -> None:
    assert measured(service(), task(1), task(2, FAILED, failures=3)).outcome == UNDER_WAY
    found = measured(service(), task(1), task(2, FAILED, failures=4))
    assert (found.outcome, found.message) == (
        control.OUTCOME_FAILED,
        "service web did not converge: task web.2 ended (exit code 3) 5 times in a row; the swarm keeps restarting it",
    )
    assert has_converged(service(), task(1), task(2, failures=5)), "it came up in the end"


def test_the_failures_of_an_earlier_revision_do_not_fail_its_repair() -> None:
    subject, old = service(1), task(1, FAILED, revision="r1", failures=9)
    assert measured(subject, old).outcome == UNDER_WAY, "the update has not begun yet"


def test_a_service_that_waits_for_a_failed_one_says_why_that_failed() -> None:
    web = service(1)
    proxy = types.Service(id="p", revision_id="r2", waiting=True)
    proxy.spec.name = "proxy"
    proxy.spec.depends_on.add(service="web", condition=types.DEPENDENCY_CONDITION_HEALTHY)
    found = measure_rollout(snapshot(web, task(1, FAILED, failures=4), proxy), proxy, types.UpdateStatus(), NOW)
    assert found.message.startswith(
        "service proxy waits for a dependency that has failed: service web did not converge: task web.1 ended (exit code 3)"
    )


@pytest.mark.parametrize(
    ("policy", "history", "why"),
    [
        ({"condition": NONE}, 0, "its restart condition is none"),
        ({"condition": ON_FAILURE, "max_attempts": 1}, 1, "it has used up its restart attempt"),
        ({"condition": ON_FAILURE, "max_attempts": 2}, 2, "it has used up its 2 restart attempts"),
    ],
)
def test_a_task_that_failed_and_is_not_restarted_ends_the_wait(policy: Any, history: int, why: str) -> None:
    before = [task(1, FAILED, id_=f"a{number}", desired=SHUTDOWN) for number in range(history)]
    found = measured(service(1, **policy), *before, task(1, FAILED))
    assert (found.outcome, found.message) == (
        control.OUTCOME_FAILED,
        f"service web did not converge: task web.1 ended (exit code 3) and is not restarted: {why}",
    )
    pending = task(2, types.TASK_STATE_PENDING)
    assert measured(service(2, **policy), *before, task(1, FAILED), pending).outcome == UNDER_WAY
    old = task(1, FAILED, revision="r1")
    assert measured(service(1, **policy), old).outcome == UNDER_WAY, "the new version has not been tried"


@pytest.mark.parametrize("condition", [NONE, ON_FAILURE])
def test_tasks_that_did_what_was_asked_are_success(condition: Any) -> None:
    found = measured(service(3, condition=condition), task(1, COMPLETE), task(2, COMPLETE), task(3))
    assert found.outcome == control.OUTCOME_CONVERGED
    assert found.message == "service web converged: 2 tasks completed successfully, 1 task running"
    assert measured(service(1), task(1, COMPLETE)).outcome == UNDER_WAY, "it will be restarted"


def update(state: types.UpdateState.ValueType, reason: str = "", started: float = 1) -> types.UpdateStatus:
    return types.UpdateStatus(state=state, reason=reason, started_at=timestamp(started))


@pytest.mark.parametrize(
    ("status", "outcome", "message"),
    [
        (update(types.UPDATE_STATE_UPDATING), UNDER_WAY, ""),
        (update(types.UPDATE_STATE_COMPLETED), control.OUTCOME_CONVERGED, "service web converged"),
        (
            update(types.UPDATE_STATE_PAUSED, "1 failed, first web.1: exit code 3"),
            control.OUTCOME_PAUSED,
            "the update of service web is paused: 1 failed, first web.1: exit code 3",
        ),
        (
            update(types.UPDATE_STATE_ROLLBACK_COMPLETED, "1 failed, first web.1: exit code 3"),
            control.OUTCOME_ROLLED_BACK,
            "the update of service web failed and was rolled back: 1 failed, first web.1: exit code 3",
        ),
    ],
)
def test_an_update_says_how_it_ended(status: types.UpdateStatus, outcome: int, message: str) -> None:
    subject = service()
    subject.update_status.CopyFrom(status)
    found = measured(subject, task(1), task(2))
    assert (found.outcome, found.message) == (outcome, message)


def test_what_earlier_updates_came_to_is_no_outcome() -> None:
    subject = service()
    subject.update_status.CopyFrom(update(types.UPDATE_STATE_PAUSED))
    tasks = [task(1, revision="r1"), task(2)]  # the paused update has left one of them alone
    found = measured(subject, *tasks, before=subject.update_status)
    assert (found.outcome, found.message) == (
        control.OUTCOME_CONVERGED,
        "service web converged: its update is still paused",
    )
    assert (
        measured(subject, *tasks, before=update(types.UPDATE_STATE_PAUSED, started=0)).outcome == control.OUTCOME_PAUSED
    )


def test_a_rollback_that_was_asked_for_is_success() -> None:
    subject = service()
    subject.update_status.CopyFrom(update(types.UPDATE_STATE_ROLLBACK_COMPLETED))
    found = measured(subject, task(1), task(2), before=update(types.UPDATE_STATE_ROLLBACK_STARTED))
    assert (found.outcome, found.message) == (control.OUTCOME_CONVERGED, "service web rolled back")


def test_ports_that_changed_reach_the_tasks_first() -> None:
    """Between the change and the start of its update, nothing else shows that tasks must be replaced."""
    subject = service(1)
    subject.spec.ports.add(target_port=80, published_port=80, mode=types.PUBLISH_MODE_HOST)
    assert measured(subject, task(1)).outcome == UNDER_WAY


def test_no_replicas_are_there_as_soon_as_none_is_wanted() -> None:
    assert has_converged(service(0), task(1, desired=SHUTDOWN))


def test_a_global_service_wants_a_task_on_each_node_that_qualifies() -> None:
    subject = everywhere()
    subject.spec.task.placement.constraints.append("node.id != n9")
    nodes = [
        node("n1"),
        node("n2"),
        node("n3", availability=types.AVAILABILITY_DRAIN),
        node("n4", state=types.NODE_STATE_DOWN),
        node("n9"),
    ]
    first, second, lost = task(0, node="n1"), task(0, node="n2"), task(0, node="n4")
    assert TaskCounter(snapshot(subject, *nodes, first)).of(subject).desired == 2
    assert not has_converged(subject, *nodes, first)
    assert not has_converged(subject, *nodes)
    assert has_converged(subject, *nodes, first, second, lost)


def test_a_paused_node_counts_for_a_global_service_while_it_has_a_task() -> None:
    subject = everywhere()
    before = snapshot(subject, node("n1"), node("n2", availability=types.AVAILABILITY_PAUSE))
    with_task = before.with_changes([Create(task(0, node="n2"))])
    with_node = with_task.with_changes([Create(node("n3"))])
    assert [TaskCounter(each).of(subject).desired for each in (before, with_task, with_node)] == [1, 2, 3]


def test_tasks_of_a_lost_node_are_not_counted_as_running() -> None:
    tasks = [task(0, node="n1"), task(0, node="n2")]
    lost = node("n2", state=types.NODE_STATE_DOWN)
    assert TaskCounter(snapshot(everywhere(), node("n1"), lost, *tasks)).of(everywhere())[:3] == (1, 1, 1)
    assert TaskCounter(snapshot(everywhere(), node("n1"), node("n2"), *tasks)).of(everywhere())[:3] == (2, 2, 2)


def test_a_task_of_another_revision_with_the_same_words_is_current() -> None:
    """An update that was taken back by the next one: nothing is replaced, so nothing else can be waited for."""
    subject = service(1)
    same = types.ServiceRevision(id="r0", service_id="s", number=3, spec=subject.spec)
    state = snapshot(subject, task(1, revision="r0")).with_changes([Create(same)])
    assert measure_rollout(state, subject, types.UpdateStatus(), NOW).outcome == control.OUTCOME_CONVERGED


def shown(subject: types.Service, tasks: Sequence[types.Task]) -> control.ServiceProgress:
    return shown_progress(snapshot(subject, *tasks), subject, measured(subject, *tasks))


def test_a_watcher_is_shown_the_newest_task_of_each_slot() -> None:
    answer = shown(service(), [task(1, id_="old", desired=SHUTDOWN), task(1, id_="new"), task(2, FAILED, id_="dead")])
    assert [entry.id for entry in answer.tasks] == ["new", "dead"]
    assert (list(answer.arrived), answer.arrived_count) == ([True, False], 1)


@pytest.mark.slow
def test_what_a_watcher_is_shown_fits_into_a_message() -> None:
    """`service create` of a large service whose tasks all failed with long errors ended with "Sent message larger than max",
    and so did every later look at its progress."""
    failed = [task(slot, FAILED) for slot in range(1, 1501)]
    for one in failed:
        one.status.error = one.status.container.last_output = "x" * 1500
    answer = shown(service(1500), failed)
    assert 1000 < len(answer.tasks) < 1500
    assert answer.ByteSize() < MAX_MESSAGE_BYTES
