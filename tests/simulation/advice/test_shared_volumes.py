"""The advice about volumes that several tasks would use."""

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.names import DATABASE_LABEL

from tests.support.simulations.advice.cases import Case, case, cases_of, change, check, lose, start, swarm, with_volume
from tests.support.simulations.control_plane.specs import writer
from tests.support.simulations.control_plane.world import World, service_spec


@case("service:replicas-differ", "volume promote")
@case("service:replicas-differ", "--placement-pref-add")
def replicas_from_before_the_upgrade_have_a_volume_each() -> World:
    world = swarm()
    web = start(world, with_volume(service_spec(3), "uploads"))
    for node in world.snapshot.nodes:
        change(world, node, description={"used_volumes": [{"name": "uploads", "used_at": timestamp(world.now)}]})
    world.update_service(web, lambda spec: spec.labels.update({DATABASE_LABEL: "false"}))
    return world


@case("service:waits-for-data", "node rm")
def a_database_on_shared_storage_has_lost_its_node() -> World:
    world = swarm()
    (task,) = world.serving(start(world, writer()))
    return lose(world, task.node_id)


@pytest.mark.parametrize("tried", cases_of(__name__))
def test_the_advice_ends_the_finding(tried: Case) -> None:
    check(tried)
