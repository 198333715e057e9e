"""A service whose update waits for another service."""

import pytest
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN

from orchestrator.core.store.states import is_serving
from tests.support.simulations.control_plane.world import World, service_spec


class Bounded(World):
    def round(self) -> None:
        assert self.entries < 200, "the leader does not stop writing"
        super().round()


@pytest.mark.parametrize("drained", [True, False])
def test_a_global_service_makes_no_tasks_for_a_drained_or_lost_node(drained: bool) -> None:
    world, spec = Bounded(1, nodes=2), service_spec(0)
    getattr(spec.mode, "global").SetInParent()
    spec.depends_on.add(service="db")
    db, web = world.create_service("db", service_spec(1)), world.create_service("web", spec)
    world.settle()
    world.set_stopped(db, True)
    world.update_service(web, lambda spec: setattr(spec.task.container, "image", "better"))
    before = {task.id for task in world.tasks(web)}
    if drained:
        world.set_availability("n2", AVAILABILITY_DRAIN)
    else:
        world.crash("n2")
    world.settle()
    assert {task.id for task in world.tasks(web)} <= before
    assert ("n2" in {task.node_id for task in world.tasks(web) if is_serving(task)}) != drained
