"""The advice for data in anonymous volumes."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.features.findings.storage.waits import status_message_with_advice
from tests.support.simulations.advice.cases import Advice, advised, change, follows, found, opened
from tests.support.simulations.advice.waiting_slots import PATH, WAITS, write
from tests.support.simulations.volumes.anonymous_world import AnonymousWorld, start_first


@follows("service:stops-first")
def test_a_fresh_service_starts_first_again_and_leaves_no_volumes(finding: str) -> None:
    world = AnonymousWorld(change=start_first)
    world.write("a")
    with opened(world) as terminal, advised(terminal, finding) as advice:
        advice.enter("--label-add")
    world.release("v2", 3)
    assert len(world.containers()) == 2
    world.run(60)
    assert not world.stored()


def test_a_slot_that_waits_for_a_full_node_can_be_released() -> None:
    world = AnonymousWorld(change=lambda spec: setattr(spec.task.reservations, "nano_cpus", 10**8))
    world.write("a")
    (name,), home = world.stored(), world.task().node_id
    change(world, world.snapshot.nodes[home], description={"resources": {"nano_cpus": 1}})
    world.container_ends(world.agents[home], world.task().id)
    with opened(world) as terminal:
        assert f"volume promote --empty {name}" in status_message_with_advice(
            world.snapshot, world.tasks(world.cache)[-1]
        )
        terminal.enter(f"swarmctl volume promote --empty {name}")
        world.run(60)
    assert world.task().node_id != home and not world.read() and world.disks[home] == {name: {"a"}}


def with_directory(spec: types.ServiceSpec) -> None:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source=PATH, target="/archive")


@pytest.mark.parametrize("is_drained", [True, False])
def test_a_slot_that_gives_up_its_directory_keeps_its_volume(is_drained: bool) -> None:
    world = AnonymousWorld(change=with_directory)
    world.write("a")
    write(world, world.cache)
    home = world.task().node_id
    if is_drained:
        world.set_availability(home, types.AVAILABILITY_DRAIN)
    else:
        world.update_service(world.cache, lambda spec: spec.task.placement.constraints.append(f"node.id!={home}"))
    world.run(120)
    with opened(world) as terminal:
        (waits,) = found(terminal, WAITS)
        assert not found(terminal, "service:held")
        Advice(terminal, waits.advice).enter("promote --empty")
        world.run(10)
    (volume,) = world.snapshot.volumes  # these hosts copy no files, so the move only begins
    assert volume.home.node_id == home and volume.home.next_node_id


def test_a_refused_move_names_the_directory_that_holds_the_volume_back(capsys: pytest.CaptureFixture[str]) -> None:
    world = AnonymousWorld(change=with_directory)
    world.write("a")
    write(world, world.cache)
    (name,), other = world.stored(), min(set(world.agents) - {world.task().node_id})
    with opened(world) as terminal:
        assert terminal.exit_code(f"swarmctl volume move {name} {other}") == 10
    assert f"cache:{PATH}" in capsys.readouterr().err
