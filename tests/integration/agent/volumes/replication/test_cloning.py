"""The volumes of a clone show one instant, must fit on the disk, and are filled with reports of the progress."""

import asyncio
import errno
import itertools
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.clock import SystemClock
from swarm.basics.errors import AlreadyExists, FailedPrecondition, ResourceExhausted, Unavailable
from swarm.basics.names import superseded_volume
from swarm.v1.control_pb2 import Backup
from swarm.v1.node_pb2 import CloneVolumesRequest, CloneVolumesResponse

from agent.host.layout import Directories
from agent.volumes.inventory import SCRATCH
from agent.volumes.replication import cloning, together
from agent.volumes.store import VolumeStore
from agent.volumes.upgrades import store_directory_as_release_snapshot

pytestmark = pytest.mark.slow
SIZE = 8 << 20  # large files are copied before the freeze
REQUEST = CloneVolumesRequest(stack="pr", volumes=[{"source": "shop_data", "name": "pr_data"}])


class SlowFreezer:
    def __init__(self) -> None:
        self.may_freeze = asyncio.Event()

    @asynccontextmanager
    async def frozen(self, _: object) -> AsyncIterator[None]:
        await self.may_freeze.wait()
        yield


@pytest.mark.parametrize("is_abandoned", [False, True])
async def test_the_progress_has_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_abandoned: bool) -> None:
    monkeypatch.setattr(cloning, "FIRST_REPORT", 0.05)
    store = VolumeStore(Directories(tmp_path / "state", tmp_path / "run"))
    store.path("shop_data").mkdir(parents=True)
    (store.path("shop_data") / "table").write_bytes(b"x" * SIZE)
    freezer: Any = SlowFreezer()
    seen = []
    async with (
        asyncio.timeout(120),
        aclosing(cloning.clone(store, REQUEST, freezer.frozen, SystemClock())) as responses,
    ):
        async for response in responses:
            seen.append(response)
            if response.copied_bytes >= SIZE:
                if is_abandoned:
                    break
                freezer.may_freeze.set()
    assert seen[0].HasField("copied_bytes") and seen[0].copied_bytes == 0
    assert all(each.size_bytes >= max(SIZE, each.copied_bytes) for each in seen)
    assert seen[-1].HasField("copied_bytes") == is_abandoned != (store.path("pr_data") / "table").exists()
    assert not list((tmp_path / "state/volumes" / SCRATCH).iterdir())


async def test_all_volumes_show_the_same_instant(tmp_path: Path) -> None:
    store, names = VolumeStore(Directories(tmp_path / "state", tmp_path / "run")), ("data", "log")
    writes = itertools.count()

    def write() -> None:
        number = str(next(writes))
        for name in names:
            store.path(f"shop_{name}").mkdir(parents=True, exist_ok=True)
            (store.path(f"shop_{name}") / "last").write_text(number)

    @asynccontextmanager
    async def frozen(_: object) -> AsyncIterator[None]:
        write()
        yield
        write()

    write()
    request = CloneVolumesRequest(
        stack="pr", volumes=[{"source": f"shop_{name}", "name": f"pr_{name}"} for name in names]
    )
    async for _ in cloning.clone(store, request, frozen, SystemClock()):
        pass
    assert [(store.path(f"pr_{name}") / "last").read_text() for name in names] == ["1", "1"]


async def test_nothing_is_copied_if_it_does_not_fit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = VolumeStore(Directories(tmp_path / "state", tmp_path / "run"))
    store.path("shop_data").mkdir(parents=True)
    monkeypatch.setattr(store, "size", AsyncMock(return_value=10**15))
    monkeypatch.setattr(cloning, "has_reflinks", lambda *_: False)
    with pytest.raises(ResourceExhausted, match="copying the volumes needs 1,000,000,000 MB"):
        await anext(cloning.clone(store, REQUEST, Mock(), SystemClock()))
    assert not store.path("pr_data").exists()


@pytest.mark.parametrize("answers", [2, 1])
async def test_containers_wait_for_other_nodes_but_not_for_ever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, answers: int
) -> None:
    monkeypatch.setattr(together, "MAX_WAIT", 0.05 if answers == 1 else 60)
    store, events = VolumeStore(Directories(tmp_path / "state", tmp_path / "run")), []
    store.path("shop_data").mkdir(parents=True)
    asked = asyncio.Semaphore(0)

    @asynccontextmanager
    async def frozen(_: object) -> AsyncIterator[None]:
        events.append("freeze")
        try:
            yield
        finally:
            events.append("thaw")

    async def signals() -> AsyncIterator[None]:
        for _ in range(answers):
            await asked.acquire()
            events.append("signal")
            yield
        await asyncio.Future()

    try:
        async for each in together.capture_with_other_nodes(
            lambda it: cloning.clone(store, REQUEST, it, SystemClock()),
            frozen,
            signals(),
            CloneVolumesResponse(waits=True),
        ):
            if each.waits:
                asked.release()
    except Unavailable:
        events.append("fail")
    assert events == ["signal", "freeze", *(["signal", "thaw"] if answers == 2 else ["thaw", "fail"])]
    assert store.path("pr_data").exists() == (answers == 2)


async def test_a_node_keeps_two_snapshots_of_releases_and_a_second_attempt_replaces_the_first(tmp_path: Path) -> None:
    store, freezer = VolumeStore(Directories(tmp_path / "state", tmp_path / "run")), SlowFreezer()
    store.path("data").mkdir(parents=True)
    freezer.may_freeze.set()
    frozen: Any = freezer.frozen
    for at, text in ((1, "one"), (2, "two"), (3, "attempt"), (3, "three")):
        (store.path("data") / "rows").write_text(text)
        request = CloneVolumesRequest(volumes=[{"source": "data", "name": superseded_volume("data", at)}])
        async for _ in cloning.clone(
            store, request, frozen, SystemClock(), partial(store_directory_as_release_snapshot, store)
        ):
            pass
    assert [each.read_text() for each in sorted(store.path("data").parent.glob("data.before-*/rows"))] == [
        "two",
        "three",
    ]


@pytest.fixture
def store(tmp_path: Path) -> VolumeStore:
    store = VolumeStore(Directories(tmp_path / "state", tmp_path / "run"))
    store.path("shop_data").mkdir(parents=True)
    return store


async def clone(store: VolumeStore, request: CloneVolumesRequest, keep: cloning.KeepAsSnapshot | None = None) -> None:
    try:
        async for _ in cloning.clone(store, request, lambda _: AsyncMock(), SystemClock(), keep):
            pass
    finally:
        assert not list(store.path(SCRATCH).iterdir())


@pytest.mark.parametrize("is_snapshot", [False, True])
async def test_the_files_of_a_user_are_not_replaced(store: VolumeStore, is_snapshot: bool) -> None:
    keep = partial(store_directory_as_release_snapshot, store) if is_snapshot else None
    await clone(store, REQUEST, partial(store_directory_as_release_snapshot, store))
    (store.path("pr_data") / "note").write_text("mine")
    with pytest.raises(AlreadyExists, match="the volume pr_data exists already"):
        await clone(store, REQUEST, keep)
    assert (store.path("pr_data") / "note").read_text() == "mine"


async def test_a_second_attempt_replaces_the_volumes_of_the_first(store: VolumeStore) -> None:
    for text in ("first", "second"):
        (store.path("shop_data") / "note").write_text(text)
        await clone(store, REQUEST)
    assert (store.path("pr_data") / "note").read_text() == "second"


async def test_a_disk_that_is_full_at_the_end_gives_no_volume(
    store: VolumeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    with pytest.raises(ResourceExhausted, match=r"the disk of .*/pr_data is full"):
        await clone(store, REQUEST)
    assert not store.path("pr_data").exists()


@pytest.mark.parametrize(
    ("ids", "wanted", "problem"),
    [
        ([], "", "the volume shop_data has no backup yet"),
        (["b2"], "b1", "the backup b1 of the volume shop_data no longer exists"),
        (["b1"], "", "b1 is not a backup of the volume shop_data"),
    ],
)
async def test_a_clone_needs_a_backup_of_its_volume(
    store: VolumeStore, monkeypatch: pytest.MonkeyPatch, ids: list[str], wanted: str, problem: str
) -> None:
    monkeypatch.setattr(cloning, "Restic", lambda _: AsyncMock(**{"backups.return_value": [Backup(id=i) for i in ids]}))
    volume = {"name": "pr_data", "repository": {"volume": "shop_data"}, "backup_id": wanted}
    with pytest.raises(FailedPrecondition, match=problem):
        await clone(store, CloneVolumesRequest(stack="pr", volumes=[volume]))
    assert not store.path("pr_data").exists()
