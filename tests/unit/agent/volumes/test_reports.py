"""The manager never keeps a list of volumes that a change has outdated."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc import reads
from swarm.v1.dispatcher_pb2 import VolumeReport
from swarm.v1.node_pb2 import ListNodeVolumesResponse
from swarm.v1.types_pb2 import VolumeSpec

from agent.host.layout import Directories
from agent.volumes import reports
from agent.volumes.store import SwarmHooks, VolumeStore
from tests.support.waiting import until


class Node:
    def __init__(self, state: Path) -> None:
        self.store = VolumeStore(Directories(state, state / "run"))
        self.reports: list[VolumeReport] = []
        self.reporter = reports.VolumeReporter(self.store, self.reports.append)
        self.store.swarm = SwarmHooks(changed=self.reporter.changed)

    def reported(self) -> ListNodeVolumesResponse | None:
        is_set = self.reports and self.reports[-1].HasField("listed")
        return ListNodeVolumesResponse.FromString(self.reports[-1].listed) if is_set else None

    async def check(self, *names: str) -> None:
        """The report is withdrawn or true now, and is true soon."""
        reported = self.reported()
        truth = await reports.list_volumes(self.store, sizes=False)
        assert [each.spec.name for each in truth.volumes] == list(names)
        assert reported in (None, truth)
        await until(lambda: self.reported() == truth)


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(reports, "PAUSE", 0)
    monkeypatch.setattr(reports, "SCAN_INTERVAL", 3600)
    made = Node(tmp_path)
    running = asyncio.create_task(made.reporter.run())
    await made.check()
    yield made
    await cancel_and_wait(running)
    assert made.reported() is None


async def test_each_change_withdraws_the_report(node: Node, tmp_path: Path) -> None:
    store, anonymous = node.store, "anonymous.t1.0"
    await store.create(VolumeSpec(name="data"))
    await node.check("data")
    await store.provide("t1", VolumeSpec(name=anonymous), None)
    await node.check(anonymous, "data")
    await store.provide("t1", VolumeSpec(name="data"), None)
    await node.check(anonymous, "data")
    await store.release("t1")
    await node.check("data")
    await store.change_on_disk(store.rename, "data", "old")
    await node.check("old")
    for change, names in ((store.replace, ("old", "restored")), (store.keep_as_volume, ("old", "restored", "saved"))):
        (tmp_path / "content").mkdir()
        await store.change_on_disk(change, names[-1], tmp_path / "content")
        await node.check(*names)
    await store.remove("old")
    await node.check("restored", "saved")


async def test_a_scan_finds_what_other_programs_changed(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reports, "SCAN_INTERVAL", 0.01)
    await node.store.create(VolumeSpec(name="data"))
    await node.check("data")
    shutil.rmtree(node.store.path("data"))
    await until(lambda: node.reported() == ListNodeVolumesResponse())


async def test_a_long_list_is_not_reported(node: Node) -> None:
    await node.store.create(VolumeSpec(name="data", labels={"note": "x" * reads.MAX_VOLUME_REPORT_BYTES}))
    count = len(node.reports)
    await until(lambda: len(node.reports) > count)
    assert node.reported() is None


async def test_reports_continue_after_a_list_has_failed(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(node.store.copies, "all_metadata", failing := Mock(side_effect=FileNotFoundError))
        node.reporter.changed()
        await until(lambda: failing.called)
    await node.store.create(VolumeSpec(name="data"))
    await node.check("data")
