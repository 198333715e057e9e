"""Releases of a stack whose site reaches its backends over long-lived connections."""

import re

import pytest
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.services.update_defaults import DEFAULT_MONITOR
from tests.support.simulations.control_plane.backends import (
    PORTS,
    BackendWorld,
    Shape,
    play_bad_release,
    play_good_release,
    system,
)
from tests.support.simulations.control_plane.specs import image

UNCHANGED = {name: {"v1"} for name in PORTS}


@pytest.mark.parametrize("backend", ["orders", "pricing"])
def test_a_bad_backend_is_undone_at_any_depth_and_the_site_returns_within_15_seconds(backend: str) -> None:
    world = BackendWorld(1, Shape(backend_replicas=1))
    release = world.roll_out(**{backend: "broken"})
    assert release.state == stacks.RELEASE_STATE_ROLLED_BACK and world.images() == UNCHANGED
    assert re.search(
        r"5xx responses of shop_web: \d+ of \d+ \(.*\) during the update, \d+ of \d+ \(.*\) before", release.error
    )
    failed = world.failed_visits(since=world.now - 60)
    assert failed[-1] - failed[0] < 15


@pytest.mark.parametrize(
    ("action", "end"),
    [
        (types.FAILURE_ACTION_UNSPECIFIED, types.UPDATE_STATE_ROLLBACK_COMPLETED),
        (types.FAILURE_ACTION_PAUSE, types.UPDATE_STATE_PAUSED),
        (types.FAILURE_ACTION_CONTINUE, types.UPDATE_STATE_COMPLETED),
    ],
)
def test_the_update_of_one_service_follows_its_failure_action(action: int, end: int) -> None:
    def change(spec: types.ServiceSpec) -> None:
        spec.task.container.image, spec.update.failure_action = "broken", action

    world = BackendWorld(1, Shape())
    world.update_service(world.service("pricing").id, change)
    world.run(90)
    assert world.service("pricing").update_status.state == end
    assert not world.service("pricing").HasField("site_watch")


@pytest.mark.parametrize(("requests", "is_watched"), [(5, True), (0, False)])
def test_only_a_stack_with_traffic_is_watched_after_its_last_old_task(requests: float, is_watched: bool) -> None:
    world, said = BackendWorld(1, Shape(requests=requests)), set()
    world.update_service(world.service("pricing").id, image("v2"))
    for _ in range(60):
        world.run(1)
        said.add(measure_rollout(world.snapshot, world.service("pricing"), types.UpdateStatus(), world.now).message)
    pricing = world.service("pricing")
    last_stop = max(task.status.recorded_at.seconds for task in world.tasks(pricing.id))
    assert pricing.update_status.state == types.UPDATE_STATE_COMPLETED
    assert (pricing.update_status.completed_at.seconds >= last_stop + 5) == is_watched
    assert any("watching the stack's domains for 5 s" in each for each in said) == is_watched


def test_the_errors_of_a_bad_release_do_not_let_the_next_ones_fail_for_longer() -> None:
    world = BackendWorld(1, Shape(backend_replicas=1))
    for _ in range(4):
        began = world.now
        assert world.roll_out(pricing="broken").state == stacks.RELEASE_STATE_ROLLED_BACK
        failed = world.failed_visits(since=began)
        assert failed[-1] - failed[0] < 20
        world.run(8)


def test_a_finishing_worker_delays_no_verdict() -> None:
    world = BackendWorld(1, Shape(backend_replicas=1))
    world.job_length = 600
    world.deploy(system(world.shape, pricing="broken", worker="v2"))
    world.run(45)
    assert world.images() == UNCHANGED and not world.failed_visits(since=world.now - 5)


def test_a_good_update_stays_if_the_databases_host_dies_just_before_the_verdict() -> None:
    world = BackendWorld(1, Shape(replicas=1, requests=40))
    web, (database,) = world.service("web").id, world.serving(world.service("db").id)

    def change(spec: types.ServiceSpec) -> None:
        spec.task.container.image, spec.update.order = "v2", types.UPDATE_ORDER_STOP_FIRST
        spec.task.placement.constraints.append(f"node.id!={database.node_id}")

    world.update_service(web, change)
    while world.images()["web"] != {"v2"}:
        world.run(0.1)
    world.run(DEFAULT_MONITOR - 2)  # the managers need longer than the rest to notice the loss
    world.crash(database.node_id)
    world.run(20)
    assert len(world.failed_visits(since=world.now - 20)) > 50
    assert world.service("web").update_status.state == types.UPDATE_STATE_COMPLETED


def test_a_migration_that_breaks_only_the_old_site_fails_no_release() -> None:
    world = BackendWorld(1, Shape(has_migration=True))
    world.is_broken = lambda task: task.service_name == "shop_web" and world.image_of(task) == "v1" and has_migrated()
    world.job_length, began = 20, world.now

    def has_migrated() -> bool:
        return any(world.image_of(task) == "v2" for task in world.tasks(world.service("migrate").id))

    assert world.roll_out(migrate="v2", web="v2", worker="v2").state == stacks.RELEASE_STATE_SERVED
    assert len(world.failed_visits(since=began)) > 20


def turn_off_site(world: BackendWorld, how: str) -> None:
    """Stops the site or scales it to 0. Ten requests to each of its tasks are under way, and fail."""
    web = world.service("web").id
    world.visits.extend((world.now, task.id, task.revision_id, True) for task in world.serving(web) * 10)
    if how == "stop":
        world.set_stopped(web, True)
    else:
        world.scale(web, 0)


@pytest.mark.parametrize("updated", [("orders", "pricing"), ("orders",)], ids=["two backends", "the site's backend"])
@pytest.mark.parametrize("delay", [0, 3])
@pytest.mark.parametrize("how", ["stop", "scale"])
def test_a_site_that_the_user_has_turned_off_fails_no_update(how: str, delay: float, updated: tuple[str, ...]) -> None:
    world = BackendWorld(1, Shape(has_dependencies=len(updated) == 1))  # which makes the site the frontend of `orders`
    world.after(delay, lambda: turn_off_site(world, how))
    world.run(0.1)
    for name in updated:
        world.update_service(world.service(name).id, image("v2"))
    world.run(90)
    assert len(world.failed_visits()) > 100
    assert world.images() == UNCHANGED | {"web": set()} | {name: {"v2"} for name in updated}


@pytest.mark.parametrize("how", ["stop", "scale"])
def test_a_site_that_the_user_has_turned_off_hurries_no_rollback(how: str) -> None:
    world = BackendWorld(1, Shape(backend_replicas=3))
    world.roll_out(pricing="v2")
    turn_off_site(world, how)
    world.run(20)
    began = world.now
    world.roll_back(world.service("pricing").id)
    while world.images()["pricing"] != {"v1"} and world.now < began + 120:
        world.run(1)
    assert world.images()["pricing"] == {"v1"} and world.failed_visits(since=began)
    assert world.now - began > 10


def test_a_good_database_is_not_paused_for_a_bad_backend_of_its_release() -> None:
    world = BackendWorld(1, Shape(backend_replicas=1))
    assert world.roll_out(db="v2", pricing="broken").failed_service == "shop_pricing"


@pytest.mark.parametrize("has_outage", [True, False])
def test_a_requested_rollback_hurries_only_if_most_requests_fail(has_outage: bool) -> None:
    world = BackendWorld(1, Shape(backend_replicas=3))
    world.roll_out(pricing="v2")
    if has_outage:
        world.is_broken = lambda task: world.image_of(task) == "v2"
    world.run(20)
    began = world.now
    world.roll_back_stack()
    world.finish()
    assert world.images() == UNCHANGED
    assert world.now - began < 5 if has_outage else world.now - began > 15


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(8), 34, 39, 2012, 2048])
def test_no_good_release_is_undone_under_faults(seed: int) -> None:
    play_good_release(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_every_bad_release_is_undone(seed: int) -> None:
    play_bad_release(seed)
