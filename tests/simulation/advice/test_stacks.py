"""The advice about rehearsals and unfinished deployments."""

from pathlib import Path

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import FailedPrecondition

from orchestrator.features.delivery.clones.stages import commands_of_checks_by_service
from orchestrator.stacks.handover import interim
from tests.support.simulations.advice.cases import advised, follows, found, opened
from tests.support.simulations.control_plane.repository import Repository
from tests.support.simulations.control_plane.requests import RequestWorld, files

pytestmark = pytest.mark.slow
COMPOSE = """\
services: {db: {image: good, volumes: ['data:/data'], networks: [back]}}
networks: {back: {}}
volumes: {data: {x-backups: {to: /backups, secret: restic}}}
"""


@follows("stack:rehearsal")
def test_the_scheduled_rehearsal_is_repeated_with_its_settings(finding: str) -> None:
    world = RequestWorld(1)
    Path("compose.yaml").write_text(COMPOSE)
    Path("password").write_text("RESTIC_PASSWORD=x")
    with opened(world) as terminal:
        terminal.enter("swarmctl secret create restic password")
        settings = """--rehearse-check "db=check 'all rows'" --allow-egress 192.0.2.7:443"""
        terminal.enter(f"swarmctl stack deploy --prune --rehearse-schedule '*/15 * * * *' {settings} shop")
        world.clone_error = FailedPrecondition("a pack is missing")
        for _ in range(100):
            if not found(terminal, finding):
                world.run(10)
        world.clone_error = None
        with advised(terminal, finding, "fix the cause") as advice:
            advice.enter("stack deploy")
    scheduled, repeated = (each.rehearsal for each in world.snapshot.releases.rehearsals_of("shop"))
    assert scheduled.is_scheduled and not repeated.is_scheduled
    assert (commands_of_checks_by_service(repeated.spec), repeated.spec.egress) == (
        {"db": ["check", "all rows"]},
        ["192.0.2.7:443"],
    )


@follows("service:deploy-unfinished")
@pytest.mark.parametrize("source", ["none", "followed", "paused"])
def test_an_interrupted_deployment_is_repeated(finding: str, source: str) -> None:
    world = RequestWorld(1)
    Path("compose.yaml").write_text("services: {worker: {image: good, networks: [back]}}\nnetworks: {back: {}}")
    with opened(world) as terminal:
        if source != "none":
            Repository(world, interval=duration(5)).push(files("B", None))
            world.until_quiet()
        if source == "paused":
            terminal.enter("swarmctl source pause shop")
        worker = world.service("worker")
        networks = [each.network for each in worker.spec.task.networks]
        world.update_service(worker.id, lambda spec: spec.CopyFrom(interim(spec, (), networks)))
        with advised(terminal, finding) as advice:
            advice.enter("swarmctl")
    assert world.serving(worker.id)
