import os
import stat
from pathlib import Path
from stat import S_ISDIR

import pytest

from agent.host import disk, trees
from tests.support.nesting import nest

TIMEOUT = 60.0
ODD_NAME = os.fsdecode(b"not \xff\nUTF-8")


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """It has a link to the directory `outside` beside it."""
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").write_bytes(bytes(1 << 20))
    root = tmp_path / "tree"
    (root / "inner/deeper").mkdir(parents=True)
    (root / ODD_NAME).write_bytes(bytes(5000))
    (root / "inner/twin").hardlink_to(root / ODD_NAME)
    (root / "out").symlink_to(tmp_path / "outside")
    os.mkfifo(root / "pipe")
    (root / "inner").chmod(0o2750)
    for directory in (root, root / "inner"):
        os.utime(directory, ns=(1, 1_000_000_123))
    return root


def statuses(root: Path) -> dict[Path, os.stat_result]:
    below = (Path(parent, name) for parent, directories, files in os.walk(root) for name in directories + files)
    return {path.relative_to(root): path.lstat() for path in (root, *below)}


async def test_a_size_counts_each_file_once_and_nothing_outside(tree: Path) -> None:
    expected = sum({status.st_ino: status.st_size for status in statuses(tree).values()}.values())
    assert await disk.tree_sizes([tree / "gone/too", tree, tree / "gone"]) == [0, expected, 0]


async def test_trees_that_are_counted_apart_do_not_share_their_files(tree: Path) -> None:
    entries = {status.st_ino: status for status in statuses(tree).values()}.values()
    files = sum(status.st_size for status in entries if not S_ISDIR(status.st_mode))
    assert await disk.tree_sizes([tree, tree], rule="apart") == 2 * await disk.tree_sizes([tree])
    assert await disk.tree_sizes([tree, tree], rule="files") == [files, files]


async def test_a_linked_tree_shares_the_files_and_has_the_same_directories(tree: Path) -> None:
    def described(root: Path) -> dict[Path, tuple[int, ...]]:
        return {
            path: (each.st_mode, each.st_mtime_ns, 0 if stat.S_ISDIR(each.st_mode) else each.st_ino)
            for path, each in statuses(root).items()
        }

    for content in (b"first", b"after an interruption"):
        (tree / "inner/deeper/new").unlink(missing_ok=True)
        (tree / "inner/deeper/new").write_bytes(content)
        await disk.link_tree(tree, tree.with_name("copy"), timeout=TIMEOUT)
        assert described(tree.with_name("copy")) == described(tree)


@pytest.mark.root
async def test_a_linked_directory_keeps_its_owner_and_extended_attributes(tree: Path) -> None:
    os.chown(tree / "inner", 65533, 65532)
    os.setxattr(tree / "inner", "trusted.colour", b"red")
    await disk.link_tree(tree, tree.with_name("copy"), timeout=TIMEOUT)
    inner = tree.with_name("copy") / "inner"
    assert (inner.stat().st_uid, inner.stat().st_gid, os.getxattr(inner, "trusted.colour")) == (65533, 65532, b"red")


@pytest.mark.root
async def test_an_owner_needs_no_account_and_gets_nothing_outside(tree: Path) -> None:
    await disk.chown_tree(tree, 65533, 65532, timeout=TIMEOUT)
    assert {(each.st_uid, each.st_gid) for each in statuses(tree).values()} == {(65533, 65532)}
    assert {each.st_uid for each in statuses(tree.with_name("outside")).values()} == {0}


@pytest.mark.slow
async def test_a_tree_deeper_than_any_path_is_measured_linked_and_removed(tree: Path) -> None:
    """Rust's `du` counts such a tree as empty, which would evade a team's limit."""
    copy = tree.with_name("copy")
    [before] = await disk.tree_sizes([tree])
    nest(tree, 2100)
    await disk.link_tree(tree, copy, timeout=TIMEOUT)
    [after] = await disk.tree_sizes([copy])
    assert after >= before + 2099 * (tree / "d").stat().st_size
    for root in (tree, copy):
        await disk.remove_tree(root)
    assert sorted(path.name for path in tree.parent.rglob("*")) == ["file", "outside"]


def test_a_walk_stops_if_its_directory_is_moved_out_of_the_tree(tree: Path) -> None:
    with trees.Cursor(str(tree)) as cursor, pytest.raises(OSError, match="was moved"):
        for name, _, is_entered in trees.walk(cursor):
            if name == "inner" and is_entered:
                (tree / "inner").rename(tree.with_name("outside") / "inner")
