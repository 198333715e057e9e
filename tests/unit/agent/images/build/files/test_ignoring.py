"""A context that arrives as an archive keeps its links and modes, and loses what its ignore file excludes."""

import io
import stat
import tarfile
from pathlib import Path

import pytest

from agent.images import confined
from agent.images.build.files.ignoring import apply_ignore_file
from tests.support.trees import read_tree, write_tree


@pytest.mark.root
async def test_links_and_modes_stay_and_root_owns_everything(tmp_path: Path) -> None:
    modes = {"private/": 0o700, "open/": 0o777, "tmp/": 0o1777, "private/a": 0o664, "b": 0o444, "c": 0o6755, "d": 0}
    links = {"python": "/usr/bin/python3", "shared": "../shared"}
    with tarfile.open(tmp_path / "context.tar", "w") as archive:
        for name in (*modes, *links, "pipe"):
            member = tarfile.TarInfo(name)
            member.mode, member.linkname, member.uid = modes.get(name, 0o777), links.get(name, ""), 1000
            member.type = tarfile.SYMTYPE if name in links else tarfile.DIRTYPE if name[-1] == "/" else tarfile.REGTYPE
            member.type = tarfile.FIFOTYPE if name == "pipe" else member.type
            archive.addfile(member, io.BytesIO())
    root = await confined.unpack_context(tmp_path / "context.tar", write_tree(tmp_path / "unpacked", {}))
    assert {name: stat.S_IMODE((root / name).stat().st_mode) for name in modes} == modes
    assert {name: str((root / name).readlink()) for name in links} == links
    assert {(path.lstat().st_uid, path.lstat().st_gid) for path in (root, *root.rglob("*"))} == {(0, 0)}
    assert not (root / "pipe").exists()


async def test_ignored_files_are_deleted(tmp_path: Path) -> None:
    outside = write_tree(tmp_path / "outside", {"old": "kept"})
    files = {"app": "", "logs/keep": "", "logs/deep/old": "", "link": f"-> {outside}", "Dockerfile": ""}
    root = write_tree(tmp_path / "root", {**files, ".dockerignore": "logs\n!logs/keep\nlink/old\n*ocker*"})
    await apply_ignore_file(root, "Dockerfile")
    assert sorted(read_tree(root)) == ["app", "link", "logs/keep"]
    assert not (root / "logs/deep").exists() and read_tree(outside) == {"old": "kept"}


async def test_the_ignore_file_of_the_dockerfile_comes_first(tmp_path: Path) -> None:
    write_tree(tmp_path, {"a": "", "b": "", ".dockerignore": "a", "ci/Build.dockerignore": "b\nci\n.*"})
    await apply_ignore_file(tmp_path, "ci/Build")
    assert list(read_tree(tmp_path)) == ["a"]
