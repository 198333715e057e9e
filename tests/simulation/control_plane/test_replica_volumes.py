"""Where the replicas of a service with a local volume run, by its role and by the path of the volume."""

import pytest
from swarm.basics.names import DATABASE_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.api.services.requests import plan_of
from orchestrator.core.store import Create
from orchestrator.core.store.states import holds_node_resources
from orchestrator.core.volumes.node_data import data_existing_only_on
from orchestrator.features.findings.storage.replicas import split_replica_findings
from tests.support.simulations.advice.cases import change, start
from tests.support.simulations.control_plane.world import World, service_spec


def mounting(replicas: int, target: str = "/data", source: str = "files", *, label: str = "") -> types.ServiceSpec:
    spec = service_spec(replicas)
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=source, target=target)
    if label:
        spec.labels[DATABASE_LABEL] = label
    return spec


def database(replicas: int, target: str = "/data", source: str = "files") -> types.ServiceSpec:
    spec = mounting(replicas, target, source)
    spec.ports.add(target_port=5432, published_port=5432)
    return spec


def nodes_of(world: World, service_id: str) -> list[str]:
    return sorted(task.node_id for task in world.serving(service_id))


def report_volume(world: World, service_id: str, name: str = "files", *, is_written: bool = False) -> None:
    for task in world.serving(service_id):
        change(world, world.snapshot.nodes[task.node_id], description={"used_volumes": [{"name": name}]})
        if is_written:
            change(world, task, status={"written_volumes": [name]})


@pytest.mark.parametrize("source", ["files", "{{.Service.Name}}-files"])
def test_the_replicas_of_an_application_share_their_volume(source: str) -> None:
    world, spec = World(1, nodes=3), mounting(3, source=source)
    spec.routes.add(domain="example.com", port=80)
    nodes = nodes_of(world, start(world, spec))
    assert (len(nodes), len(set(nodes))) == (3, 1)


def test_the_label_makes_replicas_share_their_volume_although_they_name_their_slot() -> None:
    world, spec = World(1, nodes=3), mounting(3, label="false")
    spec.task.container.hostname = "web-{{.Task.Slot}}"
    assert len(set(nodes_of(world, start(world, spec)))) == 1


def test_replicas_that_only_read_a_volume_follow_it() -> None:
    world, spec = World(1, nodes=3), mounting(3, "/var/cache/site")
    spec.task.container.mounts[0].read_only = True
    assert len(set(nodes_of(world, start(world, spec)))) == 1


@pytest.mark.parametrize("beside", ["nothing", "a preference", "a maximum", "a reader"])
def test_a_replica_of_a_database_waits_if_it_would_get_the_directory_of_another(beside: str) -> None:
    world, spec = World(1, nodes=2), database(3)
    if beside == "a preference":
        spec.task.placement.spread.append("node.id")
    elif beside == "a maximum":
        spec.task.placement.max_replicas_per_node = 2
    elif beside == "a reader":
        reader = mounting(1)
        reader.task.container.mounts[0].read_only = True
        start(world, reader, "backup")
    db = start(world, spec, "db")
    assert nodes_of(world, db) == ["n1", "n2"]
    (waiting,) = (task for task in world.tasks(db) if not task.node_id)
    assert "each replica of a database needs its own volume files" in waiting.status.message


@pytest.mark.parametrize("seed", range(3))
def test_a_waiting_replica_never_takes_the_directory_of_one_that_is_being_replaced(seed: int) -> None:
    world = World(seed, nodes=2)
    db = start(world, database(3), "db")
    owners = {task.node_id: task.slot for task in world.serving(db)}

    def run_and_check() -> None:
        for _ in range(40):
            world.run(0.5)
            assert all(owners[task.node_id] == task.slot for task in world.tasks(db) if holds_node_resources(task))

    world.update_service(db, lambda spec: spec.task.container.env.append("MODE=new"))
    run_and_check()
    for is_stopped in (True, False):
        world.set_stopped(db, is_stopped)
        run_and_check()
    assert nodes_of(world, db) == ["n1", "n2"]


def test_replicas_of_a_database_with_a_volume_for_each_slot_may_share_a_node() -> None:
    world = World(1, nodes=1)
    assert len(nodes_of(world, start(world, database(3, source="files-{{.Task.Slot}}")))) == 3


@pytest.mark.parametrize(("is_written", "nodes"), [(True, 1), (False, 3)])
def test_undeclared_replicas_share_a_volume_only_if_a_task_has_written_to_it(is_written: bool, nodes: int) -> None:
    world = World(1, nodes=3)
    web = start(world, mounting(1))
    report_volume(world, web, is_written=is_written)
    world.scale(web, 3)
    world.run(10)
    assert (len(nodes_of(world, web)), len(set(nodes_of(world, web)))) == (3, nodes)


@pytest.mark.parametrize(
    ("kind", "is_written", "is_reported"),
    [("undeclared", True, True), ("undeclared", False, False), ("slot", True, True), ("database", True, False)],
)
def test_status_reports_spread_replicas_once_their_contents_differ(
    kind: str, is_written: bool, is_reported: bool
) -> None:
    world, spec = World(1, nodes=3), database(3) if kind == "database" else mounting(3)
    if kind == "slot":
        spec.routes.add(domain="example.com", port=80)
        spec.task.container.hostname = "web-{{.Task.Slot}}"
    web = start(world, spec)
    report_volume(world, web, is_written=is_written)
    assert len(list(split_replica_findings(world.snapshot, world.snapshot.services[web]))) == is_reported


@pytest.mark.parametrize("target", ["/var/cache/nginx", "/app/cache", "/home/app/.cache/pip"])
def test_replicas_with_a_cache_spread_and_fail_over(target: str) -> None:
    world = World(1, nodes=4)
    web = start(world, mounting(3, target, label="false"))
    report_volume(world, web, is_written=True)
    lost, *_ = nodes = nodes_of(world, web)
    assert len(set(nodes)) == 3
    assert not data_existing_only_on(world.snapshot, world.snapshot.nodes[lost])
    assert not list(split_replica_findings(world.snapshot, world.snapshot.services[web]))
    world.crash(lost)
    world.run(40)
    assert len(nodes_of(world, web)) == 3 and lost not in nodes_of(world, web)


def test_replicas_with_a_cache_can_be_rebalanced() -> None:
    world = World(1, nodes=1)
    web = start(world, mounting(2, "/var/cache/nginx"))
    world.add_node(2)
    world.run(60)
    assert len(plan_of(world.snapshot, [web], world.now).begin) == 1


@pytest.mark.parametrize("why", ["copies", "backups", "reader", "database", "second mount", "other name"])
def test_a_task_waits_for_a_volume_that_only_looks_like_a_cache(why: str) -> None:
    world, target = World(1, nodes=3), "/srv/cached" if why == "other name" else "/var/cache/app"
    spec = database(1, target) if why == "database" else mounting(1, target)
    if why == "second mount":
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="files", target="/data")
    web = start(world, spec)
    (node_id,) = nodes_of(world, web)
    report_volume(world, web)
    if why in ("copies", "backups"):
        wish = {"copies": {"count": 1}} if why == "copies" else {"backups": {"target": "/backups"}}
        world._api([Create(types.Volume(id="files", spec={"name": "files", **wish}))])
    elif why == "reader":
        reader = mounting(1, target)
        reader.task.container.mounts[0].read_only = True
        assert nodes_of(world, start(world, reader, "reader")) == [node_id]
    world.crash(node_id)
    world.run(40)
    assert {task.node_id for task in world.tasks(web)} == {node_id, ""}
