"""From damage to a backup that restores, with the leader's loops and the restic of Debian 12 and 13."""

import asyncio
import os
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.restic import Restic
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import BackupRepository

from orchestrator.backups.read_back import BackupReader
from orchestrator.backups.scheduled import ScheduledBackups
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.core.volumes.backups.read_back import PARTS, verification_interval, verification_progress_of
from orchestrator.features.findings.storage.read_back import unreadable_backup_findings
from tests.support.clock import ManualClock
from tests.support.managers.dispatcher_worlds import World
from tests.support.repositories import flip_a_bit, packs_by_size, part_of
from tests.support.volumes.backups import served
from tests.support.volumes.restic import version
from tests.support.waiting import TIMEOUT

__all__ = ["version"]
pytestmark = pytest.mark.slow

SECRET = b"RESTIC_PASSWORD=x"
LONG_AGO = {"seconds": 1}  # a repository that was never read would wait for its turn


async def until(world: World, holds: Callable[[types.Cluster], object]) -> None:
    with world.store.changes() as watch:
        async with asyncio.timeout(120):
            while (cluster := world.store.snapshot().cluster) is None or not holds(cluster):
                await watch.next()


async def restored(target: Path, position: int, into: Path) -> bytes:
    restic = Restic(BackupRepository(plan={"target": str(target)}, secret=SECRET))
    await restic.restore((await restic.backups())[position].id, into)
    return (into / "snapshot").read_bytes()


async def test_the_advice_leads_to_a_backup_that_restores_and_older_ones_stay(tmp_path: Path) -> None:
    world, clock, snapshot = World(), ManualClock(), tmp_path / "snapshot"
    old, new, earlier, later = tmp_path / "old", tmp_path / "new", b"the earlier state", os.urandom(100_000)
    old.mkdir()
    new.mkdir()
    plan = types.BackupPlan(target=str(old), secret="key", keep_last=2)
    await world.commit(Create(types.Cluster(id="c1", epoch=1)))
    await world.commit(Create(types.Secret(id="s1", number=1, spec={"name": "key", "data": SECRET})))

    async def back_up(state: bytes) -> types.Cluster:
        snapshot.write_bytes(state)
        clock.advance(10)
        cluster = copy_of(world.store.snapshot().cluster or types.Cluster())
        cluster.spec.backups.CopyFrom(plan)
        cluster.backup.requested += 1
        await world.commit(Update(cluster))
        cluster = copy_of(await served(world, cluster.backup.requested))
        assert not cluster.backup.problem
        return cluster

    no_agents: Any = None
    shared = world.store, world.transactions, no_agents
    running = [asyncio.create_task(ScheduledBackups(*shared, lambda: nullcontext(snapshot), clock, period=0.01).run())]
    try:
        await back_up(earlier)
        cluster = await back_up(later)
        flip_a_bit(pack := packs_by_size(old / "swarm")[-1])
        verification_progress_of(cluster).MergeFrom(types.ReadBack(part=part_of(pack, PARTS), attempted_at=LONG_AGO))
        await world.commit(Update(cluster))
        running.append(asyncio.create_task(BackupReader(*shared, clock, period=0.01).run()))
        await until(world, lambda cluster: verification_progress_of(cluster).damage)
        (found,) = unreadable_backup_findings(world.store.snapshot(), clock.wall())
        assert found.kind == "backups-damaged" and "swarm update --backup-to TARGET" in found.advice

        await back_up(later)  # the retention would now remove the only backup that restores
        with pytest.raises(FailedPrecondition, match="ciphertext verification failed"):
            await restored(old, -1, tmp_path / "spoiled")

        plan.target = str(new)
        clock.advance(verification_interval(await back_up(later)))  # the first part is due within one interval
        await until(world, lambda cluster: verification_progress_of(cluster).HasField("intact_at"))
        assert not list(unreadable_backup_findings(world.store.snapshot(), clock.wall()))
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
    assert await restored(new, -1, tmp_path / "newest") == later
    assert await restored(old, 0, tmp_path / "oldest") == earlier


@pytest.mark.parametrize("change", [{"backups": {"target": "/elsewhere"}}, {"backup_read_back": {}}])
async def test_a_check_ends_when_it_is_no_longer_wanted(change: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    world, began, ended = World(), asyncio.Event(), asyncio.Event()

    async def hang(*_: object) -> None:
        began.set()
        try:
            await asyncio.Future()
        finally:
            ended.set()

    monkeypatch.setattr(Restic, "read_back", hang)
    spec = {"backups": {"target": "/backups", "secret": "key"}}
    made = types.Cluster(id="c1", epoch=1, spec=spec, backup={"stored_in": "/backups"})
    made.backup.read_backs.add(target="/backups", attempted_at=LONG_AGO)
    cluster = copy_of((await world.commit(Create(made))).cluster)
    await world.commit(Create(types.Secret(id="s1", number=1, spec={"name": "key", "data": SECRET})))
    running = asyncio.create_task(BackupReader(world.store, world.transactions, None, ManualClock(), period=0.01).run())
    try:
        await asyncio.wait_for(began.wait(), TIMEOUT)
        cluster.spec.MergeFrom(types.ClusterSpec(**change))
        await world.commit(Update(cluster))
        await asyncio.wait_for(ended.wait(), TIMEOUT)
    finally:
        await cancel_and_wait(running)
