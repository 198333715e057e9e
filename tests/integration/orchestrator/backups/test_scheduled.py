"""The leader's scheduled backups, with the real restic."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import Unavailable
from swarm.v1 import types_pb2 as types

from orchestrator.backups.scheduled import ScheduledBackups
from orchestrator.core.store import Create, Update, copy_of
from tests.support.clock import ManualClock
from tests.unit.orchestrator.core.dispatcher.worlds import World


async def served(world: World, requested: int) -> types.Cluster:
    """The cluster, once the attempt for this request is recorded."""
    with world.store.changes() as watch:
        async with asyncio.timeout(120):
            while (cluster := world.store.snapshot().cluster) is None or cluster.backup.served != requested:
                await watch.next()
    return cluster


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
    cluster.spec.backups.CopyFrom(types.BackupPlan(target=str(target), secret="key", keep_last=1, images=True))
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
    assert len(list(target.glob("swarm/snapshots/*"))) == 2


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
