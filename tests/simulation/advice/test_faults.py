"""The advice about a service that a bug of ours has set aside."""

import pytest

from orchestrator.core.controllers import core
from tests.support.simulations.advice.cases import advised, follows, opened, start, swarm
from tests.support.simulations.control_plane.actions import raising
from tests.support.simulations.control_plane.specs import image
from tests.support.simulations.control_plane.world import service_spec


@follows("service:set-aside")
def test_the_update_that_met_the_bug_is_undone(finding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world = swarm()
    web = start(world, service_spec(2))
    before = {task.id for task in world.serving(web)}
    raising(
        monkeypatch,
        core,
        "reconcile_service",
        lambda snapshot, id_, *_: "odd" in snapshot.services[id_].spec.task.container.image,
    )
    with opened(world) as terminal:
        world.core.faults = terminal.api.observer.control_faults
        world.update_service(web, image("odd"))
        world.run(5)
        with advised(terminal, finding) as advice:
            advice.enter("service rollback")
    assert {task.id for task in world.serving(web)} == before
