"""A swarm whose stored objects lack what later releases write, at the moment when it gets safe updates."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Update, copy_of
from tests.support.simulations.control_plane.databases import DataWorld, forum
from tests.support.simulations.control_plane.world import World, service_spec


def upgrade(world: World) -> None:
    """Takes the newer fields from all services and tasks, and starts a leader with safe updates."""
    cluster = copy_of(world.snapshot.cluster)
    services, tasks = list(map(copy_of, world.snapshot.services)), list(map(copy_of, world.snapshot.tasks))
    cluster.spec.safe_updates = True
    for service in services:
        for name in ("keeps_hostnames", "served_revisions", "edits"):
            service.ClearField(name)
    for task in tasks:
        for name in ("upgrade", "hostname", "is_database", "expected"):
            task.ClearField(name)
    world._api(list(map(Update, (cluster, *services, *tasks))))
    world.new_leader()
    world.run(300)


@pytest.fixture
def world() -> DataWorld:
    made = DataWorld(1, safe_updates=False)
    made.release_of(forum("A"))
    made.release_of(forum("B", db="db:2"))
    return made


def test_no_task_is_replaced(world: DataWorld) -> None:
    containers, releases = world.containers(), world.releases
    upgrade(world)
    assert (world.containers(), world.releases) == (containers, releases)


def test_a_database_restarts_with_its_host_name_and_without_a_snapshot(world: DataWorld) -> None:
    upgrade(world)
    (old,) = world.serving(world.service("db").id)
    world.container_ends(world.agents[old.node_id], old.id)
    world.run(30)
    (new,) = world.serving(old.service_id)
    assert new.id != old.id and new.is_database and not new.hostname and not new.HasField("upgrade")


def routed(world: World, *, is_global: bool = False) -> str:
    spec = service_spec(3)
    spec.routes.add(domain="shop.test", port=80)
    if is_global:
        getattr(spec.mode, "global").SetInParent()
    web = world.create_service("web", spec)
    world.run(30)
    return web


def test_a_paused_update_does_not_roll_back() -> None:
    world = World(1, nodes=3)
    web = routed(world)
    cluster = copy_of(world.snapshot.cluster)
    cluster.spec.safe_updates = False
    world._api([Update(cluster)])
    world.update_service(web, lambda spec: setattr(spec.task.container, "image", "bad"))
    world.run(60)
    containers, revision_id = world.containers(), world.snapshot.services[web].revision_id
    upgrade(world)
    service = world.snapshot.services[web]
    assert (service.update_status.state, service.revision_id) == (types.UPDATE_STATE_PAUSED, revision_id)
    assert world.containers() == containers


@pytest.mark.parametrize("is_crashing", [True, False])
def test_an_old_change_of_the_constraints_of_a_global_service_is_not_rolled_back(is_crashing: bool) -> None:
    """Such a change was stored without the status of an update."""
    world = World(1, nodes=3)
    web = routed(world, is_global=True)
    world.update_service(web, lambda spec: spec.task.placement.constraints.append("node.id!=n3"))
    world.run(60)
    if is_crashing:
        world.crashing_images["good"] = 1.0  # only tasks that start from now on
        world.add_node(4)
        world.run(60)
    service = copy_of(world.snapshot.services[web])
    service.ClearField("update_status")
    world._api([Update(service)])
    old = {task.id for task in world.serving(web) if task.node_id != "n4"}
    upgrade(world)
    assert world.snapshot.services[web].revision_id == service.revision_id
    assert len(old) == 2 and old.issubset(world.containers())
