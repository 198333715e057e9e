"""Canaries: their tasks beside the old ones, faults meanwhile, and the ways in which they end."""

import os

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.scheduling.modes import canary_percent
from swarm.v1.control_pb2 import OUTCOME_CONVERGED, OUTCOME_PAUSED, OUTCOME_ROLLED_BACK
from swarm.v1.types_pb2 import (
    AVAILABILITY_ACTIVE,
    AVAILABILITY_DRAIN,
    FAILURE_ACTION_CONTINUE,
    FAILURE_ACTION_PAUSE,
    FAILURE_ACTION_ROLLBACK,
    PUBLISH_MODE_HOST,
    UPDATE_ORDER_START_FIRST,
    UPDATE_STATE_COMPLETED,
    ServiceSpec,
)

from orchestrator.core.controllers.progress import TaskCounter, measure_canary
from orchestrator.features.findings.workloads.services import service_findings
from tests.support.simulations.control_plane.observations import current_images, status
from tests.support.simulations.control_plane.releases import ReleaseWorld, routed_spec
from tests.support.simulations.control_plane.seeds import SEEDS
from tests.support.simulations.control_plane.specs import image
from tests.support.simulations.control_plane.world import service_spec


def with_canary(spec: ServiceSpec, name: str = "better", tasks: int = 1) -> tuple[ReleaseWorld, str, set[str]]:
    """Also returns the ids of the old tasks."""
    world = ReleaseWorld(1)
    web = world.create_service("web", spec)
    world.run(10)
    old = serving_ids(world, web)
    world.request(web, image(name), canary_tasks=tasks)
    world.run(10)
    return world, web, old


def serving_ids(world: ReleaseWorld, service_id: str) -> set[str]:
    return {task.id for task in world.serving(service_id)}


def outcome(world: ReleaseWorld, service_id: str) -> tuple[int, str]:
    progress = measure_canary(world.snapshot, world.snapshot.services[service_id], world.now)
    return progress.outcome, progress.message


def findings(world: ReleaseWorld) -> list[str]:
    return [finding.kind for finding in service_findings(world.snapshot, world.now)]


def test_a_canary_runs_beside_the_old_tasks_and_its_rollback_touches_none() -> None:
    world, web, old = with_canary(routed_spec(3), tasks=2)
    service = world.snapshot.services[web]
    assert current_images(world, web) == {"good": 3, "better": 2}
    assert [task.slot for task in world.serving(web) if task.canary] == [4, 5]
    assert canary_percent(service) == 40
    assert TaskCounter(world.snapshot).of(service)[:3] == (3, 3, 3)
    assert outcome(world, web) == (OUTCOME_CONVERGED, "the canary of service web runs")
    assert findings(world) == ["canary"]
    world.request(web, rollback=True)
    world.run(10)
    assert serving_ids(world, web) == old
    assert findings(world) == []


@pytest.mark.slow
def test_a_promotion_follows_the_update_settings_while_the_canary_keeps_serving() -> None:
    spec = routed_spec(3)
    spec.update.delay.seconds = 20
    world, web, _ = with_canary(spec)
    world.request(web, promote=True)
    world.run(10)
    assert current_images(world, web) == {"good": 2, "better": 2}
    world.new_leader()
    world.run(70)
    assert status(world, web).state == UPDATE_STATE_COMPLETED
    assert [(task.slot, world.image_of(task)) for task in world.serving(web)] == [(n, "better") for n in (1, 2, 3)]
    assert len(world.snapshot.revisions.of_service(web)) == 2
    world.roll_back(web)
    world.run(30)
    assert current_images(world, web) == {"good": 3}


@pytest.mark.slow
def test_each_task_comes_back_with_its_own_revision() -> None:
    world, web, _ = with_canary(routed_spec(3))
    for task in world.serving(web):
        world.container_ends(world.agents[task.node_id], task.id)
    world.new_leader()
    world.run(10)
    assert current_images(world, web) == {"good": 3, "better": 1}
    for fault in (lambda node: world.set_availability(node, AVAILABILITY_DRAIN), world.crash):
        fault(next(task.node_id for task in world.serving(web) if task.canary))
        world.run(30)
        assert current_images(world, web) == {"good": 3, "better": 1}
    assert not world.snapshot.services[web].canary.failure


def test_scaling_and_stopping_keep_the_canary() -> None:
    world, web, _ = with_canary(routed_spec(3))
    for replicas, expected in ((6, {"good": 6, "better": 1}), (1, {"good": 1, "better": 1}), (0, {})):
        world.scale(web, replicas)
        world.run(10)
        assert current_images(world, web) == expected
    world.scale(web, 2)
    for stopped, expected in ((True, {}), (False, {"good": 2, "better": 1})):
        world.set_stopped(web, stopped)
        world.run(10)
        assert current_images(world, web) == expected
    world.remove_service(web)
    world.run(10)
    assert not world.containers() and not len(world.snapshot.revisions)


def test_another_canary_replaces_it_and_the_same_one_resizes_it() -> None:
    world, web, old = with_canary(routed_spec(2))
    first = serving_ids(world, web)
    world.request(web, image("better"), canary_tasks=3, canary_percent=5)
    world.run(10)
    assert first < serving_ids(world, web) and current_images(world, web) == {"good": 2, "better": 3}
    world.request(web, image("best"), canary_tasks=1)
    world.run(10)
    assert old < serving_ids(world, web) and current_images(world, web) == {"good": 2, "best": 1}
    assert canary_percent(world.snapshot.services[web]) == 5


@pytest.mark.parametrize(("name", "revisions"), [("better", 2), ("best", 3)])
def test_a_usual_update_promotes_the_same_spec_and_supersedes_another(name: str, revisions: int) -> None:
    world, web, _ = with_canary(routed_spec(2))
    world.update_service(web, image(name))
    world.run(30)
    assert current_images(world, web) == {name: 2}
    assert not world.snapshot.services[web].HasField("canary")
    assert len(world.snapshot.revisions.of_service(web)) == revisions


@pytest.mark.slow
@pytest.mark.parametrize("name", ["broken", "crashing", "bad"])
def test_a_failed_canary_is_paused_or_ended_by_the_failure_action(name: str) -> None:
    spec = routed_spec(3)
    spec.update.failure_action = FAILURE_ACTION_PAUSE
    world, web, old = with_canary(spec, name)
    assert canary_percent(world.snapshot.services[web]) == 0
    assert outcome(world, web)[0] == OUTCOME_PAUSED and findings(world) == ["canary-failed"]
    assert old <= serving_ids(world, web)

    spec.update.failure_action = FAILURE_ACTION_ROLLBACK
    world, web, old = with_canary(spec, name)
    assert outcome(world, web)[0] == OUTCOME_ROLLED_BACK and findings(world) == ["rolled-back"]
    assert serving_ids(world, web) == old

    spec.update.failure_action = FAILURE_ACTION_CONTINUE
    world, web, old = with_canary(spec, name)
    assert canary_percent(world.snapshot.services[web]) == 25


def test_a_canary_is_judged_until_it_ends_but_not_without_a_share() -> None:
    spec = routed_spec(3)
    spec.update.failure_action = FAILURE_ACTION_PAUSE
    world, web, _ = with_canary(spec)
    world.request(web, image("better"), canary_tasks=1, canary_percent=0)
    world.is_broken = lambda task: task.canary
    world.run(10)
    assert not world.snapshot.services[web].canary.failure
    world.request(web, image("better"), canary_tasks=1, canary_percent=50)
    world.run(10)
    assert "web.4: 5xx responses" in world.snapshot.services[web].canary.failure


def test_a_canary_needs_no_route_and_waits_for_a_free_host_port() -> None:
    spec = service_spec(4)
    spec.ports.add(target_port=80, published_port=80, mode=PUBLISH_MODE_HOST)
    world, web, old = with_canary(spec)
    assert serving_ids(world, web) == old
    assert outcome(world, web)[1].startswith("web.5: no suitable node")
    world.add_node(5)
    world.run(10)
    assert outcome(world, web)[0] == OUTCOME_CONVERGED


@pytest.mark.parametrize("seed", SEEDS[:: 1 if "SWARM_SEEDS" in os.environ else 8])
def test_a_random_day_of_releases_keeps_the_rules_and_converges(seed: int) -> None:
    world = ReleaseWorld(seed, crash_rate=0.05)
    rng, spec = world.rng, routed_spec(3)
    world.requests = 8
    spec.update.parallelism, spec.update.monitor.seconds = rng.randrange(1, 3), rng.randrange(0, 4)
    spec.update.failure_action = FAILURE_ACTION_ROLLBACK if seed % 2 else 0
    spec.update.order = UPDATE_ORDER_START_FIRST if seed % 3 == 0 else 0
    spec.rollback.order = spec.update.order
    web = world.create_service("web", spec)

    def some_image() -> object:
        return image(rng.choice(("good", "better", "best", "broken", "crashing")))

    def canary() -> None:
        world.request(web, some_image(), canary_tasks=rng.randrange(1, 4))

    actions = [
        *[canary] * 4,
        lambda: world.request(web, promote=True),
        lambda: world.request(web, rollback=True),
        lambda: world.request(web, some_image()),
        lambda: world.scale(web, rng.randrange(0, 6)),
        lambda: world.set_stopped(web, rng.random() < 0.3),
        lambda: world.set_availability("n1", rng.choice((AVAILABILITY_ACTIVE, AVAILABILITY_DRAIN))),
        lambda: (world.crash if world.agents["n2"].reachable else world.heal)("n2"),
        world.new_leader,
    ]
    for _ in range(25):
        world.run(rng.choice((0.0, 0.3, 2.0, 8.0)))
        try:
            rng.choice(actions)()
        except FailedPrecondition, InvalidArgument:
            continue  # for example, there is no canary to promote
    world.heal("n2")
    world.crash_rate, world.crashing_images, world.requests = 0.0, {}, 0
    world.run(130)
    world.rules.at_rest(world)
    world.rules.nothing_was_changed_in_place()
