"""A host gets another name while a constraint asks for its old one."""

import pytest
from swarm.v1.types_pb2 import GlobalMode, Node, ServiceMode, ServiceSpec

from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.queries.renamed_hosts import MAX_FORMER_NAMES, record_former_host_name
from tests.support.simulations.control_plane.actions import rename
from tests.support.simulations.control_plane.world import World, service_spec

OLD = "node.hostname==n1"


def constrain(world: World, service_id: str, constraint: str) -> None:
    def change(spec: ServiceSpec) -> None:
        spec.task.placement.constraints[:] = [constraint]

    world.update_service(service_id, change)
    world.run(60)


@pytest.mark.parametrize("is_global", [False, True])
@pytest.mark.parametrize("first", [OLD, "node.id==n1"])
def test_its_task_stays_until_a_new_constraint_names_another_node(is_global: bool, first: str) -> None:
    world, spec = World(1, nodes=2), service_spec(1)
    if is_global:
        spec.mode.CopyFrom(ServiceMode(**{"global": GlobalMode()}))
    spec.task.placement.constraints.append(first)
    web = world.create_service("web", spec)
    world.run(30)
    (task,) = world.serving(web)
    constrain(world, web, OLD)
    rename(world, "n1", "north")
    service = world.snapshot.services[web]
    assert [each.id for each in world.tasks(web)] == [each.id for each in world.serving(web)] == [task.id]
    assert mode_of(service).desired_task_count(world.snapshot, service) == 1
    constrain(world, web, "node.hostname==north")
    assert [each.id for each in world.serving(web)] == [task.id]
    constrain(world, web, "node.hostname!=north")
    assert [each.node_id for each in world.serving(web)] == ["n2"]


def test_a_task_that_began_after_the_change_follows_the_name_to_its_new_host() -> None:
    world, spec = World(1, nodes=2), service_spec(1)
    rename(world, "n1", "north")
    rename(world, "n2", "n1")
    spec.task.placement.constraints.append("node.hostname==north")
    web = world.create_service("web", spec)
    world.run(30)
    constrain(world, web, OLD)
    assert [each.node_id for each in world.serving(web)] == ["n2"]


def test_a_node_remembers_only_its_latest_names() -> None:
    node = Node()
    for number in (*range(20), 19, 15):
        record_former_host_name(node, str(number), 0.0)
    assert len(node.former_names) == MAX_FORMER_NAMES
    assert [each.name for each in node.former_names][-4:] == ["17", "18", "19", "15"]
