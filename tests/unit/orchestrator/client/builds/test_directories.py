"""Files that change while a build reads them."""

from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.builds.patterns import Ignored

from orchestrator.client.builds.directories import ContextDirectory, list_files, read_files, stamp


def test_a_file_that_was_just_written_has_no_stamp(tmp_path: Path) -> None:
    """A second write within the same tick of the clock would keep the stamp."""
    found = tmp_path.stat()
    assert not stamp(found, found.st_ctime_ns + 10**6) and stamp(found, found.st_ctime_ns + 3 * 10**9)


def test_files_may_grow_or_go_after_they_were_listed(tmp_path: Path) -> None:
    for name in ("grows", "goes"):
        (tmp_path / name).write_text("a")
    (files,) = list_files(ContextDirectory(tmp_path, Ignored([])), ["."], 0)
    (tmp_path / "grows").write_text("ab")
    (tmp_path / "goes").unlink()
    (contents,) = read_files(tmp_path, files, [0, 1])
    assert [(part.gone, part.data, part.last) for part in contents.parts] == [(True, b"", False), (False, b"ab", True)]


def test_a_file_of_a_swapped_directory_is_not_kept_under_the_listed_stamp(tmp_path: Path) -> None:
    for name in ("src", "other"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").write_text(name[0])
    (top, below) = list_files(ContextDirectory(tmp_path, Ignored([])), ["src"], 2**62)
    assert not next(read_files(tmp_path, top + below, [1])).parts[0].changed
    (tmp_path / "src").rename(tmp_path / "old")
    (tmp_path / "other").rename(tmp_path / "src")
    assert next(read_files(tmp_path, top + below, [1])).parts[0].changed


@pytest.mark.parametrize("position", [0, 1])
def test_only_listed_files_are_read(tmp_path: Path, position: int) -> None:
    (tmp_path / "link").symlink_to("elsewhere")
    (files,) = list_files(ContextDirectory(tmp_path, Ignored([])), ["."], 0)
    with pytest.raises(InvalidArgument, match="not in the build context"):
        list(read_files(tmp_path, files, [position]))
