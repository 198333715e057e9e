"""The leader's scheduled backups, with the real restic."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.basics.errors import Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.restic import Restic
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import BackupRepository

from orchestrator.api.images.saving import ImageArchive
from orchestrator.backups.scheduled import ScheduledBackups
from orchestrator.cli.commands.swarm.fetching import fetched_snapshot
from orchestrator.core.store import Create, Update, copy_of
from tests.support.clock import ManualClock
from tests.support.managers.dispatcher_worlds import World
from tests.support.volumes.backups import served


@pytest.mark.slow
async def test_a_repository_that_vanished_is_not_created_again(tmp_path: Path) -> None:
    """Its disk may only be unmounted. A new, empty repository would hide that all earlier backups are missing."""
    world, target, snapshot = World(), tmp_path / "backups", tmp_path / "snapshot"
    target.mkdir()
    snapshot.write_bytes(b"the state")
    cluster = types.Cluster(id="c1", epoch=1, backup=types.BackupStatus(requested=1))
    cluster.spec.backups.CopyFrom(types.BackupPlan(target=str(target), secret="key"))
    await world.commit(Create(cluster))
    await world.commit(Create(types.Secret(id="s1", number=1, spec={"name": "key", "data": b"RESTIC_PASSWORD=x"})))

    @asynccontextmanager
    async def saved() -> AsyncIterator[Path]:
        yield snapshot

    no_agents: Any = None
    backups = ScheduledBackups(world.store, world.transactions, no_agents, saved, ManualClock(), period=0.01)
    running = asyncio.create_task(backups.run())
    try:
        cluster = copy_of(await served(world, 1))
        assert (cluster.backup.problem, cluster.backup.stored_in) == ("", str(target))
        shutil.rmtree(target / "swarm")
        cluster.backup.requested = 2
        await world.commit(Update(cluster))
        status = (await served(world, 2)).backup
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert "the repository with the earlier backups is missing" in status.problem
    assert not list(target.iterdir())
    assert (status.stored_in, status.contents_at) == (str(target), cluster.backup.contents_at), (
        "also for the next attempt"
    )


@pytest.mark.slow
async def test_older_backups_stay_while_an_image_is_missing(tmp_path: Path) -> None:
    """One of them may have the only copy of the image."""
    world, target, snapshot = World(), tmp_path / "backups", tmp_path / "snapshot"
    target.mkdir()
    snapshot.write_bytes(b"the state")
    cluster = types.Cluster(id="c1", epoch=1, backup=types.BackupStatus(requested=1))
    cluster.spec.backups.CopyFrom(types.BackupPlan(target=str(target), secret="key", keep_last=1))
    container = {"image": "web", "image_digest": "sha256:a", "image_in_swarm": True}
    await world.commit(Create(cluster))
    await world.commit(Create(types.Secret(id="s1", number=1, spec={"name": "key", "data": b"RESTIC_PASSWORD=x"})))
    await world.commit(Create(types.Image(id="sha256:a", variants=[{"image_id": "sha256:a"}])))
    await world.commit(
        Create(types.ServiceRevision(id="r1", service_id="web", spec={"task": {"container": container}}))
    )

    no_agents: Any = None
    clock = ManualClock()
    backups = ScheduledBackups(
        world.store, world.transactions, no_agents, lambda: nullcontext(snapshot), clock, period=0.01
    )
    running = asyncio.create_task(backups.run())
    try:
        cluster = copy_of(await served(world, 1))
        cluster.backup.requested = 2
        await world.commit(Update(cluster))
        status = (await served(world, 2)).backup
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert "image web:latest" in status.problem and status.stored_in == str(target)
    assert len(list(target.glob("swarm/snapshots/*"))) == status.incomplete == 2 and not status.HasField("complete_at")


@pytest.mark.slow
async def test_the_retention_spares_the_candidate_and_a_restore_finds_its_images(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, target, snapshot, secret = World(), tmp_path / "backups", tmp_path / "snapshot", tmp_path / "secret"
    target.mkdir()
    secret.write_text("RESTIC_PASSWORD=x")
    await world.commit(Create(types.Cluster(id="c1", epoch=1)))
    await world.commit(Create(types.Secret(id="s1", number=1, spec={"name": "key", "data": secret.read_bytes()})))

    async def chunks(_: object) -> AsyncIterator[bytes]:
        yield b"images of " + snapshot.read_bytes()

    async def back_up(day: int) -> types.BackupStatus:
        snapshot.write_text(f"day {day}")
        Path(f"{snapshot}.images").unlink(missing_ok=True)
        cluster = copy_of(world.store.snapshot().cluster or types.Cluster())
        cluster.spec.backups.CopyFrom(types.BackupPlan(target=str(target), secret="key", keep_last=1))
        cluster.backup.requested = day
        await world.commit(Update(cluster))
        return (await served(world, day)).backup

    def fetch() -> list[object]:
        with fetched_snapshot(str(target), secret) as (latest, earlier):
            return [latest.read_text(), Path(f"{latest}.images").exists(), Path(f"{earlier}.images").read_text()]

    monkeypatch.setattr(ImageArchive, "chunks", chunks)
    shared: Any = world.store, world.transactions, None, lambda: nullcontext(snapshot), ManualClock()
    running = asyncio.create_task(ScheduledBackups(*shared, period=0.01).run())
    try:
        first, _, third = [await back_up(day) for day in (1, 2, 3)]
        monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=1000, free=0))
        last = await back_up(4)
    finally:
        await cancel_and_wait(running)
    assert "has too little room" in last.problem and last.complete_at == third.contents_at
    kept = await Restic(BackupRepository(plan=last.plan, secret=secret.read_bytes())).backups()
    assert [each.contents_at for each in kept] == [each.contents_at for each in (first, third, last)]
    assert await asyncio.to_thread(fetch) == ["day 4", False, "images of day 3"]


async def test_a_node_that_only_reports_a_volume_does_not_get_the_secret_of_its_backups() -> None:
    world, asked = World(), asyncio.Queue[str]()
    ready, used = {"state": types.NODE_STATE_READY}, {"used_volumes": [{"name": "data"}]}
    await world.commit(Create(types.Cluster(id="c1", epoch=1)))
    await world.commit(Create(types.Secret(id="s1", number=1, spec={"name": "key", "data": b"RESTIC_PASSWORD=x"})))
    await world.commit(Create(types.Node(id="w1", number=1, status=ready, description=used, given={})))
    await world.commit(Create(types.Node(id="m1", number=2, status=ready, role=types.NODE_ROLE_MANAGER)))
    await world.commit(
        Create(types.Volume(id="v", spec={"name": "data", "backups": {"target": "/b", "secret": "key"}}))
    )

    def channel(node: types.Node) -> Any:
        asked.put_nowait(node.id)
        raise Unavailable("no answer")

    no_snapshots: Any = None
    backups = ScheduledBackups(world.store, world.transactions, channel, no_snapshots, ManualClock(), period=0.01)
    running = asyncio.create_task(backups.run())
    try:
        assert await asyncio.wait_for(asked.get(), 60) == "m1"
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
