"""Which syncs a tree gets. tests/cluster/test_power_cuts.py shows that they suffice."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from swarm.host import durable
from swarm.host.process import run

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
    await run(["mkdir", "-p", "/".join(["long" * 50] * 25)], cwd=tmp_path)
    await durable.sync_trees(tmp_path)
    assert synced == {EVERYTHING}
