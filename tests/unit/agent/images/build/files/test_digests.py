"""A digest changes with everything that a step can read, and with nothing else."""

import os
import random
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import NotFound

from agent.images.build.files.digests import Digests
from agent.images.build.graph import Context, Copy, Selection
from tests.support.trees import NET_RAW, write_tree

FILES = {"d/a": "same", "d/b": "same", "d/link": "-> a", "d/e/": "", "other": "", "to-a": "-> d/a"}


async def of_copy(digests: Digests, root: Path, pattern: str, **options: Any) -> str:
    return await digests.of_copy(Copy((Selection(Context(), pattern),), "/", **options), [root])


def replace(path: Path, make: Callable[[Path], object]) -> None:
    path.unlink()
    make(path)


@pytest.mark.parametrize(
    "change",
    [
        lambda d: (d / "a").write_text("diff"),
        lambda d: (d / "a").chmod(0o755),
        lambda d: (d / "e").chmod(0o1777),
        lambda d: (d / "a").rename(d / "c"),
        lambda d: (d / "a").rename(d / "e/a"),
        lambda d: (d / "e").rmdir(),
        lambda d: replace(d / "link", lambda path: path.symlink_to("b")),
        lambda d: replace(d / "b", lambda path: path.hardlink_to(d / "a")),
        pytest.param(lambda d: os.chown(d / "a", 1, 0), marks=pytest.mark.root),
        pytest.param(lambda d: os.lchown(d / "link", 0, 1), marks=pytest.mark.root),
        pytest.param(lambda d: os.setxattr(d / "a", "security.capability", NET_RAW), marks=pytest.mark.root),
    ],
)
async def test_each_change_counts(change: Callable[[Path], object], tmp_path: Path) -> None:
    root, digests = write_tree(tmp_path, FILES), Digests()
    copied, mounted = await of_copy(digests, root, "d"), await digests.of(root, "d")
    change(root / "d")
    assert await of_copy(digests, root, "d") != copied
    assert await digests.of(root, "d") != mounted


async def test_times_places_and_other_files_do_not_count(tmp_path: Path) -> None:
    one, other, digests = write_tree(tmp_path / "one", FILES), write_tree(tmp_path / "other", FILES), Digests()
    os.utime(other / "d/a", (1, 1))
    write_tree(other, {"other": "changed", "d/b": "excluded"})
    for pattern, options in [("d", {"excludes": ("b",)}), ("to-*", {}), ("/**/a", {"parents": True})]:
        assert await of_copy(digests, one, pattern, **options) == await of_copy(digests, other, pattern, **options)


async def test_a_link_counts_with_its_target_and_a_wildcard_with_its_names(tmp_path: Path) -> None:
    root, digests = write_tree(tmp_path, FILES), Digests()
    seen = {await of_copy(digests, root, "to-*")}
    (root / "d/a").write_text("diff")
    seen.add(await of_copy(digests, root, "to-*"))
    (root / "to-a").rename(root / "to-b")
    seen.add(await of_copy(digests, root, "to-*"))
    assert len(seen) == 3


async def test_a_missing_source_is_named(tmp_path: Path) -> None:
    with pytest.raises(NotFound, match='"/missing": not found'):
        await Digests().of(tmp_path, "missing")


@pytest.mark.parametrize(("age_ns", "reads"), [(10**10, 0), (1, 1)])
async def test_a_file_is_read_again_only_if_it_could_have_changed(
    age_ns: int, reads: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = write_tree(tmp_path, {"f": "text"})
    digests = Digests(lambda: (root / "f").stat().st_ctime_ns + age_ns)
    first = await digests.of(root, "/")
    opened, real = [], os.open
    monkeypatch.setattr(os, "open", lambda path, flags: (opened.append(path), real(path, flags))[1])
    assert await digests.of(root, "/") == first
    assert len(opened) == reads


@pytest.mark.parametrize("seed", range(5))
async def test_remembered_hashes_never_go_stale(seed: int, tmp_path: Path) -> None:
    """Changes keep the size and the modification time, and some follow each other within one tick of the clock."""
    rng, digests = random.Random(seed), Digests(capacity=3)
    root = write_tree(tmp_path / "root", dict.fromkeys("abcd", "0"))
    for _ in range(40):
        path = root / rng.choice("abcd")
        if rng.random() < 0.3:
            path.unlink()
        path.write_text(rng.choice("012"))
        os.utime(path, (1, 1))
        if rng.random() < 0.1:
            shutil.move(root / "a", tmp_path / "a")
            shutil.move(root / "b", root / "a")
            shutil.move(tmp_path / "a", root / "b")
        if rng.random() < 0.1:
            time.sleep(0.025)  # noqa: ASYNC251 – lets the files become old enough to be remembered
        assert await digests.of(root, "/") == await Digests().of(root, "/")
