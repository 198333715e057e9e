"""COPY, ADD and WORKDIR give the files that BuildKit gives, and stay inside their roots."""

import asyncio
import bz2
import errno
import gzip
import io
import lzma
import os
import random
import stat
import tarfile
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted, SwarmError
from swarm.builds.patterns import select

from agent.images.build.files.attributes import mode_change
from agent.images.build.files.copying import copy, make_directory, write_text
from agent.images.build.files.unpacking import zstd
from agent.images.build.graph import Context, Copy, MakeDirectory, Selection, Text
from tests.support.hostile_archives import OUTSIDE, Member, tar
from tests.support.trees import NET_RAW, random_path, random_pattern, random_tree, read_tree, write_tree
from tests.support.waiting import idle

ACCOUNTS = {"etc/passwd": "app:x:1000:2000::/home/app:/bin/sh\n", "etc/group": "staff:x:50:\n"}


class Trees:
    def __init__(self, base: Path) -> None:
        self.source, self.target = write_tree(base / "source", {}), write_tree(base / "target", {})

    async def copy(self, line: str, *, unpack: bool = False, **options: Any) -> dict[str, str]:
        *patterns, destination = line.split()
        selections = tuple(Selection(Context(), pattern, unpack) for pattern in patterns)
        await copy(Copy(selections, destination, **options), [self.source] * len(patterns), self.target)
        return read_tree(self.target)

    def attributes(self, path: str) -> str:
        status = (self.target / path).lstat()
        return f"{stat.S_IMODE(status.st_mode):o} {status.st_uid}:{status.st_gid}"


@pytest.fixture
def trees(tmp_path: Path) -> Trees:
    return Trees(tmp_path)


SOURCE = {"f": "F", "g.txt": "G", "d/x": "X", "d/e/y.txt": "Y", "d/up": "-> ../f", "to-d": "-> /d", "to-f": "-> d/up"}
D = {"x": "X", "e/y.txt": "Y", "up": "-> ../f"}


def below(directory: str, files: dict[str, str]) -> dict[str, str]:
    return {f"{directory}/{name}": value for name, value in files.items()}


@pytest.mark.parametrize(
    ("before", "line", "options", "after"),
    [
        ({}, "f /a/b", {}, {"a/b": "F"}),
        ({}, "f /a/b/", {}, {"a/b/f": "F"}),
        ({"a/": ""}, "f /a", {}, {"a/f": "F"}),
        ({"a": "old"}, "f /a", {}, {"a": "F"}),
        ({}, "d /a", {}, below("a", D)),
        ({"e/old": "O", "x": "-> e/old"}, "d /", {}, {"e/old": "O", **D}),
        ({}, "f g.txt d /a/", {}, below("a", {"f": "F", "g.txt": "G", **D})),
        ({}, "../../f /../a", {}, {"a": "F"}),
        ({}, "d/* /a/", {}, {"a/x": "X", "a/y.txt": "Y", "a/up": "F"}),
        ({}, "*/*/*.txt /a/", {}, {"a/y.txt": "Y"}),
        ({}, "nothing* /a/", {}, {}),
        ({}, "to-f /a/", {}, {"a/to-f": "F"}),
        ({}, "to-d /a", {}, below("a", D)),
        ({}, "to-d/x* /a/", {}, {"a/x": "X"}),
        ({"bin": "-> /usr/bin", "usr/bin/": ""}, "f /bin", {}, {"bin": "-> /usr/bin", "usr/bin/f": "F"}),
        ({"a": "-> ../../b/c"}, "f /a", {}, {"a": "-> ../../b/c", "b/c": "F"}),
        ({"a/f": "-> /b", "b": "B"}, "f /a/", {}, {"a/f": "F", "b": "B"}),
        ({}, "d /a", {"excludes": ("*.txt", "up")}, {"a/x": "X", "a/e/y.txt": "Y"}),
        ({}, "d /a", {"excludes": ("**/*.txt", "up")}, {"a/x": "X", "a/e/": ""}),
        ({}, "d /a", {"excludes": ("*", "!e/y.txt")}, {"a/e/y.txt": "Y"}),
        ({}, "[fg]* /a/", {"excludes": ("*.txt",)}, {"a/f": "F"}),
        ({}, "/d/e/y.txt /f /a/", {"parents": True}, {"a/d/e/y.txt": "Y", "a/f": "F"}),
        ({}, "/d/./e/*.txt /a/", {"parents": True}, {"a/e/y.txt": "Y"}),
        ({}, "/to-d/./x /a/", {"parents": True}, {"a/x": "X"}),
        ({}, "/**/*.txt /a/", {"parents": True}, {"a/d/e/y.txt": "Y", "a/g.txt": "G"}),
        ({}, "/d /to-f /a", {"parents": True}, {**below("a/d", D), "a/to-f": "-> d/up"}),
    ],
)
async def test_where_files_go(
    before: dict[str, str], line: str, options: dict[str, Any], after: dict[str, str], trees: Trees
) -> None:
    write_tree(trees.source, SOURCE)
    write_tree(trees.target, before)
    assert await trees.copy(line, **options) == after


@pytest.mark.parametrize(
    ("before", "line", "options", "kind", "sentence"),
    [
        ({}, "missing /", {}, NotFound, r'"/missing": not found in the build context; .*\.dockerignore'),
        ({}, "to-d/missing /", {}, NotFound, r'"/d/missing" \(the target of "/to-d/missing"\): not found'),
        ({}, "missing/*.jar /", {}, NotFound, '"/missing": not found'),
        ({}, "/d/missing /", {"parents": True}, NotFound, '"/d/missing": not found'),
        ({}, "/to-d/x /", {"parents": True}, NotFound, '"/to-d/x": not found'),
        ({"a": ""}, "d /a", {}, FailedPrecondition, 'directory "/a": the image has a file there'),
        ({"a": ""}, "f /a/b", {}, FailedPrecondition, 'directory "/a": the image has a file there'),
        ({"e": "-> /"}, "d /", {}, FailedPrecondition, 'directory "/e": the image has a symbolic link there'),
        ({"x/": ""}, "d /", {}, FailedPrecondition, 'cannot replace the directory "/x" with a file'),
        ({"a": "-> a"}, "f /a", {}, FailedPrecondition, '^"/a": too many levels of symbolic links'),
        (ACCOUNTS, "f /", {"owner": "nobody"}, InvalidArgument, 'user "nobody" is not in'),
        (ACCOUNTS, "f /", {"owner": "app:app"}, InvalidArgument, 'group "app" is not in'),
        ({}, "f /", {"mode": "999"}, InvalidArgument, "--chmod=999 is invalid"),
    ],
)
async def test_what_cannot_be_copied(
    *, before: dict[str, str], line: str, options: dict[str, Any], kind: type[SwarmError], sentence: str, trees: Trees
) -> None:
    write_tree(trees.source, SOURCE)
    write_tree(trees.target, before)
    with pytest.raises(kind, match=sentence):
        await trees.copy(line, **options)


@pytest.mark.root
async def test_attributes_stay(trees: Trees) -> None:
    write_tree(trees.source, {"tmp/": "", "private/run": "", "link": "-> nowhere"})
    run = trees.source / "private/run"
    os.chown(run, 7, 8)
    os.setxattr(run, "security.capability", NET_RAW)
    os.link(run, trees.source / "same")
    os.mkfifo(trees.source / "pipe")
    for name, mode in {"tmp": 0o1777, "private": 0o700, "private/run": 0o4755, "pipe": 0o666, ".": 0o700}.items():
        (trees.source / name).chmod(mode)
    for name in ("private", "private/run", "link"):
        os.utime(trees.source / name, ns=(1, 1_234_567_890_123), follow_symlinks=False)
    await trees.copy(". /a")
    expected = {"a": "755 0:0", "a/tmp": "1777 0:0", "a/private": "700 0:0", "a/same": "4755 7:8", "a/pipe": "666 0:0"}
    assert {name: trees.attributes(name) for name in expected} == expected
    assert (trees.target / "a/same").samefile(trees.target / "a/private/run") and (trees.target / "a/pipe").is_fifo()
    assert os.getxattr(trees.target / "a/same", "security.capability") == NET_RAW
    times = {(trees.target / "a" / name).lstat().st_mtime_ns for name in ("private", "private/run", "link")}
    assert times == {1_234_567_890_123}


@pytest.mark.root
@pytest.mark.parametrize(
    ("owner", "ids"), [("app", "1000:2000"), ("app:staff", "1000:50"), ("1000", "1000:1000"), ("5:root", "5:0")]
)
async def test_chown_and_chmod_apply_to_what_is_new(owner: str, ids: str, trees: Trees) -> None:
    write_tree(trees.source, SOURCE)
    write_tree(trees.target, ACCOUNTS)
    before = trees.attributes("etc")
    await trees.copy("d /etc/new/newer", owner=owner, mode="2750")
    found = [trees.attributes(f"etc/{name}") for name in ("", "new", "new/newer", "new/newer/e", "new/newer/x")]
    assert found == [before, f"755 {ids}", f"755 {ids}", f"2750 {ids}", f"2750 {ids}"]
    assert trees.attributes("etc/new/newer/up") == f"777 {ids}"


@pytest.mark.parametrize(
    ("text", "before", "after"),
    [
        ("0644", 0o4755, 0o644), ("+x", 0o644, 0o755), ("u=rwX,go=rX", 0o600, 0o644), ("u=rwX,go=rX", 0o700, 0o755),
        ("a=rX", stat.S_IFDIR | 0o600, 0o555), ("go-w,u+s", 0o777, 0o4755), ("g=u", 0o640, 0o660),
        ("+t", 0o777, 0o1777), ("o=", 0o777, 0o770), ("u-w+x", 0o644, 0o544), ("+w", 0o444, 0o666),
    ],
)  # fmt: skip
def test_modes(text: str, before: int, after: int) -> None:
    assert mode_change(text)(before) == after


@pytest.mark.root
async def test_workdir_gives_new_directories_to_the_user(trees: Trees) -> None:
    write_tree(trees.target, {**ACCOUNTS, "srv": "-> /data"})
    (trees.target / "etc").chmod(0o2755)
    await make_directory(MakeDirectory("/srv/app", "app"), trees.target)
    await make_directory(MakeDirectory("/etc", "app"), trees.target)
    await make_directory(MakeDirectory("/etc/other", "added-later"), trees.target)
    found = [trees.attributes(name) for name in ("data", "data/app", "etc", "etc/other")]
    assert found == ["755 1000:2000", "755 1000:2000", "2755 0:0", "2755 0:0"]


async def test_the_name_of_a_here_document_is_no_pattern(trees: Trees) -> None:
    text = Text("[a]*", b"text")
    write_text(text, trees.source)
    await copy(Copy((Selection(text, text.name),), "/d/"), [trees.source], trees.target)
    assert read_tree(trees.target) == {"d/[a]*": "text"}


@pytest.mark.parametrize("seed", range(40))
async def test_links_never_lead_outside_and_selected_files_suffice(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    secrets = {"a": "secret", "b/a": "secret", "ab/": ""}
    outside = write_tree(tmp_path / "outside", secrets)
    source = random_tree(rng, str(outside))
    for round_number in range(8):
        whole, part = Trees(tmp_path / f"whole{round_number}"), Trees(tmp_path / f"part{round_number}")
        parents = rng.random() < 0.4
        start = f"/{random_path(rng)[0]}/." if parents and rng.random() < 0.5 else ""
        pattern = f"{start}/{rng.choice([random_pattern(rng), random_path(rng), ''])}"
        line, before = f"{pattern} /{random_path(rng)}{rng.choice(['', '/'])}", random_tree(rng, str(outside))
        write_tree(whole.source, source)
        for path, status in select(whole.source, [pattern]):
            write_tree(part.source, {f"{path}/": ""} if stat.S_ISDIR(status.st_mode) else {path: source[path]})
        results = []
        for each in (whole, part):
            write_tree(each.target, before)
            try:
                results.append(await each.copy(line, parents=parents))
            except SwarmError as error:
                results.append({"error": str(error)})
            assert "secret" not in read_tree(each.target).values()
            assert sorted(path.name for path in each.target.parent.iterdir()) == ["source", "target"]
        assert results[0] == results[1], line
    assert read_tree(outside) == secrets


async def test_a_cancelled_copy_has_stopped_when_it_returns(trees: Trees, monkeypatch: pytest.MonkeyPatch) -> None:
    write_tree(trees.source, {"a": "A", "b": "B"})
    began, proceed, sendfile = threading.Event(), threading.Event(), os.sendfile
    monkeypatch.setattr(os, "sendfile", lambda *arguments: (began.set(), proceed.wait(60), sendfile(*arguments))[2])
    copying = asyncio.create_task(trees.copy(". /"))
    await asyncio.to_thread(began.wait, 60)
    for _ in range(3):
        copying.cancel()
        await idle()
    assert not copying.done()
    proceed.set()
    with pytest.raises(asyncio.CancelledError):
        await copying
    assert read_tree(trees.target) == {"a": "A"}


async def test_a_full_disk_is_named(trees: Trees, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    write_tree(trees.source, SOURCE)
    monkeypatch.setattr(os, "sendfile", full)
    with pytest.raises(ResourceExhausted, match="is full; free some space"):
        await trees.copy("f /")


# ------------------------------------------------------------------------------------------------------------------ archives


@pytest.mark.root
@pytest.mark.parametrize("compress", [bytes, gzip.compress, bz2.compress, lzma.compress, zstd.compress])
async def test_add_recognizes_archives_by_content(compress: Callable[[bytes], bytes], trees: Trees) -> None:
    (trees.source / "packed").write_bytes(compress(tar([("d/f", tarfile.REGTYPE, "")])))
    (trees.source / "plain.tar.gz").write_bytes(compress(b"no archive" * 100))
    selections = (Selection(Context(), "p*", unpack=True), Selection(Context(), "packed"))
    await copy(Copy(selections, "/a/"), [trees.source] * 2, trees.target)
    assert (trees.target / "a/d/f").read_text() == "x"
    for name in ("packed", "plain.tar.gz"):
        assert (trees.target / "a" / name).read_bytes() == (trees.source / name).read_bytes()


@pytest.mark.root
async def test_an_archive_of_a_root_filesystem(trees: Trees) -> None:
    with tarfile.open(trees.source / "root.tar", "w") as archive:
        for name, kind, mode, fields in [
            ("./", tarfile.DIRTYPE, 0o700, {}),
            ("./tmp", tarfile.DIRTYPE, 0o1777, {"mtime": 1000}),
            ("/tmp/ping", tarfile.REGTYPE, 0o4755, {"uid": 7, "gid": 8}),
            ("same", tarfile.LNKTYPE, 0o4755, {"linkname": "./tmp/ping"}),
            ("bin/sh", tarfile.SYMTYPE, 0o777, {"linkname": "/nowhere"}),
            ("dev/null", tarfile.CHRTYPE, 0o666, {"devmajor": 1, "devminor": 3}),
            ("was-directory", tarfile.REGTYPE, 0o600, {}),
        ]:
            member = tarfile.TarInfo(name)
            member.type, member.mode = kind, mode
            for field, value in fields.items():
                setattr(member, field, value)
            if name.endswith("ping"):
                member.pax_headers = {"SCHILY.xattr.security.capability": NET_RAW.decode()}
            archive.addfile(member, io.BytesIO())
    write_tree(trees.target, {"tmp/old": "O", "bin": "-> /usr/bin", "was-directory/f": ""})
    assert await trees.copy("root.tar /", unpack=True) == {
        "tmp/old": "O", "tmp/ping": "", "same": "", "bin": "-> /usr/bin", "usr/bin/sh": "-> /nowhere",
        "dev/null": "(special)", "was-directory": "",
    }  # fmt: skip
    found = [trees.attributes(name) for name in ("", "tmp", "same", "dev", "dev/null")]
    assert found == ["755 0:0", "1777 0:0", "4755 7:8", "755 0:0", "666 0:0"]
    assert os.getxattr(trees.target / "same", "security.capability") == NET_RAW
    assert (trees.target / "tmp").stat().st_mtime == 1000
    await trees.copy("root.tar /owned", unpack=True, owner="3:4")
    assert trees.attributes("owned/same") == "4755 3:4"


@pytest.mark.root
@pytest.mark.parametrize(
    "damage",
    [
        lambda data: gzip.compress(data)[:50_000],
        lambda data: data[:103_000],
        lambda data: data.replace(b"second", b"sekond"),
    ],
)
async def test_a_damaged_archive_is_refused(damage: Callable[[bytes], bytes], trees: Trees) -> None:
    members: list[Member] = [("first", tarfile.REGTYPE, ""), ("second", tarfile.REGTYPE, "")]
    (trees.source / "cut.tgz").write_bytes(damage(tar(members, random.Random(0).randbytes(102_400))))
    with pytest.raises(InvalidArgument, match=r'the archive "cut\.tgz" is truncated or damaged'):
        await trees.copy("cut.tgz /", unpack=True)


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize("members", OUTSIDE[:-2])
async def test_archives_write_nothing_outside(members: Callable[[str], list[Member]], tmp_path: Path) -> None:
    trees, outside = Trees(tmp_path), write_tree(tmp_path / "outside", {"kept": "as it was"})
    (trees.source / "a.tar").write_bytes(tar(members(str(outside))))
    operation = Copy((Selection(Context(), "a.tar", unpack=True),), "/")
    (result,) = await asyncio.gather(copy(operation, [trees.source], trees.target), return_exceptions=True)
    assert result is None or type(result) in (InvalidArgument, FailedPrecondition)
    assert read_tree(outside) == {"kept": "as it was"}
