"""`docker cp`: files of containers that run or do not, with real mounts. The expected names and rules are Docker's."""

import io
import os
import stat
import tarfile
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument, NotFound, PermissionDenied, SwarmError

from agent.exec import files
from agent.exec.files import FileView
from agent.runtime.interface import BindMount, TmpfsMount

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]


@pytest.fixture
def view(tmp_path: Path) -> FileView:
    root, volume, host = tmp_path / "root", tmp_path / "volumes/data", tmp_path / "host"
    for directory in (root / "dir/sub", root / "etc", volume / "inner", host):
        directory.mkdir(parents=True)
    (root / "dir/file").write_text("hi\n")
    (volume / "inner/kept").write_text("in the volume")
    (volume / "out").symlink_to(host)
    (host / "secret").write_text("of the host")
    for name, target in (("link", "dir"), ("flink", "dir/file"), ("dead", "nowhere"), ("out", str(host))):
        (root / name).symlink_to(target)
    mounts = (BindMount(volume, "/vol"), BindMount(host / "secret", "/etc/one", read_only=True), TmpfsMount("/tmp"))
    return FileView(root, mounts, tmp_path / "volumes")


async def fetched(view: FileView, path: str) -> tuple[str, str, list[str]]:
    """The name, the target of a link, and the names in the archive."""
    chunks = [chunk async for chunk in files.read(view, path, only_status=False)]
    status = chunks[0].status
    with tarfile.open(fileobj=io.BytesIO(b"".join(chunk.data for chunk in chunks))) as tar:
        return status.name, status.link_target, [member.name for member in tar]


@pytest.mark.parametrize(
    ("path", "name", "target", "names"),
    [
        ("/dir", "dir", "", ["dir", "dir/file", "dir/sub"]),
        ("dir/", "dir", "", ["dir", "dir/file", "dir/sub"]),
        ("/dir/.", ".", "", [".", "./file", "./sub"]),
        ("/link", "link", "/dir", ["link"]),
        ("/link/", "link", "", ["link", "link/file", "link/sub"]),
        ("/flink", "flink", "/dir/file", ["flink"]),
        ("/dead", "dead", "/nowhere", ["dead"]),
        ("/dir/../link/./file", "file", "", ["file"]),
        ("/vol/inner", "inner", "", ["inner", "inner/kept"]),
        ("/etc/one", "one", "", ["one"]),
    ],
)
async def test_names_are_those_of_docker(view: FileView, path: str, name: str, target: str, names: list[str]) -> None:
    assert await fetched(view, path) == (name, target, names)


async def test_the_whole_tree_has_names_from_the_root_on(view: FileView) -> None:
    name, _, names = await fetched(view, "/")
    assert name == "/" and {"/dir/file", "/vol/inner/kept"} <= set(names)


async def test_a_status_says_what_a_file_is(view: FileView) -> None:
    (chunk,) = [chunk async for chunk in files.read(view, "/dir/file", only_status=True)]
    own = (view.rootfs / "dir/file").stat()
    assert (chunk.status.size, chunk.status.mode) == (3, own.st_mode) and stat.S_ISREG(chunk.status.mode)
    assert chunk.status.modified_at.ToNanoseconds() == own.st_mtime_ns


@pytest.mark.parametrize("path", ["/none", "/out/secret", "/vol/out/secret", "/../../etc/passwd"])
async def test_links_and_dots_do_not_lead_out(view: FileView, path: str) -> None:
    with pytest.raises(NotFound):
        await fetched(view, path)


async def test_a_volumes_subdirectory_is_no_link(view: FileView) -> None:
    """Another container that has the whole volume may have replaced the directory."""
    with pytest.raises(SwarmError):
        await fetched(replace(view, mounts=(BindMount(view.volumes / "data/out", "/vol"),)), "/vol/secret")


def archive(*members: tuple[str, bytes | None], mode: str = "w") -> bytes:
    """None: a directory."""
    made = io.BytesIO()
    with tarfile.open(fileobj=made, mode=mode) as tar:  # type: ignore[call-overload]
        for name, content in members:
            member = tarfile.TarInfo(name)
            member.uid, member.gid, member.mode = 7, 8, 0o4755
            member.type, member.size = (tarfile.DIRTYPE, 0) if content is None else (tarfile.REGTYPE, len(content))
            tar.addfile(member, io.BytesIO(content or b""))
    return made.getvalue()


async def send(view: FileView, path: str, data: bytes, **options: object) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        for start in range(0, len(data), 1000):
            yield data[start : start + 1000]

    await files.write(view, path, pieces(), **options)  # type: ignore[arg-type]


async def test_files_arrive_with_their_owners_also_in_volumes(view: FileView) -> None:
    await send(view, "/link", archive(("new", b"x"), ("made/deep", b"y"), ("../up", b"z"), mode="w:gz"))
    found = (view.rootfs / "dir/new").stat()
    assert (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (7, 8, 0o4755)
    assert (view.rootfs / "dir/made/deep").read_text() == "y" and (view.rootfs / "dir/up").exists()
    await send(view, "/vol/inner", archive(("/new", b"x")), owner=(5, 6))
    assert (view.volumes / "data/inner/new").stat().st_uid == 5
    await send(view, "/", archive(("link/through", b"x")))
    assert (view.rootfs / "dir/through").exists()


async def test_kinds_are_replaced_only_if_that_is_allowed(view: FileView) -> None:
    swapped: Sequence[tuple[str, bytes | None]] = (("dir/sub", b"now a file"), ("dir/file", None))
    for member in swapped:
        with pytest.raises(InvalidArgument):
            await send(view, "/", archive(member), replace=False)
    await send(view, "/", archive(*swapped))
    assert (view.rootfs / "dir/sub").is_file() and (view.rootfs / "dir/file").is_dir()


@pytest.mark.parametrize(
    ("path", "data", "kind"),
    [
        ("/none", archive(("a", b"")), NotFound),
        ("/dir/file", archive(("a", b"")), InvalidArgument),
        ("/dir", b"no archive" * 100, InvalidArgument),
        ("/etc", archive(("one", b"changed")), PermissionDenied),
    ],
)
async def test_what_cannot_be_written_is_refused(
    view: FileView, path: str, data: bytes, kind: type[SwarmError]
) -> None:
    with pytest.raises(kind):
        await send(view, path, data)
    assert (view.rootfs.parent / "host/secret").read_text() == "of the host"


async def test_a_read_only_container_takes_files_only_in_its_volumes(view: FileView) -> None:
    fixed = replace(view, read_only=True)
    with pytest.raises(PermissionDenied, match="read-only"):
        await send(fixed, "/dir", archive(("a", b"")))
    await send(fixed, "/vol", archive(("a", b"")))
    assert (view.volumes / "data/a").exists()
