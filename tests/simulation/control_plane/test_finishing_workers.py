"""Workers that use their whole grace period: what waits for them, and who shows them."""

import pytest
from swarm.basics.names import SINGLETON_LABEL
from swarm.rules.forecast_outcomes import RETURNS
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.overlaps import MAX_STOPPING
from orchestrator.core.controllers.stall_reason import stall_reason, task_stall_reason
from orchestrator.core.store.states import is_wanted
from orchestrator.features.findings.workloads.services import service_findings
from tests.support.simulations.control_plane.forecasts import predicted
from tests.support.simulations.control_plane.observations import status
from tests.support.simulations.control_plane.workers import GRACE, Workers, stop_first, with_data

DEADLINE = "(at most 15m, until "


def singleton(spec: types.ServiceSpec) -> None:
    spec.labels[SINGLETON_LABEL] = "true"


def with_settings_and_logs(spec: types.ServiceSpec) -> None:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/srv/conf", target="/conf", read_only=True)
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/srv/logs", target="/app/logs")


def test_a_crashed_successor_restarts_beside_the_finishing_worker() -> None:
    for setting in (lambda _: None, with_settings_and_logs):
        world = Workers(setting)
        world.drain_worker()
        world.crash_worker()
        assert len(world.serving(world.id)) == 1 and len(world.containers()) == 2


def test_a_successor_with_data_waits_and_says_why() -> None:
    world = Workers(with_data)
    world.drain_worker()
    world.crash_worker()
    assert not world.serving(world.id)
    (waiting,) = filter(is_wanted, world.tasks(world.id))
    waiting_for = world.progress().stopping_task_id
    assert waiting.desired_state == types.TASK_STATE_READY and [waiting_for] == list(world.containers())
    assert DEADLINE in stall_reason(world.snapshot, world.snapshot.services[world.id], world.now)
    world.run(GRACE)
    assert len(world.serving(world.id)) == 1


def test_a_version_that_crashes_late_is_rolled_back_beside_the_finishing_worker() -> None:
    world = Workers()
    world.release("next")
    world.crash_worker()
    assert status(world, world.id).state == types.UPDATE_STATE_ROLLBACK_COMPLETED and world.images() == ["good"]


@pytest.mark.slow
def test_a_rollback_waits_for_no_finishing_worker_in_any_slot() -> None:
    world = Workers(lambda spec: setattr(spec.update, "all_at_once", True), replicas=3)
    world.release("next")
    world.roll_back(world.id)
    world.run(30)
    assert status(world, world.id).state == types.UPDATE_STATE_ROLLBACK_COMPLETED
    assert world.images() == ["good"] * 3 and len(world.containers()) == 9


def test_a_rollback_waits_if_two_tasks_must_not_run_side_by_side() -> None:
    for setting in (stop_first, singleton, with_data):
        world = Workers(setting)
        world.release("next")
        before = set(world.containers())
        world.roll_back(world.id)
        world.run(30)
        assert set(world.containers()) == before and DEADLINE in world.progress().message
        world.run(2 * GRACE)
        assert status(world, world.id).state == types.UPDATE_STATE_ROLLBACK_COMPLETED and world.images() == ["good"]


def test_a_slot_piles_up_only_a_few_stopping_tasks_and_still_restarts() -> None:
    world = Workers(nodes=MAX_STOPPING + 3)
    for _ in range(MAX_STOPPING + 1):
        world.drain_worker()
    assert len(world.containers()) == MAX_STOPPING + 1
    world.crash_worker()
    assert len(world.serving(world.id)) == 1 and len(world.containers()) == MAX_STOPPING + 1


def test_an_update_waits_for_the_finishing_worker_and_everybody_sees_it() -> None:
    world = Workers()
    (old,) = world.serving(world.id)
    world.release("next")
    world.release("third")
    assert world.images() == ["next"]
    node, progress = world.snapshot.nodes.name_of(old.node_id), world.progress()
    assert progress.message.startswith(
        f"waiting until the old task of worker.1 on {node} has finished its work {DEADLINE}"
    )
    assert progress.stopping_task_id == old.id
    assert task_stall_reason(world.snapshot, world.snapshot.tasks[old.id], world.now).startswith(
        f"is finishing its work {DEADLINE}"
    )
    (found,) = service_findings(world.snapshot, world.now)
    assert found.note and found.problem.startswith(f"has an old task that is finishing its work on {node} {DEADLINE}")
    world.run(60)
    assert world.progress().message == progress.message, "a pipe gets a line for each change"
    world.run(2 * GRACE)
    assert world.images() == ["third"] and not list(service_findings(world.snapshot, world.now))


def test_a_stopped_or_removed_service_shows_its_finishing_workers() -> None:
    world = Workers(replicas=2)
    world.set_stopped(world.id, True)
    world.run(10)
    assert DEADLINE in world.progress().message
    world.remove_service(world.id)
    world.run(10)
    (found,) = service_findings(world.snapshot, world.now)
    assert found.problem.startswith("has 2 old tasks that are finishing their work on ")


def test_the_forecast_does_not_wait_for_a_worker_that_may_run_beside_its_successor() -> None:
    world = Workers()
    world.drain_worker()
    effect = predicted(world, without=[world.serving(world.id)[0].node_id])["worker"]
    assert effect.outcome == RETURNS and effect.seconds < 60


def test_the_forecast_counts_the_grace_period_if_the_successor_waits() -> None:
    world = Workers()
    world.drain_worker()
    world.update_service(world.id, stop_first)
    effect = predicted(world, without=[world.serving(world.id)[0].node_id])["worker"]
    assert effect.outcome == RETURNS and effect.seconds == pytest.approx(GRACE, abs=60)
