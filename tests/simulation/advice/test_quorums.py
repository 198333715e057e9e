"""The advice about changes that wait for a majority, and about members that share a host."""

import pytest
from swarm.v1 import types_pb2 as types

from tests.support.simulations.advice.cases import Case, case, cases_of, check, lose, start, swarm
from tests.support.simulations.control_plane.specs import image
from tests.support.simulations.control_plane.world import World, service_spec


def three_members(world: World, *, per_node: int = 1, volume: str = "") -> str:
    spec = service_spec(3)
    spec.task.container.labels["swarm.quorum"] = "db"
    spec.task.placement.max_replicas_per_node = per_node
    if volume:
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=volume, target="/data")
    return start(world, spec, "db")


@case("service:majority-on-one-host", "service rebalance")
def members_share_a_host() -> World:
    world = World(1, nodes=2)
    three_members(world, per_node=0)
    world.add_node(3)
    return world


@case("service:held", "swarm.quorum=false")
def an_update_waits_for_a_majority() -> World:
    world = swarm()
    db = three_members(world)
    lose(world, "n3").update_service(db, image("better"))
    return world


@case("service:held", "swarm.quorum=false")
def a_rollback_waits_for_a_majority() -> World:
    world = swarm()
    db = three_members(world)
    world.update_service(db, image("better"))
    world.run(40)
    lose(world, "n3").roll_back(db)
    return world


@case("service:held", "swarm.quorum=false")
def a_drain_waits_for_a_majority() -> World:
    world = swarm()
    three_members(world, volume="db-{{.Task.Slot}}")
    world.add_node(4)
    lose(world, "n3").set_availability("n2", types.AVAILABILITY_DRAIN)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("tried", cases_of(__name__))
def test_the_advice_ends_the_finding(tried: Case) -> None:
    check(tried)
