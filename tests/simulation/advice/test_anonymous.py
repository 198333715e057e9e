"""The advice for data in anonymous volumes."""

from __future__ import annotations

from tests.simulation.advice.cases import advised, follows, opened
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
