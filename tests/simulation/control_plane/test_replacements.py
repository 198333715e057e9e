"""Updates whose new version crashes or lacks room, and how many tasks a service keeps meanwhile."""

from collections.abc import Callable

import pytest
from swarm.basics.clock import duration
from swarm.v1.types_pb2 import (
    AVAILABILITY_ACTIVE,
    AVAILABILITY_DRAIN,
    ENDPOINT_MODE_DNSRR,
    FAILURE_ACTION_CONTINUE,
    FAILURE_ACTION_PAUSE,
    FAILURE_ACTION_ROLLBACK,
    MOUNT_TYPE_VOLUME,
    PUBLISH_MODE_HOST,
    UPDATE_ORDER_START_FIRST,
    UPDATE_STATE_COMPLETED,
    UPDATE_STATE_PAUSED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_UPDATING,
    FailureAction,
    Network,
    NetworkAttachmentConfig,
    NetworkSpec,
    ServiceSpec,
)

from orchestrator.core.controllers.stall_reason import stall_reason
from orchestrator.core.store import Create
from tests.support.simulations.control_plane.observations import current_images, fewest, status
from tests.support.simulations.control_plane.specs import image
from tests.support.simulations.control_plane.world import World, pausing, service_spec

GIB = 1 << 30


def start_first(replicas: int) -> ServiceSpec:
    spec = service_spec(replicas)
    spec.update.order = UPDATE_ORDER_START_FIRST
    return spec


@pytest.mark.parametrize(
    ("action", "end"),
    [
        (FAILURE_ACTION_PAUSE, UPDATE_STATE_PAUSED),
        (FAILURE_ACTION_ROLLBACK, UPDATE_STATE_ROLLBACK_COMPLETED),
        (FAILURE_ACTION_CONTINUE, UPDATE_STATE_COMPLETED),
    ],
)
@pytest.mark.slow
def test_a_new_version_that_crashes_after_a_moment_costs_no_old_task(action: FailureAction.ValueType, end: int) -> None:
    """A user's healthy task was stopped for a version that crashed after a second, although the update was start-first."""
    world = World(40)
    spec = start_first(3)
    spec.update.failure_action = action
    web = world.create_service("web", spec)
    world.run(10)
    old = {task.id for task in world.serving(web)}
    world.update_service(web, image("crashing"))
    world.run(100)
    assert status(world, web).state == end
    assert old <= {task.id for task in world.serving(web)}
    if action != FAILURE_ACTION_CONTINUE:
        assert old == set(world.containers()), "the new version is not tried any more"


def test_the_old_task_stays_for_the_monitor_period_across_leader_changes() -> None:
    world = World(41)
    spec = start_first(1)
    spec.update.monitor.CopyFrom(duration(20))
    web = world.create_service("web", spec)
    world.run(30)
    world.update_service(web, image("better"))
    world.run(10)
    world.new_leader()
    world.run(8)
    assert current_images(world, web) == {"good": 1, "better": 1}
    world.run(6)
    assert current_images(world, web) == {"better": 1}
    assert status(world, web).state == UPDATE_STATE_COMPLETED


def test_without_a_monitor_period_the_old_task_stops_at_once() -> None:
    world = World(42)
    spec = start_first(2)
    spec.update.monitor.SetInParent()
    web = world.create_service("web", spec)
    world.run(10)
    world.update_service(web, image("better"))
    world.run(4)
    assert current_images(world, web) == {"better": 2}


def test_scaling_down_during_the_monitor_period_leaves_one_task_a_slot() -> None:
    world = World(43)
    web = world.create_service("web", start_first(3))
    world.run(10)
    world.update_service(web, image("better"))
    world.run(2)
    world.scale(web, 1)
    assert fewest(world, web, 50) == 1
    assert current_images(world, web) == {"better": 1}


def _host_port(spec: ServiceSpec) -> None:
    spec.ports.add(target_port=80, published_port=8080, mode=PUBLISH_MODE_HOST)


def _memory(spec: ServiceSpec) -> None:
    spec.task.reservations.memory_bytes = 3 * GIB


def _only_place(spec: ServiceSpec) -> None:
    spec.task.placement.max_replicas_per_node = 1


@pytest.mark.parametrize("everywhere", [False, True])
@pytest.mark.parametrize(
    ("needs", "reason"),
    [
        (_host_port, "uses the host port already"),
        (_memory, "has too little memory (3 GiB wanted, 1 GiB free)"),
        (_only_place, "has reached the limit of replicas per node (1)"),
    ],
)
def test_a_successor_that_needs_its_predecessors_place_starts_second(
    needs: Callable[[ServiceSpec], None], reason: str, everywhere: bool
) -> None:
    """A user's start-first update waited for ever, because each node had room for one task only."""
    world = World(44, nodes=3)
    spec = start_first(3)
    needs(spec)
    if everywhere:
        getattr(spec.mode, "global").SetInParent()
    web = world.create_service("web", spec)
    world.run(10)
    world.update_service(web, image("better"))
    assert fewest(world, web, 60) == 2
    assert current_images(world, web) == {"better": 3}
    assert status(world, web).state == UPDATE_STATE_COMPLETED
    assert {task.stop_first_reason for task in world.serving(web)} == {f"n{number} {reason}" for number in (1, 2, 3)}


def in_full_network(world: World, spec: ServiceSpec) -> str:
    """Creates a service whose 4 tasks and virtual IP fill a network."""
    world.commit("api", [Create(Network(id="small", spec=NetworkSpec(name="small", subnet="10.99.0.0/29")))])
    spec.task.networks.add(network="small")
    web = world.create_service("web", spec)
    world.run(10)
    assert len(world.serving(web)) == 4
    return web


@pytest.mark.parametrize("parallelism", [1, 2])
@pytest.mark.parametrize("make", [service_spec, start_first])
def test_in_a_full_network_a_successor_gets_the_old_address(
    make: Callable[[int], ServiceSpec], parallelism: int
) -> None:
    world, spec = World(46), make(4)
    spec.update.parallelism = parallelism
    web = in_full_network(world, spec)
    waiting = world.create_service("another", spec)
    world.update_service(web, image("better"))
    assert fewest(world, web, 40) == 4 - parallelism
    assert current_images(world, web) == {"better": 4}
    assert status(world, web).state == UPDATE_STATE_COMPLETED
    assert not world.snapshot.services[waiting].virtual_ips


def _nowhere(spec: ServiceSpec) -> None:
    spec.task.placement.constraints.append("node.hostname==none")


@pytest.mark.parametrize("change", [image("bad"), _nowhere])
def test_in_a_full_network_a_bad_update_costs_one_task(change: Callable[[ServiceSpec], None]) -> None:
    world = World(47)
    web = in_full_network(world, pausing(service_spec(4)))
    world.update_service(web, change)
    assert fewest(world, web, 30) == 3
    world.roll_back(web)
    assert fewest(world, web, 30) == 3
    assert len(world.serving(web)) == 4


def test_no_task_stops_for_a_successor_that_lacks_an_address_in_another_network() -> None:
    world = World(48)
    in_full_network(world, service_spec(4))
    spec = service_spec(2)
    spec.endpoint_mode = ENDPOINT_MODE_DNSRR
    other = world.create_service("other", spec)
    world.run(10)
    world.update_service(other, lambda spec: spec.task.networks.append(NetworkAttachmentConfig(network="small")))
    assert fewest(world, other, 20) == 2
    assert stall_reason(world.snapshot, world.snapshot.services[other], world.now).endswith("has no free address")


def test_a_drain_in_a_full_network_keeps_a_task_serving() -> None:
    world = World(49, nodes=1)
    web = in_full_network(world, service_spec(4))
    old, new = next(iter(world.agents)), world.add_node(2)
    world.set_availability(old, AVAILABILITY_DRAIN)
    assert fewest(world, web, 30) >= 1
    assert [task.node_id for task in world.serving(web)] == [new] * 4


def test_a_task_with_a_volume_starts_second_where_its_data_is() -> None:
    world = World(45, nodes=3)
    spec = start_first(1)
    _memory(spec)
    spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source="data", target="/data")
    web = world.create_service("db", spec)
    world.run(10)
    (before,) = world.serving(web)
    world.update_service(web, image("better"))
    world.run(20)
    (after,) = world.serving(web)
    assert (after.id != before.id, after.node_id) == (True, before.node_id)


def test_a_place_that_the_predecessor_leaves_later_is_found() -> None:
    """The new version needs more than any node has until another service leaves."""
    world = World(46, nodes=1)
    other = service_spec(1)
    other.task.reservations.memory_bytes = GIB
    guest = world.create_service("guest", other)
    spec = start_first(1)
    _memory(spec)
    web = world.create_service("web", spec)
    world.run(10)

    def grow(spec: ServiceSpec) -> None:
        spec.task.reservations.memory_bytes = 4 * GIB

    world.update_service(web, grow)
    world.run(10)
    assert stall_reason(world.snapshot, world.snapshot.services[web], world.now).startswith("web.1: no suitable node: ")
    old = world.serving(web)
    world.remove_service(guest)
    world.run(10)
    assert len(world.serving(web)) == 1
    assert world.serving(web) != old


@pytest.mark.parametrize("order", [0, UPDATE_ORDER_START_FIRST])
def test_a_replica_without_a_place_does_not_hold_up_the_others(order: int) -> None:
    """A user's update of a global service ended at the first node that had too little memory."""
    world = World(47, nodes=4)
    guest = service_spec(1)
    guest.task.reservations.memory_bytes = 3 * GIB
    world.create_service("guest", guest)
    spec = service_spec(1)
    getattr(spec.mode, "global").SetInParent()
    spec.update.order = order  # type: ignore[assignment]
    web = world.create_service("web", spec)
    world.run(10)

    def grow(spec: ServiceSpec) -> None:
        spec.task.container.image = "better"
        spec.task.reservations.memory_bytes = 2 * GIB

    world.update_service(web, grow)
    world.run(60)
    assert current_images(world, web) == {"better": 3, "good": 1}
    assert status(world, web).state == UPDATE_STATE_UPDATING
    assert "too little memory" in stall_reason(world.snapshot, world.snapshot.services[web], world.now)


def test_tasks_that_get_a_place_at_the_same_moment_take_over_in_turn() -> None:
    """No node met the new constraint, until an operator labelled one."""
    world = World(48, nodes=4)
    web = world.create_service("web", service_spec(4))
    world.run(10)

    def constrain(spec: ServiceSpec) -> None:
        spec.task.placement.constraints.append("node.labels.disk == ssd")

    world.update_service(web, constrain)
    assert fewest(world, web, 10) == 4
    world.add_node(5, disk="ssd")
    assert fewest(world, web, 60) == 3
    assert {task.node_id for task in world.serving(web)} == {"n5"}


def test_a_registry_that_is_back_does_not_take_a_service_down() -> None:
    """The update went on over failures, and then all new tasks were ready at the same moment."""
    world = World(49)
    spec = service_spec(3)
    spec.update.failure_action = FAILURE_ACTION_CONTINUE
    spec.task.restart.delay.CopyFrom(duration(10))
    web = world.create_service("web", spec)
    world.run(10)
    world.update_service(web, image("bad"))
    world.run(30)
    world.bad_images.clear()
    assert fewest(world, web, 60) == 2
    assert current_images(world, web) == {"bad": 3}


@pytest.mark.parametrize("replicas", [2, 4])
@pytest.mark.parametrize("seed", range(20))
def test_overlapping_updates_stop_one_task_at_a_time(seed: int, replicas: int) -> None:
    """All slots wait for a node, so their new tasks are ready together. Meanwhile further updates make these outdated."""
    world = World(seed, nodes=2)
    web = world.create_service("web", service_spec(replicas))
    world.run(10)
    world.update_service(web, lambda spec: spec.task.placement.constraints.append("node.labels.disk == ssd"))
    world.run(10)
    world.add_node(3, disk="ssd")
    for version in range(3):
        assert fewest(world, web, world.rng.uniform(0, 1)) >= replicas - 1
        world.update_service(web, image(f"version{version}"))
    assert fewest(world, web, 60) >= replicas - 1
    assert current_images(world, web) == {"version2": replicas}


def test_a_drain_leaves_one_of_several_tasks_serving() -> None:
    world = World(50, nodes=3)
    web = world.create_service("web", service_spec(2))
    for number in (2, 3):
        world.set_availability(f"n{number}", AVAILABILITY_DRAIN)
    world.run(20)
    assert {task.node_id for task in world.serving(web)} == {"n1"}
    for number in (2, 3):
        world.set_availability(f"n{number}", AVAILABILITY_ACTIVE)
    world.set_availability("n1", AVAILABILITY_DRAIN)
    assert fewest(world, web, 20) == 1
    assert {task.node_id for task in world.serving(web)} == {"n2", "n3"}


def test_a_paused_update_takes_back_what_has_not_started() -> None:
    """One version fails on the first node; the others must not get it when a place becomes free later."""
    world = World(51, nodes=3)
    spec = pausing(service_spec(3))
    spec.update.parallelism = 2
    web = world.create_service("web", spec)
    world.run(10)
    world.update_service(web, image("bad"))
    world.run(20)
    assert status(world, web).state == UPDATE_STATE_PAUSED
    old = {task.id for task in world.serving(web)}
    world.bad_images.clear()
    world.run(100)
    assert {task.id for task in world.serving(web)} == old
