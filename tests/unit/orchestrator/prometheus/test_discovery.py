"""The scrape targets that Prometheus gets."""

import json
from typing import Any

from swarm.basics.names import STACK_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create
from orchestrator.prometheus import discovery
from tests.support.managers.dispatcher_worlds import BACK, FRONT, World, node, revision, service, task


def page(world: World, path: str, **query: str) -> dict[str, dict[str, str]]:
    """The labels of each target, as Prometheus reads them."""
    document: list[dict[str, Any]] = json.loads(
        discovery.document(discovery.PAGES[path](world.store.snapshot(), query))
    )
    return {address: group["labels"] for group in document for address in group["targets"]}


async def test_every_manager_and_agent_is_found() -> None:
    world = World()
    await world.initialize(1)
    manager = node(2, manager=True)
    manager.spec.labels["rack.row"] = "a"
    silent = types.Node(id="n3", number=3)
    left = node(4)
    left.status.state, left.status.cause = types.NODE_STATE_DOWN, types.NODE_CAUSE_LEFT
    await world.commit(Create(manager), Create(silent), Create(left))
    found = page(world, "/sd/nodes")
    assert {address: (labels["job"], labels["instance"]) for address, labels in found.items()} == {
        "192.0.2.1:9324": ("swarm-agent", "host1"),
        "192.0.2.2:9324": ("swarm-agent", "host2"),
        "192.0.2.2:9323": ("swarm-manager", "host2"),
    }
    assert found["192.0.2.2:9323"]["__meta_swarm_node_label_rack_row"] == "a"


async def test_tasks_with_a_port_for_prometheus_are_found() -> None:
    world = World()
    await world.initialize(1)
    web = service("web", BACK, FRONT)
    web.spec.task.container.labels.update({"prometheus.port": "9090", "prometheus.path": "/stats"})
    await world.commit(
        Create(web),
        Create(service("silent", BACK)),
        Create(task("t1", "n1", BACK, FRONT)),
        Create(task("t2", "n1", BACK, address=6, state=types.TASK_STATE_PREPARING)),
        Create(task("t3", "n1", BACK, address=7, state=types.TASK_STATE_FAILED)),
    )
    found = page(world, "/sd/tasks")
    assert list(found) == ["10.0.0.5:9090"]
    assert found["10.0.0.5:9090"]["__metrics_path__"] == "/stats"
    assert found["10.0.0.5:9090"]["instance"] == "web.5"
    assert list(page(world, "/sd/tasks", network="front")) == ["10.0.1.5:9090"]
    assert page(world, "/sd/tasks", network="other") == {}
    assert list(page(world, "/sd/services")) == ["web:9090"]


async def test_no_task_of_a_labelled_service_is_dropped_in_silence() -> None:
    world, web, on_host = World(), service("web"), revision("host", "web")
    web.spec.labels.update({"prometheus.port": "80,81", "prometheus.path": "stats?format=text"})
    on_host.spec.task.networks.add(network="host")
    partner, in_pod, loose = task("db", "n1", BACK, address=9), task("t2", "n1", address=2), task("t3", "n2", address=3)
    partner.service_id = "db"
    in_pod.partner_id = loose.status.partner_id = "db"  # the second is the false report of another node
    await world.initialize(2)
    made = web, service("db"), on_host, task("t1", "n2", address=1, revision_id="host"), partner, in_pod, loose
    snapshot = await world.commit(*map(Create, made))
    found = page(world, "/sd/tasks", network="back")
    assert {address: (labels["instance"], labels["port"]) for address, labels in found.items()} == {
        f"{host}:{port}": (name, port)
        for host, name in (("192.0.2.2", "web.1"), ("10.0.0.9", "web.2"))
        for port in ("80", "81")
    }
    assert found["10.0.0.9:80"].items() >= {"__metrics_path__": "/stats", "__param_format": "text"}.items()
    (lacking,) = (each["labels"] for each in discovery.tasks(snapshot, {"network": "back"}) if not each["targets"])
    assert (lacking["instance"], lacking["__meta_swarm_problem"]) == (
        "web.3",
        "the task has no address on the network back",
    )


async def test_a_service_cannot_pose_as_a_daemon_or_as_part_of_a_stack() -> None:
    world, poser, running = World(), service("swarm-agent"), task("t1", "n1")
    poser.spec.task.container.labels.update({"prometheus.port": "80", STACK_LABEL: "shop"})
    running.service_id = poser.id
    await world.initialize(1)
    (target,) = discovery.relayed_tasks(await world.commit(Create(poser), Create(running)), {}, "manager:9325")
    assert (target["labels"]["job"], target["labels"]["stack"]) == ("service/swarm-agent", "-")
