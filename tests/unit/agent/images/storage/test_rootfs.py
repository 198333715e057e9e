"""Root filesystems of containers: what a container left in its own goes with it."""

import asyncio
import errno
import os
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import InternalError, ResourceExhausted, SwarmError

from agent.host import mounting
from agent.images.storage import rootfs
from agent.images.storage.directory import Storage
from agent.images.storage.layers import ImageRecord, Layers
from agent.images.storage.rootfs import RootFilesystems, choose_driver
from tests.support.nesting import nest

RECORD = ImageRecord("ab" * 32, "", frozenset(), ("r/web:1",), "", 0.0)


@pytest.mark.slow
async def test_directories_however_deep_go_with_their_container(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A program in a container nested a thousand directories: swarmd failed to remove the container's files, did not forget the
    task, at each start again, and `swarm leave` waited for it in vain."""
    monkeypatch.setattr(mounting, "unmount", lambda _: None)
    filesystems = RootFilesystems(tmp_path, Layers(tmp_path / "images", "vfs"))
    for remove in (filesystems.remove("t1"), filesystems.mount("t1", RECORD)):
        merged = await filesystems.mount("t1", RECORD)
        nest(merged, 1500)
        await remove
        assert not (merged / "d").exists()
    await filesystems.remove("t1")
    assert filesystems.ids() == set()


def test_a_container_whose_image_cannot_be_read_is_not_overlooked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`image prune --all` while swarmd lacked a descriptor for a moment: images went from under containers that ran."""
    filesystems = RootFilesystems(tmp_path, Layers(tmp_path / "images", "vfs"))
    for name in ("making", "t1"):
        (tmp_path / name).mkdir()
    (tmp_path / "t1" / "image").write_text(RECORD.id)
    assert filesystems.image_users() == {RECORD.id: {"t1"}}

    def refused(_: object) -> str:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(Path, "read_text", refused)
    with pytest.raises(InternalError, match="uses: Too many open files"):
        filesystems.image_users()


@pytest.mark.parametrize(
    ("number", "kind"),
    [(errno.ENOSPC, ResourceExhausted), (errno.EMFILE, InternalError), (errno.ENOMEM, InternalError)],
)
@pytest.mark.parametrize("where", ["_prepare", "mount"])
async def test_a_host_that_lacks_something_for_a_moment_is_not_taken_for_one_without_overlays(
    where: str, number: int, kind: type[SwarmError], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk was full when the first image came: from then on each container of the host had a copy of its image, which took
    seconds and its size, also when there was room again."""
    monkeypatch.setattr(mounting, "unmount", lambda _: None)

    def refused(*_: object) -> Any:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(*((rootfs, "_prepare") if where == "_prepare" else (mounting, "mount_overlay")), refused)
    with pytest.raises(kind):
        await choose_driver(tmp_path / "images", tmp_path)
    number = errno.EINVAL
    assert await choose_driver(tmp_path / "images", tmp_path) == "vfs"
    assert list(tmp_path.iterdir()) == []


async def test_a_cancelled_first_use_waits_for_the_probe_of_the_disk(tmp_path: Path, monkeypatch) -> None:
    began, may_end, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def probe(*_: Path) -> str:
        began.set()
        await may_end.wait()
        ended.set()
        return "overlay"

    monkeypatch.setattr("agent.images.storage.directory.choose_driver", probe)
    opening = asyncio.create_task(Storage(tmp_path / "state", tmp_path / "run", Mock(), "", AsyncMock()).open())
    await began.wait()
    opening.cancel()
    may_end.set()
    await asyncio.wait({opening})
    assert opening.cancelled() and ended.is_set()
