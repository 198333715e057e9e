"""The rounds of the volumes whose primary node is this one."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.clock import SystemClock
from swarm.rpc.cancellation import cancelled
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.host.layout import Directories
from agent.volumes.replication import rounds
from agent.volumes.replication.freezing import Freezer
from agent.volumes.replication.primary import PrimaryVolumes
from agent.volumes.store import SwarmHooks, VolumeStore
from tests.unit.agent.fakes import FakeRuntime
from tests.unit.agent.volumes.replication.test_generations import volume


async def test_a_volume_is_not_copied_any_more_once_its_removal_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    began, ended = asyncio.Event(), asyncio.Event()

    async def long_round(*arguments, **options) -> None:
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    monkeypatch.setattr(rounds, "copy_round", long_round)
    store = VolumeStore(Directories(tmp_path / "state", tmp_path / "run"))
    await store.create(types.VolumeSpec(name="data"))
    data = volume(1, keeps_own=True)
    mirror = Mock(every=lambda kind: [data], peers={"n1": dispatcher.NodePeer(address="127.0.0.1")})
    mirror.find.return_value = None
    primaries = PrimaryVolumes(
        store,
        Freezer(FakeRuntime(), tmp_path / "frozen"),
        SystemClock(),
        "n2",
        mirror=lambda: mirror,
        connect=Mock(),
        report=Mock(),
        is_leased=lambda volume_id: False,
    )
    store.swarm = SwarmHooks(
        "n2", declared={"data": data}.get, changed=primaries.changed, stop_copying=primaries.stop_copying
    )
    running = asyncio.create_task(primaries.run())
    try:
        await asyncio.wait_for(began.wait(), 10)
        await store.remove("data")
        assert ended.is_set() and not running.done()
    finally:
        await cancelled(running)
