"""A directory of the host binds while tasks and services are replaced. The world checks the data at each start."""

import pytest
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import MoveServiceRequest, PromoteVolumeRequest

from orchestrator.api.volumes.moves import move
from orchestrator.api.volumes.promotion import promote
from orchestrator.core.services.changes import create_service
from tests.support.simulations.volumes.ordinary.commands import Operator
from tests.support.simulations.volumes.ordinary.one_program import running
from tests.support.simulations.volumes.ordinary.programs import PROGRAMS
from tests.support.simulations.volumes.ordinary.world import StorageWorld


def drained(program: str = "wiki") -> tuple[StorageWorld, Operator]:
    """The program has written on n2, and then that node was drained."""
    world, operator = running(program)
    world.set_availability("n2", types.AVAILABILITY_DRAIN)
    world.run(30)
    return world, operator


@pytest.mark.parametrize("step", ["drain", "move that starts first"])
def test_a_first_write_ends_a_successor_that_was_placed_elsewhere(step: str) -> None:
    world, operator = running("wiki", write_rate=0.0)
    (old,) = world.containers()
    if step == "drain":
        world.set_availability("n2", types.AVAILABILITY_DRAIN)
        world.deliver()
    else:
        operator.start_first()
        world.run(60)
        (old,) = world.containers()
        request = MoveServiceRequest(reference="s_wiki", node="n5")
        world._api(move(world.snapshot, request, world.now, ids=world.new_id)[0])
        world.deliver()
    assert any(task.node_id not in ("", "n2") for task in world.snapshot.tasks)
    world.write_rate = 1.0
    world.write(old, "n2")
    world.deliver()
    world.run(60)
    operator.activate()
    world.run(60)
    assert list(world.containers().values()) == ["n2"]


@pytest.mark.parametrize("program", ["wiki", "photos"])
@pytest.mark.parametrize("steps", [["rename_service"], ["remove", "create"], ["remove", "rename_service"]])
def test_the_next_service_waits_for_the_directory_and_its_volumes_return_there(program: str, steps: list[str]) -> None:
    world, operator = drained(program)
    for step in steps:
        operator.take(step)
        world.run(60)
    assert not world.containers() and "waits for its data" in world.status()
    operator.activate()
    world.run(60)
    assert list(world.containers().values()) == ["n2"]


def test_a_released_directory_binds_no_later_service() -> None:
    world, operator = drained()
    world.ledgers[PROGRAMS["wiki"], "/pages"].data.clear()
    world.write_rate = 0.0
    for _ in range(2):
        operator.take("rename_service")
        world.run(30)
    request = PromoteVolumeRequest(reference=f"s_{operator.entries[0].key}:/srv/s_wiki-pages", empty=True)
    world._api(promote(world.snapshot, request, world.now, ids=world.new_id))
    for step in ("remove", "create", "rename_service", "rename_service"):
        operator.take(step)
        world.run(30)
        assert step == "remove" or world.containers()


@pytest.mark.parametrize(("stack", "is_removed"), [("s", False), ("other", True)])
def test_other_services_with_the_same_path_are_free(stack: str, is_removed: bool) -> None:
    world, operator = drained()
    if is_removed:
        operator.take("remove")
        world.run(30)
    spec = PROGRAMS["wiki"].spec(stack, "second", 1)
    spec.task.container.mounts[0].source = "/srv/s_wiki-pages"
    after = world.snapshot.with_changes(create_service(world.snapshot, spec, ids=world.new_id).changes)
    assert not after.services.by_name(spec.name).slot_data
