"""Jobs complete as often as they should, and a planned time leads to one run, whatever happens to the leader."""

from collections.abc import Callable
from typing import Any

import pytest
from swarm.basics.clock import seconds_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers import planned_times, runs
from orchestrator.core.controllers.modes import jobs
from orchestrator.core.controllers.preview import ChangePreview, preview_service_change
from orchestrator.core.controllers.progress import TaskCounter, measure_rollout
from orchestrator.core.store import Snapshot, copy_of
from tests.support.simulations.control_plane.specs import global_job, job
from tests.support.simulations.control_plane.world import World

MINUTE = 60.0
ALLOW, FORBID, REPLACE = (
    types.CONCURRENCY_POLICY_ALLOW,
    types.CONCURRENCY_POLICY_FORBID,
    types.CONCURRENCY_POLICY_REPLACE,
)


def force(spec: types.ServiceSpec) -> None:
    spec.task.force_update += 1


def planned(world: World, service_id: str) -> list[float]:
    """The planned times that led to a run, in minutes since the world began."""
    return sorted(at for id_, at in world.rules.firings if id_ == service_id)


def every(minutes: int, since: float, until: float) -> list[float]:
    """The planned times of `*/minutes * * * *`."""
    step = minutes * MINUTE
    return [count * step for count in range(int(since // step) + 1, int(until // step) + 1)]


def test_a_job_completes_each_slot_once_and_runs_few_at_a_time() -> None:
    world = World(1)
    service_id = world.create_service("count", job(completions=7, at_once=2))
    most = 0
    for _ in range(400):
        world.run(0.25)
        most = max(most, len(world.containers()))
    assert most == 2
    assert world.completions == {(service_id, 1, slot): 1 for slot in range(1, 8)}
    assert world.snapshot.services[service_id].runs[0].HasField("ended_at")


def test_more_replicas_continue_the_run_and_a_change_starts_a_new_run() -> None:
    world = World(2)
    service_id = world.create_service("count", job(completions=2))
    world.run(30)

    def more(spec: types.ServiceSpec) -> None:
        spec.mode.replicated_job.total_completions = 3

    world.update_service(service_id, more)
    world.run(30)
    assert world.completions == {(service_id, 1, 1): 1, (service_id, 1, 2): 1, (service_id, 1, 3): 1}
    world.update_service(service_id, force)
    world.run(30)
    assert sum(world.completions.values()) == 6
    assert [run.number for run in world.snapshot.services[service_id].runs] == [1, 2]


def test_a_complete_job_with_fewer_replicas_is_complete() -> None:
    world = World(2)
    service_id = world.create_service("count", job(completions=5))
    world.run(30)

    def fewer(spec: types.ServiceSpec) -> None:
        spec.mode.replicated_job.total_completions = 2

    world.update_service(service_id, fewer)
    world.run(5)
    service = world.snapshot.services[service_id]
    counts = TaskCounter(world.snapshot).of(service)
    assert (counts.desired, counts.completed) == (2, 2)
    assert (
        measure_rollout(world.snapshot, service, types.UpdateStatus(), world.now).outcome == control.OUTCOME_CONVERGED
    )


def test_a_preview_leaves_out_what_is_complete() -> None:
    world = World(7)
    service_id = world.create_service("count", job(completions=3))
    world.run(30)
    assert preview_service_change(world.snapshot, service_id, world.now) == ChangePreview(
        replaced=[], removed=[], added=0
    )


def test_a_rollback_runs_the_previous_version() -> None:
    world = World(5)
    service_id = world.create_service("count", job())
    world.run(30)
    world.update_service(service_id, force)
    world.run(30)
    world.roll_back(service_id)
    world.run(30)
    service = world.snapshot.services[service_id]
    assert [run.revision_id for run in service.runs] == [
        service.revision_id, service.previous_revision_id, service.revision_id
    ]  # fmt: skip
    assert service.update_status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED
    assert service.update_status.message == "rolled back on request"


def test_a_new_secret_does_not_repeat_a_job() -> None:
    """After `secret rotate`, a database would be set up again. Further tasks get the new secret."""
    world = World(5)
    world.write_secret("key")
    spec = job()
    spec.task.container.secrets.add(name="key")
    service_id = world.create_service("setup", spec)
    world.run(30)
    world.write_secret("key")
    world.run(30)
    service = world.snapshot.services[service_id]
    assert world.completions == {(service_id, 1, 1): 1}
    assert (
        measure_rollout(world.snapshot, service, types.UpdateStatus(), world.now).outcome == control.OUTCOME_CONVERGED
    )

    world.update_service(service_id, lambda spec: setattr(spec.mode.replicated_job, "total_completions", 2))
    world.run(30)
    assert world.completions == {(service_id, 1, 1): 1, (service_id, 1, 2): 1}
    assert {task.revision_id for task in world.tasks(service_id) if task.slot == 2} == {service.revision_id}

    world.roll_back(service_id)
    world.run(30)
    assert len(world.completions) == 2
    assert world.snapshot.services[service_id].update_status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED


def test_a_stopped_job_resumes_its_run_once_it_is_started() -> None:
    world = World(6)
    service_id = world.create_service("count", job(completions=4, at_once=1))
    while len(world.completions) < 2:
        world.run(0.25)
    world.set_stopped(service_id, True)
    world.run(30)
    assert not world.containers() and len(world.completions) < 4
    world.set_stopped(service_id, False)
    world.run(30)
    assert world.completions == {(service_id, 1, slot): 1 for slot in range(1, 5)}


def test_a_job_on_all_nodes_runs_once_on_each_also_on_a_new_one() -> None:
    world = World(3, nodes=3)
    service_id = world.create_service("clean", global_job())
    world.run(30)
    world.add_node(9)
    world.run(30)
    assert world.completions == {(service_id, 1, node): 1 for node in ("n1", "n2", "n3", "n9")}


def test_a_task_that_fails_is_repeated_until_it_may_not() -> None:
    world = World(4)
    spec = job(completions=1)
    spec.task.container.image = "bad"
    spec.task.restart.max_attempts = 2
    service_id = world.create_service("broken", spec)
    world.run(60)
    assert len(world.tasks(service_id)) == 3
    assert world.snapshot.services[service_id].runs[0].HasField("ended_at")


@pytest.mark.parametrize("seed", range(12))
def test_a_random_day_of_jobs(seed: int) -> None:
    """Leaders change, nodes are drained, tasks crash: no slot completes twice, and all do in the end."""
    world = World(seed, crash_rate=0.2, reject_rate=0.05)
    world.create_service("some", job(completions=6, at_once=2))
    world.create_service("all", global_job())
    for _ in range(25):
        world.run(world.rng.choice((0.0, 0.05, 0.3, 2.0)))
        match world.rng.randrange(4):
            case 0:
                world.new_leader(behind=world.rng.uniform(0.0, 2.0))
            case 1:
                for service in list(world.snapshot.services):
                    if world.rng.random() < 0.2:
                        world.update_service(service.id, force)
            case _:
                node = world.snapshot.nodes[world.rng.choice(sorted(world.agents))]
                drained = node.spec.availability == types.AVAILABILITY_DRAIN
                world.set_availability(node.id, types.AVAILABILITY_ACTIVE if drained else types.AVAILABILITY_DRAIN)
    for node_id in world.agents:
        world.set_availability(node_id, types.AVAILABILITY_ACTIVE)
    world.crash_rate = world.reject_rate = 0.0
    world.settle()
    world.rules.at_rest(world)
    assert set(world.completions.values()) == {1}
    world.rules.nothing_was_changed_in_place()


@pytest.mark.slow
@pytest.mark.parametrize("policy", [ALLOW, FORBID])
@pytest.mark.parametrize("seed", range(5))
def test_each_planned_time_leads_to_one_run(seed: int, policy: Any) -> None:
    world = World(seed)
    began = world.now
    service_id = world.create_service("tick", job(cron="*/2 * * * *", policy=policy))
    for _ in range(40):
        world.run(world.rng.uniform(0.0, 60.0))
        world.new_leader(behind=world.rng.choice((0.0, 0.0, 3.0, 90.0)))
    world.run(200)  # what a clock that was ahead did early is not done again
    assert planned(world, service_id) == every(2, began, world.now)
    assert len(world.snapshot.services[service_id].runs) <= 4, "the history of runs is bounded"
    assert len(world.tasks(service_id)) <= 4


def pause(world: World, seconds: float) -> None:
    """All hosts are suspended for a while."""
    world.new_leader(behind=-seconds)


def test_after_a_pause_late_runs_are_caught_up_within_the_window() -> None:
    world = World(5)
    service_id = world.create_service("tick", job(cron="* * * * *", catch_up=200, policy=FORBID))
    world.run(1)
    paused_at = world.now
    pause(world, 30 * MINUTE)
    back = world.now
    world.run(100)
    assert planned(world, service_id) == every(1, back - 200, world.now)
    missed = world.snapshot.services[service_id].schedule_status.missed
    assert seconds_of(missed) == every(1, paused_at, back)[0]


def test_replace_stops_the_active_run_and_skips_to_the_latest() -> None:
    world = World(6)
    world.job_seconds = (1000.0, 1000.0)
    service_id = world.create_service("tick", job(cron="* * * * *", policy=REPLACE))
    world.run(5 * MINUTE)
    assert len(world.containers()) == 1
    pause(world, 3 * MINUTE)
    expected = len(planned(world, service_id)) + 1
    world.run(1)
    assert len(planned(world, service_id)) == expected
    world.run(10)
    assert len(world.containers()) == 1


def test_forbid_waits_for_the_last_run() -> None:
    world = World(7)
    world.job_seconds = (90.0, 90.0)
    world.create_service("tick", job(cron="* * * * *", policy=FORBID))
    for _ in range(60):
        world.run(10)
        assert len(world.containers()) <= 1
    assert sum(world.completions.values()) >= 5


def test_force_runs_a_scheduled_job_now_and_other_changes_do_not() -> None:
    world = World(8)
    service_id = world.create_service("nightly", job(cron="@daily"))
    world.run(10)

    def other_image(spec: types.ServiceSpec) -> None:
        spec.task.container.image = "better"

    world.update_service(service_id, other_image)
    world.run(10)
    world.roll_back(service_id)
    world.run(10)
    assert not world.tasks(service_id)
    assert world.snapshot.services[service_id].update_status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED
    world.update_service(service_id, force)
    world.run(10)
    assert sum(world.completions.values()) == 1


def break_image(spec: types.ServiceSpec) -> None:
    spec.task.container.image = "bad"


def break_placement(spec: types.ServiceSpec) -> None:
    spec.task.placement.constraints.append("node.hostname==nowhere")


@pytest.mark.parametrize("mistake", [break_image, break_placement])
def test_a_corrected_job_resumes_its_schedule(mistake: Callable[[types.ServiceSpec], None]) -> None:
    """The first run never ended, because it kept the wrong spec, and each further run waited for its end."""
    world = World(7)
    right = job(cron="* * * * *", policy=FORBID)
    wrong = types.ServiceSpec()
    wrong.CopyFrom(right)
    mistake(wrong)
    service_id = world.create_service("nightly", wrong)
    world.run(3 * MINUTE)
    assert not world.completions
    world.update_service(service_id, lambda spec: spec.task.CopyFrom(right.task))
    world.run(5 * MINUTE)
    assert len(world.completions) >= 4


def test_a_run_says_whether_its_tasks_completed() -> None:
    world = World(7)
    spec = job(2, cron="* * * * *")
    spec.task.restart.condition = types.RESTART_CONDITION_NONE
    spec.task.container.image = "bad"
    nightly = world.create_service("nightly", spec)
    world.run(MINUTE)
    world.update_service(nightly, lambda spec: setattr(spec.task.container, "image", "good"))
    world.run(MINUTE)
    assert [(run.HasField("ended_at"), run.failed) for run in world.snapshot.services[nightly].runs] == [
        (True, True),
        (True, False),
    ]


def test_a_changed_schedule_does_not_look_back() -> None:
    world = World(9)
    service_id = world.create_service("tick", job(cron="@yearly", catch_up=7 * 86400))
    world.run(3 * 86400)

    def change(spec: types.ServiceSpec) -> None:
        spec.schedule.cron = "@hourly"

    changed_at = world.now
    world.update_service(service_id, change)
    world.run(2 * 3600)
    assert planned(world, service_id) == every(60, changed_at, world.now)


# ------------------------------------------------------------------------------------------- planted defects are found


def _forgetful(snapshot: Snapshot, service: types.Service) -> types.Service:
    """What was decided about the schedule stays with the leader that decided it."""
    changed = copy_of(service)
    changed.schedule_status.decided_until.seconds -= 600
    return changed


def test_a_leader_that_does_not_store_what_it_decided_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    right = runs.advance_runs

    def wrong(state: Any, *rest: Any) -> runs.UpdatedJob:
        service, wake_at = right(state, *rest)
        return runs.UpdatedJob(_forgetful(state.snapshot, service), wake_at)

    monkeypatch.setattr(
        planned_times, "end_of_recorded_period", lambda *_: 0.0
    )  # that record alone would hide the defect
    monkeypatch.setattr(jobs, "advance_runs", wrong)
    with pytest.raises(AssertionError, match="fired twice"):
        test_each_planned_time_leads_to_one_run(0, ALLOW)


@pytest.mark.parametrize(
    ("name", "wrong"),
    [
        # Only the task that is wanted counts, not one that completed while it was being stopped.
        ("_is_slot_done", lambda self, slot: bool(slot.current) and self.has_reached_goal(slot.newest)),
        ("max_concurrent", lambda self, service: 100),
    ],
)
@pytest.mark.slow
def test_a_job_that_miscounts_is_found(monkeypatch: pytest.MonkeyPatch, name: str, wrong: Callable[..., Any]) -> None:
    monkeypatch.setattr(jobs.ReplicatedJob, name, wrong)
    with pytest.raises(AssertionError):
        test_a_job_completes_each_slot_once_and_runs_few_at_a_time()
        for seed in range(12):
            test_a_random_day_of_jobs(seed)


@pytest.mark.parametrize("trouble", ["hangs", "crashes", "has no node"])
def test_a_run_that_exceeds_its_timeout_fails(trouble: str) -> None:
    world, spec = World(3), job(completions=2, at_once=1)
    world.job_seconds = (9999, 9999)
    spec.job_timeout.seconds = 60
    spec.task.container.image = "crashing" if trouble == "crashes" else "good"
    spec.task.placement.constraints.extend(["node.labels.no==no"] if trouble == "has no node" else [])
    service_id = world.create_service("slow", spec)
    world.run(50)
    assert not world.snapshot.services[service_id].runs[0].timed_out
    world.new_leader()
    world.run(60)
    service = world.snapshot.services[service_id]
    progress = measure_rollout(world.snapshot, service, types.UpdateStatus(), world.now)
    assert progress.outcome == control.OUTCOME_FAILED and "exceeded the job's timeout" in progress.message
    assert service.runs[0].failed and not world.containers()


def test_a_hung_run_with_a_timeout_does_not_block_the_schedule() -> None:
    world, spec = World(3), job(cron="* * * * *")
    world.job_seconds = (9999, 9999)
    spec.job_timeout.seconds = 70
    service_id = world.create_service("slow", spec)
    for _ in range(1200):
        world.run(0.25)
        assert len(world.containers()) <= 1
    assert len(planned(world, service_id)) >= 3


def test_later_replicas_get_the_whole_timeout() -> None:
    world, spec = World(3), job()
    spec.job_timeout.seconds = 60
    service_id = world.create_service("count", spec)
    world.run(100)
    world.update_service(service_id, lambda spec: setattr(spec.mode.replicated_job, "total_completions", 2))
    world.run(100)
    assert sum(world.completions.values()) == 2
