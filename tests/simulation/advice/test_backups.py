"""The advice about scheduled backups. The leader's real loop makes them; the storage is a stand-in."""

from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition
from swarm.specs.storage.backups import has_images
from swarm.v1.control_pb2 import Backup, BackupRepository
from swarm.v1.node_pb2 import BackUpTogetherResponse, CheckBackupsRequest, CheckBackupsResponse
from swarm.v1.types_pb2 import Node, ReadBack

from orchestrator.backups import read_back, scheduled
from orchestrator.core.store import Update, copy_of
from orchestrator.core.volumes.backups.dates import last_backup_with_all_images_at
from orchestrator.core.volumes.backups.schedule import RETRY
from orchestrator.features.findings.storage.backups import LATE, backup_ages
from tests.support.simulations.advice.cases import advised, follows, found, lose, opened
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.control_plane.copying import EVERY, CopyingWorld
from tests.support.simulations.control_plane.leader import Leader


class BackupWorld(CopyingWorld):
    def __init__(self) -> None:
        super().__init__(1, nodes=3)
        self.full: set[str] = set()  # targets
        self.damaged: set[str] = set()
        self.unreadable: set[str] = set()
        self.parts_read: list[int] = []
        self.requests: list[BackupRepository] = []
        self.loss_rate = 0.0
        self.leader = Leader(self)

    def agent_backup(self, node: Node | None, request: BackupRepository) -> Backup:
        if request.plan.target in self.full:
            raise FailedPrecondition("no space left on device")
        self.requests.append(request)
        return Backup(contents_at=timestamp(self.now))

    def agent_checkbackups(self, node: Node | None, request: CheckBackupsRequest) -> CheckBackupsResponse:
        target = request.repository.plan.target
        if target in self.unreadable:
            raise FailedPrecondition("input/output error")
        self.parts_read.append(request.part)
        return CheckBackupsResponse(damage=ReadBack.DAMAGE_CORRUPT if target in self.damaged else ReadBack.DAMAGE_NONE)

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

    async def read_back(self, part: int, parts: int) -> int:
        return self.world.agent_checkbackups(None, CheckBackupsRequest(repository=self.request, part=part)).damage

    async def prepare(self) -> None:
        pass

    remove_old = prepare


@pytest.fixture
def world() -> BackupWorld:
    return BackupWorld()


@pytest.fixture
def terminal(world: BackupWorld, monkeypatch: pytest.MonkeyPatch) -> Iterator[CommandLine]:
    monkeypatch.setattr(scheduled, "Restic", partial(Restic, world))
    monkeypatch.setattr(read_back, "Restic", partial(Restic, world))
    Path("password").write_text("RESTIC_PASSWORD=x")
    with opened(world) as made:
        made.enter("swarmctl secret create vault password")
        api, saved = made.leader, partial(nullcontext, Path("snapshot"))
        loop = scheduled.ScheduledBackups(world.store, api.transactions, api.service.agent_channel, saved, world.clock)
        made.lead(loop.run())
        made.lead(read_back.BackupReader(world.store, api.transactions, api.service.agent_channel, world.clock).run())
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


@pytest.mark.slow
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


def report_room(world: BackupWorld, node_id: str, **gibibytes: int) -> None:
    node = copy_of(world.snapshot.nodes[node_id])
    del node.description.volume_room[:]
    if gibibytes:
        node.description.volume_room.add(name="data", **{key: value << 30 for key, value in gibibytes.items()})
    world._api([Update(node)])


@pytest.mark.slow
@follows("volume:no-room")
@pytest.mark.parametrize("moves", [True, False])
def test_a_disk_is_too_small_for_a_backup(terminal: CommandLine, world: BackupWorld, finding: str, moves: bool) -> None:
    primary = world.volume.home.node_id
    report_room(world, primary, size_bytes=54, room_bytes=41)
    assert not found(terminal, finding), "it has no backups"
    back_up_data(terminal)
    (note,) = found(terminal, finding)
    assert note.note and note.problem == f"needs 54GiB on {primary} for a backup, but has room for 41GiB"
    with advised(terminal, finding, f"enlarge the disk of {primary}, or free 13GiB on it") as advice:
        if moves:
            advice.enter("service move", NODE=min(set(world.agents) - {primary}))
        else:
            report_room(world, primary)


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


def last_complete(world: BackupWorld) -> float:
    return backup_ages(world.snapshot, world.now)[-1].at.seconds


@follows("swarm:backup-failed")
@pytest.mark.parametrize("waits", [True, False])
def test_a_backup_without_an_image_is_not_complete(
    terminal: CommandLine, world: BackupWorld, finding: str, waits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    missing = ["image web was not saved"]

    async def save_images(*_: object) -> str:
        return "".join(missing)

    monkeypatch.setattr(scheduled.ScheduledBackups, "_save_images", save_images)
    terminal.enter("swarmctl swarm update --backup-to /backups --backup-secret vault")
    world.run(10)
    assert "but without all its images: image web" in found(terminal, finding)[0].problem and not last_complete(world)
    with advised(terminal, finding, "bring back the node with the image") as advice:
        if waits:
            world.run(3 * RETRY)
            assert len(world.requests) == 3, "each attempt waits twice as long"
            missing.clear()
            world.run(4 * RETRY)
        else:
            advice.enter("--no-backup-images")
    assert last_complete(world)


def test_a_plan_of_the_previous_release_gets_a_complete_backup_at_once(
    terminal: CommandLine, world: BackupWorld
) -> None:
    terminal.enter("swarmctl swarm update --backup-to /backups --backup-secret vault")
    world.run(10)
    cluster = copy_of(world.snapshot.cluster)
    assert has_images(cluster.spec.backups) and not cluster.spec.backups.images
    cluster.backup.ClearField("complete_at")
    assert not last_backup_with_all_images_at(cluster.backup, world.now)
    world._api([Update(cluster)])
    world.run(30)
    assert len(world.requests) == 2 and last_complete(world)


def test_a_node_is_told_to_keep_the_backup_from_before_the_last_read_back(
    terminal: CommandLine, world: BackupWorld
) -> None:
    terminal.enter("swarmctl swarm update --backup-read-back 2m")
    back_up_data(terminal, "--backup-keep last=1 --backup-schedule '* * * * *'")
    first = world.volume.backup.contents_at.seconds
    world.run(200)
    progress = world.volume.backup.read_backs[-1]
    assert progress.verified_at.seconds == first < progress.candidate_at.seconds
    assert all(first in [each.at.seconds for each in request.kept_sets] for request in world.requests[1:])
    assert first in [each.at.seconds for each in world.volume.backup.sets], "its release stays too"
    world.run(300)
    assert first not in [each.at.seconds for each in (*world.requests[-1].kept_sets, *world.volume.backup.sets)]


def read_back_often(terminal: CommandLine, finding: str) -> None:
    """Gives the subject of the finding backups, and reads a part of them every 20 s."""
    terminal.enter("swarmctl swarm update --backup-read-back 10m")
    if finding.startswith("volume:"):
        back_up_data(terminal)
    else:
        terminal.enter("swarmctl swarm update --backup-to /backups --backup-secret vault")
        terminal.world.run(10)


@follows("volume:backups-damaged", "swarm:backups-damaged")
def test_a_new_repository_after_damage(terminal: CommandLine, world: BackupWorld, finding: str) -> None:
    world.damaged.add("/backups")
    read_back_often(terminal, finding)
    with advised(terminal, finding, "keep that repository") as advice:
        advice.enter("--backup-to", TARGET="/new")
    world.unreadable.add("/backups")
    advice.enter("--backup-to", TARGET="/backups")
    world.run(10)
    assert found(terminal, finding), "the damage is remembered"


@pytest.mark.slow
@follows("volume:backups-unread", "swarm:backups-unread")
def test_reading_back_after_the_target_works_again(terminal: CommandLine, world: BackupWorld, finding: str) -> None:
    world.unreadable.add("/backups")
    read_back_often(terminal, finding)
    assert not found(terminal, finding)
    world.run(LATE + 60)
    with advised(terminal, finding, "remove the cause, and wait"):
        world.unreadable.clear()
    assert world.parts_read[:3] == [0, 1, 2]


def test_a_period_of_zero_reads_nothing_back(terminal: CommandLine, world: BackupWorld) -> None:
    terminal.enter("swarmctl swarm update --backup-read-back 10m && swarmctl swarm update --backup-read-back 0")
    back_up_data(terminal)
    world.run(60)
    assert world.volume.backup.stored_in and not world.parts_read

    terminal.enter("swarmctl swarm update --backup-read-back 10m")
    world.run(50)
    assert world.parts_read[:2] == [0, 1]
