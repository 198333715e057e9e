"""Updates of routed services whose new tasks run, but answer with 5xx."""

import re

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.v1.types_pb2 import (
    FAILURE_ACTION_CONTINUE,
    FAILURE_ACTION_PAUSE,
    FAILURE_ACTION_ROLLBACK,
    UPDATE_ORDER_START_FIRST,
    UPDATE_ORDER_STOP_FIRST,
    UPDATE_STATE_COMPLETED,
    UPDATE_STATE_PAUSED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_UPDATING,
    ServiceSpec,
    UpdateOrder,
)

from orchestrator.core.controllers.pace import VERDICT_TIMEOUT
from orchestrator.core.services.update_defaults import DEFAULT_MONITOR
from tests.support.simulations.control_plane.observations import current_images, status
from tests.support.simulations.control_plane.releases import ReleaseWorld, routed_spec
from tests.support.simulations.control_plane.specs import image
from tests.support.simulations.control_plane.world import pausing, service_spec

ORDERS = pytest.mark.parametrize("order", [UPDATE_ORDER_STOP_FIRST, UPDATE_ORDER_START_FIRST])


def updating(spec: ServiceSpec, name: str = "broken") -> tuple[ReleaseWorld, str]:
    world = ReleaseWorld(1)
    web = world.create_service("web", spec)
    world.run(10)
    world.update_service(web, image(name))
    return world, web


@ORDERS
@pytest.mark.parametrize(("replicas", "all_at_once"), [(1, False), (3, False), (3, True)])
def test_a_bad_release_is_rolled_back(order: UpdateOrder.ValueType, replicas: int, all_at_once: bool) -> None:
    spec = routed_spec(replicas)
    spec.update.order, spec.update.all_at_once, spec.update.failure_action = order, all_at_once, FAILURE_ACTION_ROLLBACK
    spec.rollback.order = order
    world, web = updating(spec)
    world.run(30)
    assert status(world, web).state == UPDATE_STATE_ROLLBACK_COMPLETED
    figures = r"5xx responses: (\d+) of \1 \(100 %\) from the new revision, 0 of \d+ \(0 %\) from the old one"
    assert re.search(figures, status(world, web).message)
    assert current_images(world, web) == {"good": replicas}
    assert sum(world.image_of(task) == "broken" for task in world.tasks(web)) == (replicas if all_at_once else 1)


@ORDERS
def test_a_paused_update_leaves_the_requests_to_the_old_revision(order: UpdateOrder.ValueType) -> None:
    spec = pausing(routed_spec(3))
    spec.update.order = order
    world, web = updating(spec)
    world.run(3)
    world.new_leader()
    world.run(20)
    assert status(world, web).state == UPDATE_STATE_PAUSED
    assert current_images(world, web) == {"good": 3}
    world.update_service(web, image("better"))
    world.run(30)
    assert current_images(world, web) == {"better": 3}


def test_a_paused_update_keeps_a_bad_task_if_no_old_one_is_left() -> None:
    spec = routed_spec(1)
    spec.update.order, spec.update.failure_action = UPDATE_ORDER_STOP_FIRST, FAILURE_ACTION_PAUSE
    world, web = updating(spec)
    world.run(20)
    assert status(world, web).state == UPDATE_STATE_PAUSED and status(world, web).message.endswith("old one before")
    assert current_images(world, web) == {"broken": 1}


@ORDERS
def test_the_failure_action_continue_completes_the_update(order: UpdateOrder.ValueType) -> None:
    spec = routed_spec(2)
    spec.update.order, spec.update.failure_action = order, FAILURE_ACTION_CONTINUE
    world, web = updating(spec)
    world.run(30)
    assert status(world, web).state == UPDATE_STATE_COMPLETED and current_images(world, web) == {"broken": 2}


@pytest.mark.parametrize(("ratio", "end"), [(0.0, UPDATE_STATE_PAUSED), (0.3, UPDATE_STATE_COMPLETED)])
def test_one_bad_task_counts_towards_the_failure_ratio(ratio: float, end: int) -> None:
    spec = routed_spec(4)
    spec.update.max_failure_ratio, spec.update.failure_action = ratio, FAILURE_ACTION_PAUSE
    world, web = updating(spec, "better")
    world.is_broken = lambda task: task.slot == 2 and world.image_of(task) == "better"
    world.run(40)
    assert status(world, web).state == end


def test_without_requests_an_update_completes() -> None:
    world, web = updating(routed_spec(2))
    world.requests = 0
    world.run(20)
    assert status(world, web).state == UPDATE_STATE_COMPLETED


def test_an_update_waits_for_a_verdict_but_not_for_ever() -> None:
    world, web = updating(routed_spec(1))
    world.has_judge = False
    world.run(DEFAULT_MONITOR + VERDICT_TIMEOUT)
    assert status(world, web).state == UPDATE_STATE_UPDATING
    world.run(5)
    assert status(world, web).state == UPDATE_STATE_COMPLETED


def test_a_rollback_is_not_judged() -> None:
    world, web = updating(routed_spec(2), "better")
    world.run(20)
    world.is_broken = lambda task: world.image_of(task) == "good"
    world.roll_back(web)
    world.run(20)
    assert status(world, web).state == UPDATE_STATE_ROLLBACK_COMPLETED and current_images(world, web) == {"good": 2}


@pytest.mark.parametrize("begins", [0.0, 1.5, 4.0, 7.0, 13.0])
def test_an_outage_that_hits_both_revisions_fails_no_update(begins: float) -> None:
    """The last slot has no old task beside it any more."""
    world, web = updating(routed_spec(3), "better")
    world.run(begins)
    world.is_broken = lambda task: True
    world.run(30)
    assert status(world, web).state == UPDATE_STATE_COMPLETED


@pytest.mark.parametrize(
    ("stack", "dead_for", "end"),
    [("shop", 0, UPDATE_STATE_COMPLETED), ("blog", 0, UPDATE_STATE_PAUSED), ("shop", 60, UPDATE_STATE_PAUSED)],
)
def test_the_death_of_the_databases_host_fails_no_update_of_its_stack(stack: str, dead_for: int, end: int) -> None:
    """A host that died long before the update excuses nothing."""
    world, spec, database = ReleaseWorld(1), pausing(routed_spec(1)), service_spec(1)
    spec.labels[STACK_LABEL], database.labels[STACK_LABEL] = "shop", stack
    spec.update.order, spec.update.monitor.seconds = UPDATE_ORDER_STOP_FIRST, 10
    db = world.create_service("db", database)
    world.run(10)
    (task,) = world.serving(db)
    spec.task.placement.constraints.append(f"node.id!={task.node_id}")
    web = world.create_service("web", spec)
    world.run(10)
    if dead_for:
        world.crash(task.node_id)
        world.run(dead_for)
    world.update_service(web, image("better"))
    world.run(4)
    if not dead_for:
        world.crash(task.node_id)
    world.is_broken = lambda task: True
    world.run(30)
    assert status(world, web).state == end


def quiet_site(name: str) -> tuple[ReleaseWorld, str]:
    """The old and the new task share two requests a second."""
    spec = routed_spec(1)
    spec.update.order, spec.update.failure_action = UPDATE_ORDER_START_FIRST, FAILURE_ACTION_ROLLBACK
    world, web = updating(spec, name)
    world.requests = 1
    return world, web


def test_a_bad_release_of_a_quiet_site_is_watched_until_it_fails() -> None:
    world, web = quiet_site("broken")
    (old,) = world.serving(web)
    world.run(30)
    assert status(world, web).state == UPDATE_STATE_ROLLBACK_COMPLETED
    assert [task.id for task in world.serving(web)] == [old.id]


def test_a_good_release_of_a_quiet_site_is_not_watched_longer() -> None:
    world, web = quiet_site("better")
    world.run(DEFAULT_MONITOR + 3)
    assert status(world, web).state == UPDATE_STATE_COMPLETED


def test_a_suspect_passes_if_no_more_requests_come() -> None:
    world, web = quiet_site("broken")
    world.run(DEFAULT_MONITOR)
    world.requests = 0
    world.run(3)
    assert status(world, web).state == UPDATE_STATE_UPDATING
    world.run(VERDICT_TIMEOUT)
    assert status(world, web).state == UPDATE_STATE_COMPLETED
    assert [task.HasField("verdict") for task in world.serving(web)] == [True]
