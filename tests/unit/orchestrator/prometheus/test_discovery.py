"""The scrape targets that Prometheus gets."""

from __future__ import annotations

import json
from typing import Any

from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create
from orchestrator.prometheus import discovery
from tests.unit.orchestrator.core.dispatcher.worlds import BACK, FRONT, World, node, service, task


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
