"""A copy of a volume on another node: always one complete, and only the differences are sent."""

import asyncio
import mmap
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest
from swarm.basics.clock import SystemClock, timestamp
from swarm.basics.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InternalError,
    PermissionDenied,
    SwarmError,
    Unavailable,
)
from swarm.rpc.channels import open_channel
from swarm.v1 import types_pb2 as types
from swarm.v1.copies_pb2 import CopyTransfer

from agent.runtime.interface import ContainerPhase, ContainerState, ExecResult
from agent.volumes.replication import rsync
from agent.volumes.replication.freezing import Freezer
from agent.volumes.replication.rounds import copy_round
from agent.volumes.replication.transfer import CopyTarget
from tests.support.managers.certificates import WORKER
from tests.support.volumes.copying import AUTHORITY, LONG_AGO, NOW, Copying, copying
from tests.support.waiting import idle

__all__ = ["copying"]


async def test_a_copy_has_everything_and_the_next_one_takes_only_the_difference(copying: Copying) -> None:
    copying.write("table", os.urandom(3_000_000))
    copying.write("dir/note", "first")
    os.link(copying.source / "dir/note", copying.source / "link")
    assert await copying.send() > 3_000_000
    assert [about.contents_at for about in copying.copies.all_metadata()] == [timestamp(NOW)]

    with (copying.source / "table").open("r+b") as table:
        table.seek(1_000_000)
        table.write(b"changed")
    (copying.source / "dir/note").unlink()
    assert await copying.send() < 100_000
    assert (copying.copied / "table").read_bytes() == (copying.source / "table").read_bytes()
    assert (copying.copied / "link").read_text() == "first"
    assert not list((copying.copied / "dir").iterdir())
    assert not (copying.copied.parent.parent / "incoming").exists()


@pytest.mark.parametrize("huge", [False, True])
async def test_each_pass_knows_whether_the_old_copy_has_a_huge_file(copying: Copying, huge: bool) -> None:
    copying.write("note", "text")
    await copying.send()
    with patch.object(rsync, "receiver", wraps=rsync.receiver) as receiver:
        for directory, complete in (
            (copying.copied, False),
            (copying.copies.directory("data") / "incoming/content", True),
        ):
            with (directory / "table").open("wb") as table:
                table.truncate(33 << 30 if huge else 1 << 20)  # only a hole; rsync removes the file without reading it
            await copying.send(complete=complete)
    assert [call.kwargs["huge"] for call in receiver.call_args_list] == [huge, huge]


@pytest.mark.parametrize("has_copy", [False, True])
async def test_files_that_a_power_cut_has_emptied_are_sent_again(copying: Copying, has_copy: bool) -> None:
    """ext4 stores the size and time of a sparse file before its contents."""
    if has_copy:
        copying.write("old", "old")
        await copying.send()
    upload = copying.write("upload.zip", os.urandom(100_000) + bytes(2))
    await copying.send(complete=False)
    arrived = copying.copied.parent.with_name("incoming") / "content/upload.zip"
    arrived.write_bytes(bytes(100_002))
    os.utime(arrived, (LONG_AGO, LONG_AGO))

    copying.copies.__init__(copying.source.parent)  # the receiver starts again
    await copying.copies.finish_interrupted_set()
    await copying.send()
    assert (copying.copied / "upload.zip").read_bytes() == upload.read_bytes()


async def test_a_file_that_changed_without_a_new_time_is_copied(copying: Copying) -> None:
    """Programs that map files into memory change them like this. So do two writes within one tick of the clock."""
    with copying.write("mapped", "new").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:] = b"one"
        await copying.send(complete=False, settled=False)
        mapped[:] = b"two"
        await copying.send(settled=False)
        assert (copying.copied / "mapped").read_text() == "two"
        mapped[:] = b"six"
        await copying.send()
    assert (copying.copied / "mapped").read_text() == "six"
    copied = (copying.copied / "mapped").stat()
    await copying.send()
    assert (copying.copied / "mapped").stat().st_ino == copied.st_ino, "now it is settled, so it was not copied again"


@pytest.mark.parametrize("complete", [True, False])
async def test_other_contents_with_the_same_size_and_time_are_copied(copying: Copying, complete: bool) -> None:
    """npm gives all files one time, so two versions of a package can look alike."""
    names = ("rewritten", "a name\nof two lines", "release/file")
    for name in names:
        copying.write(name, "1.0")
        copying.write(f"next-{name}", "1.1")
    await copying.send(complete=complete)
    copying.write("rewritten", "1.1")
    (copying.source / "release").rename(copying.source / "before")
    for name in (names[1], "release"):
        (copying.source / f"next-{name}").rename(copying.source / name)
    await copying.send()
    for path in map(copying.copied.joinpath, names):
        assert (path.read_text(), path.stat().st_mtime_ns) == ("1.1", LONG_AGO * 10**9)


async def test_a_link_that_became_a_directory_is_not_followed(copying: Copying, tmp_path: Path) -> None:
    outside = copying.write("file", "x").rename(tmp_path / "file")
    (copying.source / "dir").symlink_to(tmp_path)
    await copying.send()
    (copying.source / "dir").unlink()
    copying.write("dir/file", "y")
    await copying.send()
    assert (copying.copied / "dir/file").read_text() == "y"
    assert outside.stat().st_mtime_ns == LONG_AGO * 10**9


async def test_a_copy_to_a_hanging_disk_fails(copying: Copying, monkeypatch: pytest.MonkeyPatch) -> None:
    copying.stall_timeout = 0.2
    monkeypatch.setattr(copying.copies, "receive_file_list", lambda *_: asyncio.Event().wait())
    with pytest.raises(DeadlineExceeded, match="node n2 made no progress"):
        await copying.send()


async def test_an_interrupted_copy_leaves_the_complete_one_as_it_was(copying: Copying) -> None:
    copying.write("a", "old")
    await copying.send()
    copying.write("a", "new", at=LONG_AGO + 1)
    await copying.send(complete=False)
    assert (copying.copied / "a").read_text() == "old"
    (copying.source / "a").unlink()
    copying.source.rename(copying.source.with_name("gone"))
    with pytest.raises(InternalError, match="No such file"):
        await copying.send()
    assert (copying.copied / "a").read_text() == "old"


async def test_only_the_primary_node_of_a_volume_may_send_a_copy_and_only_where_one_is_wanted(copying: Copying) -> None:
    copying.write("a", "x")
    with pytest.raises(PermissionDenied, match="does not know n3 as the primary node of data"):
        await copying.send(sender="n3")
    copying.volume.spec.name = "other"
    with pytest.raises(PermissionDenied, match="have not told node n2 to keep a copy of the volume data"):
        await copying.send()
    copying.volume.spec.name, copying.volume.home.generation = "data", 2
    with pytest.raises(PermissionDenied):
        await copying.send()
    copying.volume.ClearField("copies")
    with pytest.raises(SwarmError, match="have not told node n2 to keep a copy of the volume data"):
        await copying.send()
    assert not copying.copies.all_metadata()


async def test_a_round_keeps_the_files_still_only_while_it_reads_the_last_differences(copying: Copying) -> None:
    copying.write("a", "1")
    log = []

    @asynccontextmanager
    async def still() -> AsyncIterator[None]:
        copying.write("a", "2", at=LONG_AGO + 1)  # written after the first pass
        log.append("frozen")
        yield
        log.append("thawed")
        copying.write("a", "3", at=LONG_AGO + 2)

    start = CopyTransfer.Start(volume="data", generation=1)
    gone = CopyTarget("node n3", partial(open_channel, "127.0.0.1:1", AUTHORITY.node("n1", WORKER), "n3"))
    made = await copy_round(start, copying.source, {"n2": copying.target(), "n3": gone}, still, SystemClock())
    assert (copying.copied / "a").read_text() == "2"
    assert log == ["frozen", "thawed"]
    assert list(made.problems) == ["n3"] and "node n3 cannot be reached" in str(made.problems["n3"])
    assert 0 < made.froze < 5 and [timestamp(made.contents_at)] == [
        about.contents_at for about in copying.copies.all_metadata()
    ]


async def test_frozen_containers_are_thawed_also_after_a_failure_and_after_the_agent_was_killed(tmp_path: Path) -> None:
    runtime = PausableRuntime({"one", "two", "paused"})
    runtime.paused.add("paused")
    freezer = Freezer(runtime, tmp_path / "frozen")  # type: ignore[arg-type, return-value]
    with pytest.raises(InternalError):
        async with freezer.frozen(lambda: ["one", "two", "paused", "exited", "removed"]):
            assert runtime.paused == {"one", "two", "paused"}
            raise InternalError("disk broken")
    assert runtime.paused == {"paused"}

    with pytest.raises(Unavailable, match="container new started"):
        async with freezer.frozen(lambda: sorted(runtime.running)):
            runtime.running.add("new")
    assert runtime.paused == {"paused"}

    killed = freezer.frozen(lambda: ["one"])
    await killed.__aenter__()
    await Freezer(runtime, tmp_path / "frozen").thaw_containers_left_frozen()  # type: ignore[arg-type, return-value]
    assert runtime.paused == {"paused"}


async def test_a_command_waits_for_the_thaw(tmp_path: Path) -> None:
    runtime = PausableRuntime({"db"})
    freezer = Freezer(runtime, tmp_path / "frozen")
    async with freezer.frozen(lambda: ["db"]):
        command = asyncio.create_task(freezer.admit())
        await idle()
        assert not command.done()
    await command
    assert not runtime.paused


@pytest.mark.parametrize(
    ("failing", "expected"),
    [
        (["b begin"], ["a begin", "b begin", "a end", "b end"]),
        (["b begin", "b end"], ["a begin", "b begin", "a end", "b end"]),
        (["a end"], ["a begin", "b begin", "copy", "a end", "b end"]),
        (["b end"], ["a begin", "b begin", "copy", "a end", "b end"]),
    ],
)
async def test_each_container_gets_its_last_command_and_the_first_failure_counts(
    tmp_path: Path, failing: list[str], expected: list[str]
) -> None:
    runtime, seen = PausableRuntime({"a", "b"}), []

    async def execute(id_: str, words: tuple[str, ...], timeout: float) -> ExecResult:
        seen.append(f"{id_} {words[-1]}")
        return ExecResult(int(seen[-1] in failing), seen[-1].encode())

    runtime.exec, commands = execute, types.VolumeCopies(before="begin", after="end")
    with pytest.raises(FailedPrecondition, match=f"exited with code 1: {failing[0]}"):
        async with Freezer(runtime, tmp_path).between_copy_commands(["a", "exited", "b"], commands):
            seen.append("copy")
    assert seen == expected


class PausableRuntime:
    def __init__(self, running: set[str]) -> None:
        self.running, self.paused = running, set[str]()

    async def state(self, id_: str) -> ContainerState | None:
        if id_ == "exited":
            return ContainerState(id_, ContainerPhase.EXITED)
        return ContainerState(id_, ContainerPhase.RUNNING, paused=id_ in self.paused) if id_ in self.running else None

    async def pause(self, id_: str) -> None:
        self.paused.add(id_)

    async def resume(self, id_: str) -> None:
        self.paused.discard(id_)
