"""If the disk is full or a program is missing, the work on a volume fails with a sentence that says so."""

import asyncio
import io
import os
import tarfile
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, InternalError, InvalidArgument, ResourceExhausted
from swarm.host.process import run
from swarm.v1.types_pb2 import VolumeSpec

from agent.host.layout import Directories
from agent.volumes import archive
from agent.volumes.blocks import changes, files
from agent.volumes.history import VersionHistory
from agent.volumes.replication.pool import has_reflinks
from agent.volumes.store import VolumeStore
from tests.support.waiting import TIMEOUT

MB = 1 << 20


@pytest.fixture
async def small(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Path]:
    kind = getattr(request, "param", "tmpfs")
    await run(["mount", "--mkdir", "-t", kind, "-o", "size=1m,nr_inodes=50", "small", place := tmp_path / "small"])
    yield place
    await run(["umount", "--lazy", place])


def fill(disk: Path) -> Path:
    with suppress(OSError):
        (disk / "filler").write_bytes(bytes(MB))
    return disk / "filler"


async def tar_of(count: int, size: int, end: int | None = None) -> AsyncIterator[bytes]:
    """tar warns of the times of these files before it reports any error."""
    with tarfile.open(fileobj=(stream := io.BytesIO()), mode="w") as tar:
        for number, length in enumerate([0, *[size] * count]):
            entry = tarfile.TarInfo(str(number))
            entry.size, entry.mtime = length, 1 << 32
            tar.addfile(entry, io.BytesIO(b"x" * length))
    yield stream.getvalue()[:end]


@pytest.mark.root
@pytest.mark.parametrize(("count", "size"), [(1, 2 * MB), (100, 0)], ids=["bytes", "inodes"])
async def test_a_full_disk_is_not_blamed_on_the_archive(small: Path, count: int, size: int) -> None:
    with pytest.raises(ResourceExhausted, match="the disk of this node is full; the volume was left as it was"):
        await archive.unpack(tar_of(count, size), small)


@pytest.mark.root
async def test_a_warning_of_tar_does_not_hide_its_error(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="Unexpected EOF"):
        await archive.unpack(tar_of(1, MB, end=MB // 2), tmp_path)


async def test_a_backup_fails_without_its_files_or_tar(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(InternalError, match=r"the volume cannot be read: .*gone: Cannot open"):
        _ = [chunk async for chunk in archive.pack(tmp_path / "gone")]
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(FailedPrecondition, match="`tar` is not installed"):
        await anext(archive.pack(tmp_path))


async def test_a_backup_ends_if_its_slow_reader_leaves(tmp_path: Path) -> None:
    (tmp_path / "table").write_bytes(b"x" * 8 * MB)
    async with asyncio.timeout(TIMEOUT), aclosing(archive.pack(tmp_path)) as chunks:
        await anext(chunks)
        await asyncio.sleep(0.1)  # tar fills the pipe


@pytest.mark.root
async def test_a_container_gets_its_volume_when_the_disk_has_room_again(small: Path) -> None:
    store = VolumeStore(Directories(small, small / "run"))
    await store.provide("t1", VolumeSpec(name="old"), None)
    filler = fill(small)
    for name in ("old", "new"):
        with pytest.raises(ResourceExhausted, match=f"the volume {name} cannot be prepared: .*No space left"):
            await store.provide("t2", VolumeSpec(name=name), None)
    assert [each.spec.name for each in await store.listed(sizes=False)] == ["old"]
    filler.unlink()
    await store.provide("t2", VolumeSpec(name="new"), None)


@pytest.mark.root
def test_a_version_advances_durably_on_a_full_disk(small: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    history, synced = VersionHistory(small), []
    history.ensure_version("data")
    fill(small)
    monkeypatch.setattr(os, "fsync", lambda file: synced.append(Path(files.descriptor_path(file)).read_bytes()))
    label = history.prepare_version_for_copy("data", in_use=True)
    assert history.read("data").version.branches[-1].position > label.version.branches[-1].position
    assert synced == [history.read("data").SerializeToString()]
    with pytest.raises(OSError, match="No space left"):
        history.ensure_version("other")
    assert history.read("other") is None


@pytest.mark.root
def test_half_a_write_is_an_error(small: Path) -> None:
    with files.opened(str(small / "table"), os.O_RDWR | os.O_CREAT) as file, pytest.raises(OSError, match="No space"):
        files.write_parts(file, [(0, bytes(2 * MB))], lambda _: None)


@pytest.mark.root
@pytest.mark.parametrize("small", ["ramfs"], indirect=True)
def test_a_simple_file_system_claims_no_holes_traces_or_reflinks(small: Path) -> None:
    with files.opened(str(fill(small)), os.O_RDWR) as file, pytest.raises(OSError, match="not supported"):
        files.resize_and_punch_holes(file, MB, [(0, 4096)])
    assert changes.track_changed_blocks(small) is None
    assert changes.why_writes_are_not_traced(small) == "the file system is neither ext4 nor XFS"
    assert not has_reflinks(small, small / "gone")
