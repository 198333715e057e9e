"""Moves that meet other commands."""

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import MoveServiceRequest

from orchestrator.api.volumes.moves import move
from tests.support.simulations.volumes.ordinary.one_program import running
from tests.support.simulations.volumes.ordinary.world import StorageWorld


def move_to_n5(world: StorageWorld) -> list:
    return move(world.snapshot, MoveServiceRequest(reference="s_django", node="n5"), world.now, ids=world.new_id)[0]


def test_a_move_starts_no_third_container_in_a_slot() -> None:
    world, operator = running("django")
    operator.start_first()
    world.run(2)
    assert len(world.containers()) == 2
    with pytest.raises(FailedPrecondition, match=r"s_django\.1 is still being replaced"):
        move_to_n5(world)
    world.run(60)
    world._api(move_to_n5(world))
    world.run(60)
    assert list(world.containers().values()) == ["n5"]


def test_a_slot_with_a_prepared_successor_moves_once() -> None:
    world, operator = running("django")
    operator.update()
    (successor,) = move_to_n5(world)
    world._api([successor])
    world.run(60)
    assert list(world.containers().values()) == ["n5"]


def test_a_slot_that_was_scaled_away_finds_its_moved_anonymous_volume_after_its_node_is_removed() -> None:
    world, operator = running("redis")
    operator._scale(operator._service(), 2)
    world.run(30)
    (second,) = (task for task in world.snapshot.tasks if task.slot == 2)
    (written,) = world.snapshot.tasks[second.id].status.anonymous_volumes
    operator._scale(operator._service(), 1)
    world.set_availability(second.node_id, types.AVAILABILITY_DRAIN)
    world.run(120)
    world.cut(second.node_id)
    world.run(30)
    operator.remove_node(second.node_id)
    world.run(30)
    assert written.name not in world.status()

    operator._scale(operator._service(), 2)
    world.run(30)
    (successor,) = (task for task in world.serving(second.service_id) if task.slot == 2)
    assert [each.name for each in successor.inherited] == [written.name]
