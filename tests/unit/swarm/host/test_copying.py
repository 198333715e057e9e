"""Files through a stream follow the rules of `cp -r`."""

import io
import os
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from swarm.host import copying
from swarm.host.unpacking import EXACT, PLAIN, SHARED

from tests.support.hostile_archives import OUTSIDE, Member, tar

OWNER = (os.geteuid(), os.getegid())


def copy(source: str, target: str) -> None:
    stream = io.BytesIO()
    copying.pack(source, stream)
    stream.seek(0)
    copying.unpack(stream, target, OWNER)


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    made = tmp_path / "tree"
    (made / "sub").mkdir(parents=True)
    (made / "one").write_text("1")
    os.link(made / "one", made / "sub/same")
    (made / "away").symlink_to("/etc/passwd")
    return made


def files(directory: Path) -> list[str]:
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*"))


def test_a_directory_goes_into_one_that_exists_and_gets_the_name_of_one_that_does_not(tree: Path) -> None:
    there = tree.parent / "there"
    copy(str(tree), str(there))
    assert files(there) == files(tree) and (there / "sub/same").read_text() == "1"
    assert (there / "away").readlink() == Path("/etc/passwd")
    copy(str(tree), str(there))
    assert files(there / "tree") == files(tree)


def test_a_dot_at_the_end_means_what_the_directory_holds(tree: Path) -> None:
    there = tree.parent / "there"
    there.mkdir()
    copy(f"{tree}/.", str(there))
    assert files(there) == files(tree)


def test_a_directory_that_exists_keeps_its_mode(tree: Path) -> None:
    """Otherwise `cp DIR/. web:/tmp` would close /tmp to the task's other users."""
    there = tree.parent / "there"
    (there / "sub").mkdir(parents=True)
    there.chmod(0o1777)
    (there / "sub").chmod(0o700)
    copy(f"{tree}/.", str(there))
    assert files(there) == files(tree)
    assert [path.stat().st_mode & 0o7777 for path in (there, there / "sub")] == [0o1777, 0o700]


def test_a_file_gets_its_new_name(tree: Path) -> None:
    copy(str(tree / "one"), str(tree / "two"))
    assert (tree / "two").read_text() == "1"


def test_what_is_not_there_is_named(tree: Path) -> None:
    with pytest.raises(FileNotFoundError):
        copying.pack(str(tree / "none"), io.BytesIO())
    with pytest.raises(NotADirectoryError):
        copy(str(tree), str(tree / "no/where"))


def unpacked(archive: bytes, target: Path, **options: Any) -> None:
    copying.unpack(io.BytesIO(archive), str(target), options.pop("owner", OWNER), **options)


@pytest.mark.parametrize("members", OUTSIDE)
def test_an_archive_writes_only_below_the_target(members: Callable[[str], list[Member]], tmp_path: Path) -> None:
    """A node that answers `swarmctl cp` may have been taken over."""
    outside, target = tmp_path / "outside", tmp_path / "target"
    outside.mkdir()
    target.mkdir()
    (outside / "kept").write_text("as it was")
    with pytest.raises(copying.TarError):
        unpacked(tar(members(str(outside))), target)
    assert {path.name: path.read_text() for path in outside.iterdir()} == {"kept": "as it was"}
    assert not {"disk", "memory"} & {path.name for path in target.iterdir()}


def test_a_hard_link_to_a_link_of_the_target_does_not_lead_outside(tmp_path: Path) -> None:
    outside, target = tmp_path / "outside", tmp_path / "target"
    outside.mkdir()
    target.mkdir()
    (outside / "kept").write_text("as it was")
    (target / "mine").symlink_to(outside)
    (target / "file").symlink_to(outside / "kept")
    with pytest.raises(copying.UnsafeArchive, match="leads through a link out of"):
        unpacked(tar([("mine/new", tarfile.REGTYPE, "")]), target)
    with pytest.raises(copying.UnsafeArchive, match="leads through a link out of"):
        unpacked(tar([("hard", tarfile.LNKTYPE, "mine/kept"), ("hard", tarfile.REGTYPE, "")]), target)
    unpacked(tar([("file", tarfile.REGTYPE, "")]), target)
    assert files(outside) == ["kept"] and (outside / "kept").read_text() == "as it was"
    assert not (target / "file").is_symlink() and (target / "file").read_text() == "x", "docker cp replaces links, too"


@pytest.mark.parametrize(
    ("kind", "word"), [(tarfile.FIFOTYPE, "named pipe"), (tarfile.CHRTYPE, "device"), (tarfile.BLKTYPE, "device")]
)
def test_what_is_no_file_is_refused_in_a_sentence(kind: bytes, word: str, tmp_path: Path) -> None:
    with pytest.raises(copying.UnsafeArchive, match=f"'odd' is a {word}; only files, directories and links"):
        unpacked(tar([("odd", kind, "")]), tmp_path)
    assert files(tmp_path) == []


def test_an_archive_brings_only_what_was_asked_for(tmp_path: Path) -> None:
    """`swarmctl cp web:/data ~` must not replace ~/.bashrc."""
    with pytest.raises(copying.UnsafeArchive, match=r"'\.bashrc', but only 'data' was to be copied"):
        unpacked(tar([("data/a", tarfile.REGTYPE, ""), (".bashrc", tarfile.REGTYPE, "")]), tmp_path, expected="data")
    assert files(tmp_path) == ["data", "data/a"]


def test_links_inside_of_the_target_are_followed_and_others_stay_links(tmp_path: Path) -> None:
    """As in a directory whose `current` leads to the newest release."""
    target = tmp_path / "target"
    (target / "releases/5").mkdir(parents=True)
    (target / "current").symlink_to("releases/5")
    (target / "whole").symlink_to(target / "releases/../releases")
    members = [
        ("current", tarfile.DIRTYPE, ""),
        ("current/a", tarfile.REGTYPE, ""),
        ("whole/5/up", tarfile.SYMTYPE, "../../../../etc"),
        ("whole/5/b", tarfile.LNKTYPE, "current/a"),
        ("localtime", tarfile.SYMTYPE, "/usr/share/zoneinfo/UTC"),
    ]
    unpacked(tar(members), target)
    assert files(target / "releases/5") == ["a", "b", "up"] and (target / "releases/5/b").read_text() == "x"
    assert (target / "current").is_symlink() and (target / "localtime").readlink() == Path("/usr/share/zoneinfo/UTC")


def test_names_in_unicode_long_names_and_holes_arrive(tmp_path: Path) -> None:
    source, names = tmp_path / "source", ["日本", "naïve", "n" * 255, os.fsdecode(b"latin-\xe9")]
    deep = source.joinpath(*["d" * 200] * 10)
    deep.mkdir(parents=True)
    for name in names:
        (source / name).write_text(name, errors="surrogateescape")
    (deep / "end").write_text("deep")
    with (source / "sparse").open("wb") as file:
        file.seek(50 << 20)
        file.write(b"end")
        file.truncate(60 << 20)
    there = tmp_path / "there"
    copy(str(source), str(there))
    assert files(there) == files(source)
    assert (there / "sparse").read_bytes() == (source / "sparse").read_bytes()
    assert (there / "sparse").stat().st_blocks * 512 < 1 << 20


def test_a_copy_gets_the_rights_that_its_place_allows(tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.mkdir()
    (source / "tool").write_text("")
    (source / "tool").chmod(0o6777)
    (source / "closed").mkdir()
    (source / "closed/a").write_text("")
    (source / "closed").chmod(0o500)
    stream = io.BytesIO()
    copying.pack(str(source), stream)
    for name, permissions, expected in (("here", PLAIN, 0o755), ("task", SHARED, 0o777), ("kept", EXACT, 0o6777)):
        unpacked(stream.getvalue(), tmp_path / name, permissions=permissions, owner=None if name == "kept" else OWNER)
        assert (tmp_path / name / "tool").stat().st_mode & 0o7777 == expected
        assert (tmp_path / name / "closed").stat().st_mode & 0o7777 == 0o500


def test_a_file_that_exists_is_written_in_place_and_alone(tmp_path: Path) -> None:
    """/etc/hosts of a container is mounted, and cannot be replaced. Another name of a file keeps the old content."""
    (tmp_path / "hosts").write_text("a longer content")
    (tmp_path / "one").write_text("old")
    (tmp_path / "two").hardlink_to(tmp_path / "one")
    before = (tmp_path / "hosts").stat().st_ino
    unpacked(tar([("hosts", tarfile.REGTYPE, ""), ("one", tarfile.REGTYPE, "")]), tmp_path)
    assert (tmp_path / "hosts").stat().st_ino == before and (tmp_path / "hosts").read_text() == "x"
    assert ((tmp_path / "one").read_text(), (tmp_path / "two").read_text()) == ("x", "old")


def test_a_named_link_leads_to_the_target(tmp_path: Path) -> None:
    (tmp_path / "there").mkdir()
    (tmp_path / "link").symlink_to("there/file")
    unpacked(tar([("hosts", tarfile.REGTYPE, "")]), tmp_path / "link")
    assert (tmp_path / "there/file").read_text() == "x"


def test_only_the_named_link_is_followed_and_the_copy_has_its_name(tree: Path) -> None:
    (tree.parent / "link").symlink_to("tree")
    stream = io.BytesIO()
    copying.pack(str(tree.parent / "link"), stream, follow_link=True)
    stream.seek(0)
    with tarfile.open(fileobj=stream) as archive:
        assert archive.getmember("link").isdir() and archive.getmember("link/away").issym()
