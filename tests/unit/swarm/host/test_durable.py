"""Which syncs a tree gets. tests/cluster/test_power_cuts.py shows that they suffice."""

import asyncio
import contextlib
import os
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InternalError
from swarm.host import durable

from tests.support import daemon_logs, syncs

EVERYTHING = "the file system"


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> set[object]:
    found: set[object] = set()

    async def sync_file_system(_: Path) -> None:
        found.add(EVERYTHING)

    monkeypatch.setattr(os, "fsync", lambda descriptor: found.add(Path(f"/proc/self/fd/{descriptor}").readlink()))
    monkeypatch.setattr(durable, "sync_file_system", sync_file_system)
    return found


async def test_a_small_tree_is_synced_alone_without_opening_links_and_pipes(tmp_path: Path, synced: set) -> None:
    tree = tmp_path / "tree"
    (tree / "inner").mkdir(parents=True)
    (tree / "inner/file").touch()
    (tmp_path / "outside").touch()
    (tree / "link").symlink_to(tmp_path / "outside")
    os.mkfifo(tree / "pipe")
    await durable.sync_trees(tree, tmp_path / "gone")
    assert synced == {tmp_path, tree, tree / "inner", tree / "inner/file"}


async def test_many_files_get_one_sync(tmp_path: Path, synced: set) -> None:
    for number in range(durable.MAX_SINGLE_SYNCS):
        (tmp_path / str(number)).touch()
    await durable.sync_trees(tmp_path)
    assert synced == {EVERYTHING}


async def test_a_tree_may_be_deeper_than_a_path_can_reach(tmp_path: Path, synced: set) -> None:
    with contextlib.chdir(tmp_path):
        for _ in range(25):
            Path("long" * 50).mkdir()
            os.chdir("long" * 50)
    await durable.sync_trees(tmp_path)
    assert synced == {EVERYTHING}


def test_appending_leaves_no_file_open(tmp_path: Path) -> None:
    (file := tmp_path / "file").write_bytes(b"a")
    durable.append(file, b"b")
    assert file.read_bytes() == b"ab"
    assert str(file) not in map(os.path.realpath, Path("/proc/self/fd").iterdir())


def test_a_daemon_logs_the_first_sync_on_its_loop(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def daemon() -> None:
        durable.write_atomically(tmp_path / "file", b"", synced=False)
        await asyncio.to_thread(durable.write_atomically, tmp_path / "file", b"")
        assert not caplog.records
        durable.write_atomically(tmp_path / "file", b"")

    with durable.forbidden_on_this_thread():
        asyncio.run(daemon())
    assert len(caplog.records) == 1 and daemon_logs.errors_in(caplog.text)


async def test_the_suite_notices_a_sync_in_a_coroutine_or_a_callback(tmp_path: Path) -> None:
    product: dict[str, Any] = {"durable": durable}
    exec(compile("async def save(path): durable.sync(path)", "agent/new.py", "exec"), product)
    durable.sync(tmp_path)
    await asyncio.to_thread(durable.sync, tmp_path)
    assert not syncs.found
    asyncio.get_running_loop().call_soon(durable.sync, tmp_path)
    await asyncio.create_task(product["save"](tmp_path))
    assert len(syncs.found) == 2
    syncs.found.clear()


async def test_a_file_system_that_cannot_be_synced_is_an_error(tmp_path: Path) -> None:
    await durable.sync_file_system(tmp_path)
    with pytest.raises(InternalError, match=r"cannot be synced: .*No such file"):
        await durable.sync_file_system(tmp_path / "gone")
