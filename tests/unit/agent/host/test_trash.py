"""Removed trees leave their place at once, and are deleted later or when their space is needed."""

import asyncio
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from swarm.basics.errors import ResourceExhausted
from swarm.host.process import run

from agent.host import disk
from agent.host.trash import TRASH
from agent.services import archives
from tests.support.trash import NEVER, trash_of
from tests.support.waiting import until

MB = 1 << 20


def tree(root: Path, size: int = 1) -> Path:
    (root / "inner").mkdir(parents=True)
    (root / "inner/file").write_bytes(bytes(size))
    return root


@pytest.fixture
async def small(tmp_path: Path) -> AsyncIterator[Path]:
    await run(["mount", "--mkdir", "-t", "tmpfs", "-o", "size=10m", "small", place := tmp_path / "small"])
    yield place
    await run(["umount", "--lazy", place])


async def test_a_tree_leaves_its_place_before_it_is_deleted(tmp_path: Path) -> None:
    with trash_of(tmp_path) as in_trash:
        await disk.discard_tree(tree(tmp_path / "old"))
        await disk.discard_tree(tmp_path / "missing")
        assert not (tmp_path / "old").exists() and in_trash() == ["file"]
        await TRASH.until_empty()
        assert not list((tmp_path / "trash").iterdir())


async def test_the_trash_empties_itself_and_then_keeps_no_thread(tmp_path: Path) -> None:
    def is_idle() -> bool:
        return not any(isinstance(each, threading.Timer) for each in threading.enumerate())

    with trash_of(tmp_path, delay=0) as in_trash:
        for name in ("first", "second"):
            await disk.discard_tree(tree(tmp_path / name))
            await until(lambda: not in_trash() and is_idle())


async def test_the_next_process_deletes_what_is_left(tmp_path: Path) -> None:
    with trash_of(tmp_path) as in_trash:
        for name in ("old", "volumes/old"):
            await disk.discard_tree(tree(tmp_path / name))
    assert in_trash() == ["file", "file"]
    with trash_of(tmp_path, delay=0):
        await until(lambda: not in_trash())


@pytest.mark.root
async def test_a_tree_on_another_file_system_is_deleted_at_once(small: Path) -> None:
    with trash_of(small.parent) as in_trash:
        await disk.discard_tree(tree(small / "old"))
        assert not list(small.iterdir()) and not in_trash()


@pytest.mark.root
async def test_a_filling_disk_gets_its_space_back_at_once(small: Path) -> None:
    with TRASH.opened([small / "trash"], NEVER):
        await disk.discard_tree(tree(small / "large", 8 * MB))
        assert not list(small.rglob("file"))
        await disk.discard_tree(tree(small / "modest", 5 * MB))
        assert list(small.rglob("file"))


@pytest.mark.root
@pytest.mark.parametrize("check", [disk.make_room, lambda *words: asyncio.to_thread(disk.check_room, *words)])
async def test_nothing_is_refused_for_the_space_that_the_trash_holds(small: Path, check) -> None:
    with trash_of(small) as in_trash:
        await disk.discard_tree(tree(small / "old", 5 * MB))
        await check(small, MB)
        assert in_trash()
        await check(small, 8 * MB)
        assert not in_trash()
        with pytest.raises(ResourceExhausted):
            await check(small, 10 * MB)


@pytest.mark.root
async def test_an_upload_gets_the_space_that_the_trash_holds(small: Path) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        for _ in range(8):
            yield bytes(MB)

    with trash_of(small):
        await disk.discard_tree(tree(small / "old", 5 * MB))
        assert await archives.receive(pieces(), small / "upload") == 8 * MB


@pytest.mark.root
@pytest.mark.parametrize("remove", [disk.discard_tree, disk.remove_tree])
async def test_a_mount_of_the_same_file_system_keeps_its_files(small: Path, remove) -> None:
    old, mounted = tree(small / "old"), tree(small / "mounted")
    await run(["mount", "--mkdir", "--bind", mounted, old / "point"])
    with trash_of(small):
        await remove(old)
        await TRASH.until_empty()
    assert (mounted / "inner/file").exists()
    assert [path.parts[-3] for path in sorted(small.rglob("file"))] == ["mounted", "point"]
