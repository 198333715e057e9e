"""What a node reports about the room for backups and copies, on a small file system without reflinks."""

import os
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from swarm.basics.clock import SystemClock
from swarm.host.process import run
from swarm.v1.types_pb2 import NodeDescription

from agent.host.layout import Directories
from agent.volumes.replication.room import DiskSpaceReporter, VolumesToMeasure
from agent.volumes.store import VolumeStore

pytestmark = pytest.mark.root

MIB = 1 << 20


class Node:
    """Its disk has 100 MiB. `reports` has the size and the room of each volume, in MiB."""

    def __init__(self, directory: Path) -> None:
        self.store, self.subjects = (
            VolumeStore(Directories(directory, directory / "run")),
            VolumesToMeasure(own=["data"]),
        )
        self.reporter = DiskSpaceReporter(self.store, SystemClock(), lambda: self.subjects, self._report)
        self.reports: list[dict[str, tuple[int, int | None]]] = []

    def _report(self) -> None:
        self.reporter.describe(description := NodeDescription())
        self.reports.append(
            {
                each.name: (round(each.size_bytes / MIB), round(each.room_bytes / MIB) if each.room_bytes else None)
                for each in description.volume_room
            }
        )

    async def fill(self, directory: Path, mebibytes: int) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "table").write_bytes(b"x" * mebibytes * MIB)
        await self.reporter.update()


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    await run(["mount", "-t", "tmpfs", "-o", "size=100m", "small", tmp_path])
    try:
        yield Node(tmp_path)
    finally:
        await run(["umount", tmp_path])


async def test_a_node_reports_only_when_a_shortage_begins_and_ends(node: Node) -> None:
    for size in (10, 45, 54, 60, 70, 40, 30):
        await node.fill(node.store.path("data"), size)
    assert node.reports == [{"data": (54, 46)}, {}]


async def test_a_running_backup_is_no_shortage(node: Node) -> None:
    await node.fill(node.store.path("data"), 40)
    async with node.store.scratch() as place:
        await node.fill(place, 40)
    assert not node.reports


async def test_holes_need_no_room(node: Node) -> None:
    await node.fill(node.store.path("other"), 60)
    await node.fill(node.store.path("data"), 1)
    os.truncate(node.store.path("data") / "table", 500 * MIB)
    await node.reporter.update()
    assert not node.reports


async def test_reflinks_need_no_room(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.volumes.replication.pool.reflink", lambda *_: True)
    await node.fill(node.store.path("data"), 60)
    assert not node.reports


async def test_a_volume_that_takes_too_long_to_count_is_no_shortage(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.volumes.replication.room.COUNT_TIMEOUT", 0)
    counted = threading.Event()
    monkeypatch.setattr("agent.host.trees.sizes_of", lambda *_: [counted.wait(60)])
    await node.fill(node.store.path("data"), 60)
    counted.set()
    assert not node.reports


async def test_the_sender_of_a_first_copy_reports_the_size(node: Node) -> None:
    node.subjects = VolumesToMeasure(own=["data"], sending=["data"])
    for size in (1, 30, 35):
        await node.fill(node.store.path("data"), size)
    assert node.reports == [{"data": (30, None)}]


async def test_what_has_arrived_of_a_copy_counts_as_its_room(node: Node) -> None:
    node.subjects = VolumesToMeasure(receiving=["data"])
    await node.fill(node.store.path("other"), 50)
    await node.fill(node.store.copies.directory("data") / "incoming", 30)
    await node.fill(node.store.path("other"), 10)
    assert node.reports == [{"data": (0, 50)}, {"data": (0, 90)}]
