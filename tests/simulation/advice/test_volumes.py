"""The advice about volumes and their copies."""

from __future__ import annotations

import pytest
from swarm.clock import timestamp
from swarm.v1 import types_pb2 as types

from orchestrator.store import Create, Update, copy_of
from tests.simulation.advice.cases import (
    Case,
    case,
    cases_of,
    change,
    check,
    lose,
    start,
    swarm,
    with_volume,
)
from tests.simulation.control_plane.copying import CopyingWorld
from tests.simulation.control_plane.world import World, service_spec


def copied() -> CopyingWorld:
    world = CopyingWorld(1)
    world.run(70)
    return world


@case("service:waits-for-data", "volume promote")
@case("volume:home-lost", "volume promote")
def the_primary_node_is_lost() -> World:
    world = copied()
    return lose(world, world.volume.home.node_id)


@case("volume:copies-unusable", "--constraint-rm")
def a_constraint_forbids_the_copy() -> World:
    world = copied()
    constraint = f"node.hostname == {world.volume.home.node_id}"
    world.update_service(world.db, lambda spec: spec.task.placement.constraints.append(constraint))
    return world


@case("volume:home-lost", "&& swarmctl volume promote")
def the_only_allowed_node_is_lost() -> World:
    world = a_constraint_forbids_the_copy()
    return lose(world, world.volume.home.node_id)


@case("volume:copies-unusable", "volume create")
def another_volume_has_no_copy() -> World:
    world = copied()
    world.update_service(world.db, lambda spec: with_volume(spec, "uploads"))
    change(world, world.snapshot.nodes[world.volume.home.node_id], description={"used_volumes": [{"name": "uploads"}]})
    return world


@case("volume:contents-conflict", "volume promote")
def two_nodes_have_contents() -> World:
    world = swarm()
    for node_id in ("n2", "n3"):
        used = {"name": "data", "used_at": timestamp(world.now - 60)}
        change(world, world.snapshot.nodes[node_id], description={"used_volumes": [used]})
    world._api([Create(types.Volume(id="v", spec={"name": "data", "copies": {"count": 1}}))])
    start(world, with_volume(service_spec(1), "data"))
    return world


class FailingCopies(CopyingWorld):
    """The primary node reports that it cannot reach a node with a copy."""

    def _copy(self, node_ids) -> None:
        super()._copy(node_ids)
        if node_ids:
            node = copy_of(self.snapshot.nodes[self.volume.home.node_id])
            is_reached = all(self.agents[node_id].reachable for node_id in node_ids)
            node.description.volumes[0].problem = "" if is_reached else "no route to host"
            self._api([Update(node)])


@case("volume:copy-failed", "--availability drain")
def the_node_of_a_copy_is_lost() -> World:
    world = FailingCopies(1)
    world.run(100)
    return lose(world, world.volume.copies[0].node_id)


@case("volume:copies-late", "--availability drain")
def the_node_of_the_first_copy_is_lost() -> World:
    world = FailingCopies(1)
    world.run(40)
    return lose(world, world.volume.copies[0].node_id)


@pytest.mark.parametrize("tried", cases_of(__name__))
def test_the_advice_ends_the_finding(tried: Case) -> None:
    check(tried)
