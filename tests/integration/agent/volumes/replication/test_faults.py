"""A copy is complete, or its round fails at once and says why. The last complete copy then stays."""

import asyncio
import errno
import math
import os
import signal
from collections.abc import AsyncIterator
from contextlib import nullcontext
from dataclasses import replace
from itertools import count
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.clock import SystemClock, timestamp
from swarm.basics.errors import Conflict, InternalError, ResourceExhausted, SwarmError, Unavailable
from swarm.host.process import run
from swarm.v1.copies_pb2 import CopyTransfer

from agent.host import processes
from agent.volumes import copies, file_lists
from agent.volumes.replication import rsync, transfer
from agent.volumes.replication.rounds import RoundResult, copy_round
from tests.support.volumes.copying import LONG_AGO, NOW, Copying, copying

__all__ = ["copying"]
pytestmark = [pytest.mark.slow, pytest.mark.root]
MB = 1 << 20


async def one_round(copying: Copying, *, changing: bool = False, pace=None) -> RoundResult:
    start, targets = CopyTransfer.Start(volume="data", generation=1), {"n2": replace(copying.target(), pace=pace)}
    async with asyncio.timeout(60):
        return await copy_round(
            start,
            copying.source,
            targets,
            nullcontext,
            SystemClock(),
            changing=changing,
            scratch=copying.scratch,
            limits=copying.limits,
        )


@pytest.fixture
async def disk(copying: Copying) -> AsyncIterator[Path]:
    """A small disk for the copies."""
    copying.limit(clock_tick=0)  # or rounds would send new files twice
    place = copying.source.with_name(".copies")
    await run(["mount", "--mkdir", "-t", "tmpfs", "-o", "size=64m,nr_inodes=2000", "small", place])
    yield place
    await run(["umount", "--lazy", place])


@pytest.mark.parametrize("changing", [True, False], ids=["--before", "frozen"])
async def test_a_file_that_cannot_be_read_fails_the_round(
    copying: Copying, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, changing: bool
) -> None:
    for name in ("index", "table"):
        copying.write(name, "old")
    await copying.send()
    copying.write("index", "new", at=LONG_AGO + 1)
    copying.write("table", "new", at=LONG_AGO + 1).chmod(0)
    (tmp_path / "rsync").write_text(  # without these capabilities, modes also hold for root
        f'#!/bin/sh\nPATH="{os.environ["PATH"]}" exec setpriv --bounding-set=-dac_override,-dac_read_search rsync "$@"'
    )
    (tmp_path / "rsync").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    made = await one_round(copying, changing=changing)
    assert "table" in str(made.problems["n2"]) and "Permission denied" in str(made.problems["n2"])
    assert (copying.copied / "index").read_text() == "old"


@pytest.mark.parametrize("cause", ["small files", "one file", "inodes", "a changed file"])
async def test_a_copy_that_does_not_fit_fails_and_frees_its_room(copying: Copying, disk: Path, cause: str) -> None:
    table = copying.write("table", os.urandom(40 * MB))
    await copying.send()
    if cause == "a changed file":
        os.utime(table)
    number_of_files, size = {"small files": (40, MB), "one file": (1, 40 * MB), "inodes": (3000, 0)}.get(cause, (0, 0))
    for number in range(number_of_files):
        copying.write(f"new/{number}", os.urandom(size))
    problem = (await one_round(copying)).problems["n2"]
    assert isinstance(problem, ResourceExhausted)
    assert str(problem).startswith("node n2 has no space for the copy: the disk") and f"{disk}/data" in str(problem)
    assert not (disk / "data/incoming").exists()
    assert [about.contents_at for about in copying.copies.all_metadata()] == [timestamp(NOW)]

    await run(["mount", "-o", "remount,size=200m,nr_inodes=20000", disk])
    assert not (await one_round(copying)).problems


async def test_a_disk_that_fills_before_rsync_starts_says_so(copying: Copying, disk: Path) -> None:
    for number in range(1200):
        copying.write(str(number), "")
    await copying.send()
    with pytest.raises(ResourceExhausted, match="node n2 has no space"):
        await copying.send()  # tmpfs counts each hard link as an inode
    assert not (disk / "data/incoming").exists()


@pytest.mark.parametrize("intervals", [transfer.SPACE_CHECK_INTERVALS, (3600, 3600)], ids=["usual", "late timer"])
async def test_a_copy_leaves_the_reserve_of_the_disk(
    copying: Copying, disk: Path, monkeypatch: pytest.MonkeyPatch, intervals: tuple[float, float]
) -> None:
    monkeypatch.setattr(transfer, "SPACE_CHECK_INTERVALS", intervals)
    copying.write("table", os.urandom(63 * MB))  # it would fit
    with pytest.raises(ResourceExhausted):
        await copying.send()
    assert not copying.copies.all_metadata()


async def test_earlier_copies_make_room_for_the_next_one(copying: Copying, disk: Path) -> None:
    for number in range(3):
        content = copying.write("table", b"%d" % number * 25 * MB, at=LONG_AGO + number).read_bytes()
        await copying.send(at=NOW + number)
    assert (copying.copied / "table").read_bytes() == content
    assert [about.contents_at for about, _ in copying.copies.earlier_copies("data")] == [timestamp(NOW + 1)]


@pytest.mark.parametrize(("word", "index"), [("--server", 0), ("--server", -1), ("--blocking-io", 0)])
async def test_a_round_ends_if_an_rsync_is_killed(copying: Copying, word: str, index: int) -> None:
    copying.write("table", os.urandom(30 * MB))
    sent, killed = 0, []

    async def kill_once(size: int) -> None:
        nonlocal sent
        sent += size
        if sent > 10 * MB and not killed:
            killed.append(
                [pid for pid in processes.descendants(os.getpid()) if word in processes.command_line(pid)][index]
            )
            os.kill(killed[0], signal.SIGKILL)

    assert isinstance((await one_round(copying, pace=kill_once)).problems["n2"], SwarmError)
    assert not (await one_round(copying)).problems


async def test_holes_are_not_sent(copying: Copying) -> None:
    with copying.write("image", "begin").open("r+b") as image:
        image.seek(100 * MB)
        image.write(b"end")
    assert await copying.send() < MB
    assert (copying.copied / "image").stat().st_blocks < 1000
    await run(["cmp", copying.copied / "image", copying.source / "image"])


async def test_every_pass_has_the_whole_description(copying: Copying, monkeypatch: pytest.MonkeyPatch) -> None:
    """And the last round of a move, for which the tasks have stopped, is a single pass."""
    begin, seen = copying.copies.begin_pass, []
    monkeypatch.setattr(copying.copies, "begin_pass", lambda start: seen.append(start.volume_id) or begin(start))
    for left_at, passes in ((None, 2), (timestamp(NOW), 1)):
        start = CopyTransfer.Start(volume="data", generation=1, volume_id="v1", left_at=left_at)
        await copy_round(
            start,
            copying.source,
            {"n2": copying.target()},
            nullcontext,
            SystemClock(),
            scratch=copying.scratch,
            limits=copying.limits,
        )
        assert seen == ["v1"] * passes
        assert copying.copies.metadata("data").left_at == start.left_at
        seen.clear()


def without_rsync(word: str):
    """On the end whose command has this word."""
    start = rsync.start_helper

    def started(*words: str, **options):
        return start(*words, **options, env={"PATH": "/nonexistent"} if word in words else None)

    return started


async def ending_early(_, start: CopyTransfer.Start, requests) -> AsyncIterator[CopyTransfer]:
    yield CopyTransfer(start=start)
    async for request in requests:
        if request.data:
            return


BROKEN = Mock(side_effect=OSError(errno.EIO, "Input/output error"))
FAULTS = {  # a pattern of the error → what is replaced
    "^node n2: .*/data cannot be written": [("agent.volumes.blocks.spares.SpareFiles.remove_unneeded", BROKEN)],
    "^node n2: .*/data cannot be written: .*Input/output": [(copies, "exchange", BROKEN)],
    "^node n2: the list of a volume's files was damaged": [(file_lists, "compress_list", lambda _: [b"noise"])],
    "^node n2: data was damaged in transfer": [
        (transfer, "_compress_if_sparse", lambda _: CopyTransfer(packed=b"noise"))
    ],
    "^node n2: the program `rsync` is not installed": [(rsync, "start_helper", without_rsync("--server"))],
    "^the program `rsync` is not installed": [(rsync, "start_helper", without_rsync("--blocking-io"))],
    "^node n2 ended the copy early": [(transfer, "receive", ending_early)],
    "^node n2 did not start to receive the copy": [
        (transfer, "START_TIMEOUT", 0.05),
        (copies.CopyStore, "begin_pass", lambda *_: asyncio.Event().wait()),
    ],
}


@pytest.mark.parametrize("problem", FAULTS)
async def test_a_failed_pass_keeps_the_copy_and_the_next_one_works(
    copying: Copying, monkeypatch: pytest.MonkeyPatch, problem: str
) -> None:
    copying.write("note", "old")
    await copying.send()
    copying.write("note", "new")
    with monkeypatch.context() as broken, pytest.raises(SwarmError, match=problem):
        for replacement in FAULTS[problem]:
            broken.setattr(*replacement)
        await copying.send()
    assert (copying.copied / "note").read_text() == "old"
    await copying.send()
    assert (copying.copied / "note").read_text() == "new"


async def test_rsync_may_be_the_first_to_find_the_disk_full(
    copying: Copying, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run(["mount", "-o", "remount,size=1m", disk])
    monkeypatch.setattr(copying.copies, "writable_bytes", AsyncMock(return_value=math.inf))
    copying.write("table", os.urandom(4 * MB))
    with pytest.raises(ResourceExhausted, match="node n2 has no space for the copy: the disk is full: rsync"):
        await copying.send()
    assert not (disk / "data/incoming").exists()


async def test_a_damaged_list_of_the_last_pass_fails_only_one_pass(copying: Copying) -> None:
    copying.write("note", "old")
    await copying.send()
    (copying.copied.parents[1] / "versions").write_bytes(b"b\0a\0")
    copying.write("note", "new")  # with the same size and time
    with pytest.raises(InternalError, match="not in sorted order"):
        await copying.send()
    await copying.send()
    assert (copying.copied / "note").read_text() == "new"


async def test_a_copy_is_complete_even_if_the_earlier_one_cannot_be_kept(
    copying: Copying, caplog: pytest.LogCaptureFixture
) -> None:
    await copying.send()
    (copying.copied.parents[1] / "earlier").touch()
    await copying.send(at=NOW + 1)
    assert copying.copies.metadata("data").contents_at == timestamp(NOW + 1)
    assert "the previous one could not be kept for restores" in caplog.text
    assert not (copying.copied.parents[1] / "incoming").exists()


async def test_a_node_that_refuses_a_worse_copy_reports_its_own(copying: Copying) -> None:
    copying.service.prepare, copying.service.arrived = AsyncMock(side_effect=Conflict("its copy is newer")), Mock()
    with pytest.raises(Conflict, match="its copy is newer"):
        await copying.send()
    assert copying.service.arrived.called and not copying.copies.names()


async def test_a_sender_that_stops_before_its_patches_completes_no_copy(copying: Copying) -> None:
    async def requests() -> AsyncIterator[CopyTransfer]:
        yield CopyTransfer(versions=b"", partial=True, patches=1)

    start = CopyTransfer.Start(volume="data", contents_at=timestamp(NOW))
    with pytest.raises(Unavailable, match="the sending node stopped the transfer; the previous copy is unchanged"):
        _ = [response async for response in transfer.receive(copying.copies, start, requests())]
    assert not copying.copies.all_metadata()
    await copying.send()


async def test_a_round_without_the_files_says_so(copying: Copying) -> None:
    copying.source.rmdir()
    with pytest.raises(InternalError, match=r"the volume data cannot be copied: .*No such file"):
        await one_round(copying)


async def test_containers_do_not_stay_frozen_for_a_slow_node(copying: Copying) -> None:
    clock = Mock(wall=SystemClock().wall, monotonic=lambda: 0.0)

    def frozen() -> nullcontext[None]:
        clock.monotonic = count(step=600).__next__  # the list of files takes all the time
        return nullcontext()

    start, limits = CopyTransfer.Start(volume="data", generation=1), replace(copying.limits, max_frozen=600)
    made = await copy_round(start, copying.source, {"n2": copying.target()}, frozen, clock, limits=limits)
    assert str(made.problems["n2"]).startswith("node n2 did not receive the last changes of the volume within 600 s")
    assert not copying.copies.all_metadata()
    await copying.send()


async def test_a_round_that_refuses_to_freeze_does_not_pass_for_a_copy(copying: Copying) -> None:
    start, limits = CopyTransfer.Start(volume="data", generation=1), replace(copying.limits, max_frozen=0)
    made = await copy_round(start, copying.source, {"n2": copying.target()}, pytest.fail, SystemClock(), limits=limits)
    assert "would be frozen for about" in str(made.problems["n2"]) and not copying.copies.all_metadata()
