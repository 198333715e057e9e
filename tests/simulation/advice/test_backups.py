"""The advice about scheduled backups. The leader's real loop makes them; the storage is a stand-in."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest
from swarm.clock import timestamp
from swarm.errors import FailedPrecondition
from swarm.v1.control_pb2 import Backup, BackupRepository
from swarm.v1.node_pb2 import BackUpTogetherResponse
from swarm.v1.types_pb2 import Node

from orchestrator.backups import scheduled
from orchestrator.controllers.volumes.backups import RETRY
from orchestrator.findings.storage.backups import LATE
from tests.simulation.advice.cases import advised, follows, lose, opened
from tests.simulation.advice.command_line import CommandLine
from tests.simulation.control_plane.copying import EVERY, CopyingWorld
from tests.simulation.control_plane.leader import Leader


class BackupWorld(CopyingWorld):
    def __init__(self) -> None:
        super().__init__(1, nodes=3)
        self.full: set[str] = set()  # targets
        self.loss_rate = 0.0
        self.leader = Leader(self)

    def agent_backup(self, node: Node | None, request: BackupRepository) -> Backup:
        if request.plan.target in self.full:
            raise FailedPrecondition("no space left on device")
        return Backup(contents_at=timestamp(self.now))

    async def agent_backuptogether(self, node: Node, requests):
        (repository,) = (await anext(requests)).repositories
        yield BackUpTogetherResponse(waits=True)
        at = (await anext(requests)).set.at
        self.agent_backup(node, repository)
        yield BackUpTogetherResponse(results=[{"volume": repository.volume, "backup": Backup(contents_at=at)}])


class Restic:
    """For the swarm's own state."""

    def __init__(self, world: BackupWorld, request: BackupRepository) -> None:
        self.world, self.request = world, request

    async def back_up(self, *_: object, **__: object) -> Backup:
        return self.world.agent_backup(None, self.request)

    async def prepare(self) -> None:
        pass

    remove_old = prepare


@pytest.fixture
def world() -> BackupWorld:
    return BackupWorld()


@pytest.fixture
def terminal(world: BackupWorld, monkeypatch: pytest.MonkeyPatch) -> Iterator[CommandLine]:
    monkeypatch.setattr(scheduled, "Restic", partial(Restic, world))
    Path("password").write_text("RESTIC_PASSWORD=x")
    with opened(world) as made:
        made.enter("swarmctl secret create vault password")
        api, saved = made.leader, partial(nullcontext, Path("snapshot"))
        loop = scheduled.ScheduledBackups(world.store, api.transactions, api.service.agent_channel, saved, world.clock)
        made.lead(loop.run())
        yield made


def back_up_data(terminal: CommandLine, flags: str = "") -> None:
    terminal.enter(f"swarmctl volume update --backup-to /backups --backup-secret vault {flags} data")
    terminal.world.run(10)


@follows("volume:backup-failed")
def test_a_backup_after_the_disk_has_room_again(terminal: CommandLine, world: BackupWorld, finding: str) -> None:
    world.full.add("/backups")
    back_up_data(terminal)
    world.full.clear()
    with advised(terminal, finding, "remove the cause") as advice:
        advice.enter("--now")


@follows("volume:backup-missing")
def test_a_backup_after_the_node_is_back(terminal: CommandLine, world: BackupWorld, finding: str) -> None:
    back_up_data(terminal, "--backup-schedule '*/5 * * * *'")
    primary = world.volume.home.node_id
    lose(world, primary).run(LATE + 300)
    with advised(terminal, finding, "remove the cause") as advice:
        world.heal(primary)
        advice.enter("--now")
        world.run(EVERY)  # its copy catches up
    assert world.volume.backup.served == 1


@pytest.mark.slow
@follows("volume:backups-elsewhere")
def test_a_backup_after_a_move(terminal: CommandLine, world: BackupWorld, finding: str) -> None:
    back_up_data(terminal)
    terminal.enter(f"swarmctl service move db {min(set(world.agents) - {world.volume.home.node_id})}")
    with advised(terminal, finding, "mount /backups on both") as advice:
        advice.enter("--now")


@follows("swarm:backup-failed")
@pytest.mark.parametrize("waits", [True, False])
def test_a_backup_of_the_swarm(terminal: CommandLine, world: BackupWorld, finding: str, waits: bool) -> None:
    world.full.add("/backups")
    terminal.enter("swarmctl swarm update --backup-to /backups --backup-secret vault")
    world.run(10)
    with advised(terminal, finding, "wait for the next attempt, or choose another target") as advice:
        if waits:
            world.full.clear()
            world.run(RETRY)
        else:
            advice.enter("--backup-to", TARGET="/larger")
