"""What tests do to a world: they drain, rename and shut down nodes, end tasks, and make the product fail."""

from collections.abc import Callable
from typing import Any

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.leader.nodes import NodeReady, PendingNodeChanges
from orchestrator.core.store import Update, copy_of
from tests.support.simulations.control_plane.reports import COMPLETED
from tests.support.simulations.control_plane.world import World


def drain(world: World, node_id: str) -> None:
    world.set_availability(node_id, types.AVAILABILITY_DRAIN)


def rename(world: World, node_id: str, name: str) -> None:
    node, intents = copy_of(world.snapshot.nodes[node_id]), PendingNodeChanges()
    node.description.hostname = name
    intents.put(node_id, NodeReady(node.status.boot_id, node.description))
    world.commit("api", intents.changes(world.snapshot, world.now))
    world.run(30)


def announce(world: World, node_id: str, shutting_down: bool = True) -> None:
    node = copy_of(world.snapshot.nodes[node_id])
    node.description.shutting_down = shutting_down
    world.commit("dispatcher", [Update(node)])


def exit_with_0(world: World, service_id: str, *ports: int) -> World:
    task = world.serving(service_id)[0]
    world.agents[task.node_id].tasks[task.id].open_ports[:] = ports
    world._end(world.agents[task.node_id], task.id, COMPLETED)
    world.run(10)
    return world


def raising(patch: pytest.MonkeyPatch, owner: Any, name: str, if_: Callable[..., bool]) -> None:
    """The function raises after it has done its work, so it leaves the most behind."""
    real = getattr(owner, name)

    def broken(*arguments: Any, **options: Any) -> Any:
        result = real(*arguments, **options)
        if if_(*arguments):
            raise KeyError("a bug")
        return result

    patch.setattr(owner, name, broken)
