"""What `swarm upgrade` reads to name its changes."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

from swarm.basics.errors import DeadlineExceeded
from swarm.basics.packing import packed
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import Volume

from orchestrator.cli.objects.inventory import read_inventory
from orchestrator.servers.upgrade.changes import Inventory
from tests.unit.orchestrator.cli.conftest import Script, Served
from tests.unit.orchestrator.client.test_caller import caller

VOLUMES = [Volume(spec={"name": "db", "backups": {"target": "s3:x"}}), Volume(spec={"name": "cache"})]


def read(serve: Callable[..., Served], defaults: int, **answers: Any) -> Inventory:
    def objects(request: control.ListRequest) -> control.ListObjectsResponse:
        return control.ListObjectsResponse(objects=map(packed, VOLUMES if request.kind == "volume" else ()))

    cluster = control.GetClusterResponse(cluster={"spec": {"defaults_level": defaults}})
    lists = {
        "ListNodes": control.ListNodesResponse(nodes=[{"id": "n1"}]),
        "ListServices": control.ListServicesResponse(services=[{"service": {"id": "s"}}]),
    }
    script = Script({"GetCluster": cluster, "ListObjects": objects, **lists, **answers})
    with closing(caller(serve(script).control_socket)) as managers:
        return read_inventory(managers)


def test_a_swarm_with_all_defaults_needs_neither_its_tasks_nor_its_volumes(serve: Callable[..., Served]) -> None:
    found = read(serve, 10)
    assert [each.id for each in (*found.nodes, *found.services, *found.tasks)] == ["n1", "s"] and not found.backed_up


def test_a_swarm_with_old_defaults_is_read_whole(serve: Callable[..., Served]) -> None:
    nodes = [{"node_id": "n1", "size_bytes": 7}, {"node_id": "former", "size_bytes": 5}]
    found = read(
        serve,
        0,
        ListVolumes=control.ListVolumesResponse(
            volumes=[{"spec": VOLUMES[0].spec, "home": {"node_id": "n1"}, "nodes": nodes}]
        ),
        ListTasks=control.ListTasksResponse(tasks=[{"id": "t"}]),
    )
    assert found.backed_up == {"db": 7}
    assert [each.id for each in (*found.nodes, *found.services, *found.tasks)] == ["n1", "s", "t"]


def test_a_size_that_takes_too_long_is_unknown(serve: Callable[..., Served]) -> None:
    assert read(serve, 9, ListVolumes=DeadlineExceeded("slow")).backed_up == {"db": None}
