"""What the managers do with the tasks of a node whose host is shutting down."""

from collections.abc import Callable

import pytest
from swarm.v1.types_pb2 import (
    AVAILABILITY_ACTIVE,
    MOUNT_TYPE_BIND,
    MOUNT_TYPE_VOLUME,
    RESTART_CONDITION_NONE,
    TASK_STATE_RUNNING,
    TASK_STATE_SHUTDOWN,
    UPDATE_ORDER_STOP_FIRST,
    ServiceSpec,
)

from orchestrator.core.controllers.slots import DRAIN_GRACE_PERIOD
from tests.support.simulations.control_plane.actions import announce
from tests.support.simulations.control_plane.observations import fewest
from tests.support.simulations.control_plane.world import World, service_spec


def reboot(world: World, *node_ids: str) -> None:
    for node_id in node_ids:
        assert not world.agents[node_id].running
        world.cut(node_id)
    world.run(60)
    for node_id in node_ids:
        announce(world, node_id, False)
        world.heal(node_id)
    world.run(20)


def test_a_single_replica_starts_elsewhere_before_it_stops() -> None:
    world, spec = World(1, nodes=2), service_spec(1)
    spec.task.restart.condition = RESTART_CONDITION_NONE
    web = world.create_service("web", spec)
    world.run(10)
    (old,) = world.serving(web)
    announce(world, old.node_id)
    assert fewest(world, web, 10) == 1
    assert [task.status.state for task in world.tasks(web)] == [TASK_STATE_SHUTDOWN, TASK_STATE_RUNNING]
    world.scale(web, 2)
    world.run(10)
    reboot(world, old.node_id)
    assert world.snapshot.nodes[old.node_id].spec.availability == AVAILABILITY_ACTIVE
    world.scale(web, 3)
    world.run(10)
    assert [task.node_id for task in world.serving(web)].count(old.node_id) == 1


@pytest.mark.parametrize(
    "rule",
    [
        lambda spec: setattr(spec.update, "order", UPDATE_ORDER_STOP_FIRST),
        lambda spec: spec.task.container.mounts.add(type=MOUNT_TYPE_BIND, source="/shared", target="/data"),
        lambda spec: setattr(spec.mode.replicated_job, "total_completions", 1),
    ],
    ids=["stop-first", "shared files", "job"],
)
def test_a_slot_that_must_not_run_twice_stops_first(rule: Callable[[ServiceSpec], object]) -> None:
    world, spec = World(2, nodes=2), service_spec(1)
    world.job_seconds = (1000.0, 1000.0)
    rule(spec)
    service = world.create_service("one", spec)
    world.run(10)
    (old,) = world.serving(service)
    announce(world, old.node_id)
    for _ in range(1000):
        world.run(0.01)
        assert len(world.containers()) <= 1
    (new,) = world.serving(service)
    assert new.node_id != old.node_id


def test_global_tasks_and_tasks_with_volumes_stop_at_once_and_wait_for_their_host() -> None:
    world, stateful, everywhere = World(3, nodes=2), service_spec(1), service_spec(1)
    stateful.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source="data", target="/data")
    getattr(everywhere.mode, "global").SetInParent()
    db, proxy = world.create_service("db", stateful), world.create_service("proxy", everywhere)
    world.run(10)
    host = world.serving(db)[0].node_id
    announce(world, host)
    world.run(2)
    assert not world.serving(db) and len(world.serving(proxy)) == 1
    assert "which is shutting down" in world.tasks(db)[-1].status.message
    reboot(world, host)
    assert [task.node_id for task in world.serving(db)] == [host] and len(world.serving(proxy)) == 2
    assert (len(world.tasks(db)), len(world.tasks(proxy))) == (2, 3)


def test_a_successor_that_does_not_start_delays_the_shutdown_only_for_a_while() -> None:
    world = World(4, nodes=2)
    web = world.create_service("web", service_spec(1))
    world.run(10)
    host = world.serving(web)[0].node_id
    world.bad_images.add("good")
    announce(world, host)
    assert fewest(world, web, DRAIN_GRACE_PERIOD - 1) == 1
    world.run(3)
    assert not world.agents[host].running


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("nodes", [1, 3])
def test_all_hosts_shut_down_together(seed: int, nodes: int) -> None:
    world = World(seed, nodes=nodes)
    web = world.create_service("web", service_spec(4))
    world.run(10)
    for node_id in world.agents:
        announce(world, node_id)
        world.run(world.rng.uniform(0.0, 2.0))
    world.run(3)
    reboot(world, *world.agents)
    assert len(world.serving(web)) == 4
    assert not any(task.consecutive_failures for task in world.tasks(web))
