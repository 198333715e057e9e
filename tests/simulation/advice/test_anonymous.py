"""The advice for data in anonymous volumes."""

from __future__ import annotations

from tests.simulation.advice.cases import advised, change, follows, opened
from tests.simulation.volumes.anonymous_world import AnonymousWorld
from tests.simulation.volumes.test_anonymous import start_first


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
        assert f"volume promote --empty {name}" in world.tasks(world.cache)[-1].status.message
        terminal.enter(f"swarmctl volume promote --empty {name}")
        world.run(60)
    assert world.task().node_id != home and not world.read() and world.disks[home] == {name: {"a"}}
