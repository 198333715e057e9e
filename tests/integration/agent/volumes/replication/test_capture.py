"""A copy shows the moment of the freeze, whatever a writer does before and after it."""

import asyncio
import mmap
import os
import random
import shutil
import signal
import stat
import tempfile
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from pathlib import Path

import pytest
from swarm.basics.clock import SystemClock
from swarm.basics.errors import DeadlineExceeded, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.process import run
from swarm.v1.copies_pb2 import CopyTransfer

from agent.host import processes
from agent.host.disk import text_or_empty
from agent.volumes import file_lists, listing
from agent.volumes.listing import SettledFiles
from agent.volumes.replication import capture, rounds
from tests.support.volumes.copying import LONG_AGO, TICK, Copying, copying, described, times
from tests.support.waiting import TIMEOUT, idle, until

__all__ = ["copying"]
pytestmark = [pytest.mark.slow, pytest.mark.root]


@pytest.fixture
async def disk(request: pytest.FixtureRequest, tmp_path: Path, copying: Copying) -> AsyncIterator[Path]:
    """Puts the volume on its own file system."""
    kind, image, place = getattr(request, "param", "ext4"), tmp_path / "image", tmp_path / "disk"
    await run(["truncate", "--size", "300M" if kind == "xfs" else "16M", image])
    await run([f"mkfs.{kind}", "-q", image])
    mounted = await run(["mount", "--mkdir", "-o", "loop", image, place], check=False)
    image.unlink()
    if mounted.exit_code:
        pytest.skip(mounted.complaint)
    copying.limit(clock_tick=TICK)
    copying.source = place / "source"
    copying.source.mkdir()
    yield place
    await run(["umount", "--lazy", place])


class Writer:
    """Changes a tree at random, except in `still`."""

    def __init__(self, root: Path, seed: int) -> None:
        self.frozen: dict[Path, object] = {}
        self._root, self._random, self._lock = root, random.Random(seed), asyncio.Lock()
        with (root / "mapped").open("w+b") as file:
            file.truncate(4096)
            self._mapped = mmap.mmap(file.fileno(), 0)
        self.change(200)

    def change(self, times: int) -> None:
        draw = self._random
        for _ in range(times):
            self._mapped[:8] = draw.randbytes(8)
            one, other = (self._root / draw.choice("abcdef") / draw.choice("uvwxyz") for _ in range(2))
            one.parent.mkdir(exist_ok=True)
            with suppress(FileNotFoundError, FileExistsError):
                match draw.randrange(12):
                    case 0:
                        one.unlink()
                    case 1:
                        one.rename(other)
                    case 2:
                        other.hardlink_to(one)
                    case 3 if draw.random() < 0.3:
                        shutil.rmtree(one.parent)
                        other.parent.rename(one.parent)
                    case 4 | 5:
                        with one.open("r+b") as file:
                            file.write(draw.randbytes(8))
                    case _:
                        one.write_bytes(draw.randbytes(draw.randrange(50_000)))

    async def run(self) -> None:
        with self._mapped:
            while True:
                async with self._lock:
                    self.change(1)
                await asyncio.sleep(0.005)

    @asynccontextmanager
    async def still(self) -> AsyncIterator[None]:
        async with self._lock:
            self.change(5)
            self.frozen = described(self._root)
            yield
            self.change(20)


async def copy(copying: Copying, still: capture.Quiesce) -> None:
    start, targets = CopyTransfer.Start(volume="data", generation=1), {"n2": copying.target()}
    made = await rounds.copy_round(
        start,
        copying.source,
        targets,
        still,
        SystemClock(),
        scratch=copying.scratch,
        baseline=copying.baseline,
        limits=copying.limits,
    )
    assert not made.problems, [*map(str, made.problems.values())]


@pytest.mark.parametrize(("disk", "seed"), [("ext4", 1), ("xfs", 2)], indirect=["disk"])
async def test_a_copy_shows_the_moment_of_the_freeze(copying: Copying, disk: Path, seed: int) -> None:
    writer = Writer(copying.source, seed)

    writing = asyncio.create_task(writer.run())
    try:
        for _ in range(3):
            await copy(copying, writer.still)
            assert described(copying.copied) == writer.frozen
            assert not list((disk / "scratch").iterdir())
        assert not writing.done()
    finally:
        await cancel_and_wait(writing)


@pytest.fixture
def large(disk: Path, copying: Copying) -> int:
    """Files of this size are captured ahead although they keep changing."""
    copying.limit(large_bytes=10_000, compared_bytes=4096, clock_tick=3600)  # so all files count as changing
    return 10_000


@pytest.mark.parametrize("seed", [3, 4, 5])
async def test_busy_files_that_are_sent_after_the_thaw_show_the_same_moment(
    copying: Copying, large: int, seed: int
) -> None:
    copying.limit(clock_tick=0.3, short_pass=0)
    writer = Writer(copying.source, seed)
    writing = asyncio.create_task(writer.run())
    try:
        for _ in range(3):
            await copy(copying, writer.still)
            assert described(copying.copied) == writer.frozen
        assert not writing.done()
    finally:
        await cancel_and_wait(writing)


async def test_a_busy_file_may_have_become_anything_when_the_freeze_begins(copying: Copying, large: int) -> None:
    names = ("grows", "shrinks", "gone/file", "directory", "symlink", "linked", "attribute", "a*[b]", "- a ü ")
    paths = {name: copying.write(name, os.urandom(2 * large)) for name in names}
    os.setxattr(paths["attribute"], "user.note", b"old")
    frozen = {}

    @asynccontextmanager
    async def still() -> AsyncIterator[None]:
        paths["grows"].write_bytes(paths["grows"].read_bytes() + b"more")
        os.truncate(paths["shrinks"], large + 1)
        shutil.rmtree(paths["gone/file"].parent)
        for name in ("directory", "symlink"):
            paths[name].unlink()
        copying.write("directory/file", "inside")
        paths["symlink"].symlink_to("/etc/passwd")
        (copying.source / "second name").hardlink_to(paths["linked"])
        os.removexattr(paths["attribute"], "user.note")
        frozen.update(described(copying.source))
        yield
        for name in ("grows", "shrinks", "linked", *names[-2:]):
            copying.write(name, "after the thaw")

    await copy(copying, still)
    assert described(copying.copied) == frozen
    assert not os.listxattr(copying.copied / "attribute")


async def test_busy_files_alone_never_become_the_copy(
    copying: Copying, large: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    copying.write("table", os.urandom(large))
    copying.write("index", "small")
    build = capture.Capture.build

    async def lose_the_first_part(self, target):
        await copying.copies.remove("data")
        await build(self, target)

    monkeypatch.setattr(capture.Capture, "build", lose_the_first_part)
    with pytest.raises(AssertionError, match="the transfer of the volume data was interrupted"):
        await copy(copying, nullcontext)
    assert not copying.copies.all_metadata()


async def test_a_capture_keeps_attributes_holes_and_special_files(copying: Copying, disk: Path) -> None:
    file, captured = copying.write("dir/file", "begin"), disk / "captured"
    with file.open("r+b") as stream:
        stream.seek(1_000_000)
        stream.write(b"middle")
        stream.truncate(2_000_000)
    for path in (file, file.parent):
        os.chown(path, 7, 8)
        path.chmod(0o4750)
        os.setxattr(path, "user.note", b"kept")
    os.mkfifo(copying.source / "pipe")
    (copying.source / "link").symlink_to("nowhere")
    await capture.capture(copying.source, captured, nullcontext, SystemClock(), copying.limits)
    assert described(captured) == described(copying.source)
    for name in ("dir", "dir/file"):
        assert os.getxattr(captured / name, "user.note") == b"kept"
        assert (captured / name).stat().st_mtime_ns == (copying.source / name).stat().st_mtime_ns
    assert (captured / "dir/file").stat().st_blocks < 1000


@pytest.mark.parametrize("size_before", [0, 8_000_000])
async def test_without_room_the_rest_is_sent_while_frozen(copying: Copying, disk: Path, size_before: int) -> None:
    copying.write("table", b"x" * size_before)

    def still() -> nullcontext[None]:
        copying.write("table", b"x" * 8_000_001)
        return nullcontext()

    await copy(copying, still)
    assert described(copying.copied) == described(copying.source)
    assert not list((disk / "scratch").iterdir())


async def test_a_capture_that_takes_too_long_leaves_nothing(copying: Copying, disk: Path) -> None:
    copying.limit(max_frozen=0)
    copying.write("table", "rows")
    with pytest.raises(DeadlineExceeded, match="changes too fast"):
        async with copying.scratch() as directory:
            await capture.capture(copying.source, directory / "content", nullcontext, SystemClock(), copying.limits)
    with pytest.raises(DeadlineExceeded):
        await copy(copying, nullcontext)
    assert not copying.copies.all_metadata()
    assert not list((disk / "scratch").iterdir())


async def test_listing_the_files_counts_towards_the_longest_freeze(
    copying: Copying, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def still() -> nullcontext[None]:
        monkeypatch.setattr(rounds, "write_list", lambda *_: asyncio.Event().wait())
        return nullcontext()

    monkeypatch.setattr(SystemClock, "monotonic", lambda _: 0.0)  # so the passes before it seem short
    copying.limit(max_frozen=0.1)
    copying.scratch = None
    with pytest.raises(DeadlineExceeded, match=r"within 0\.1 s"):
        await copy(copying, still)


async def test_a_backup_shows_the_moment_of_the_freeze(copying: Copying, disk: Path) -> None:
    writer = Writer(copying.source, 6)
    writing = asyncio.create_task(writer.run())
    try:
        for _ in range(3):
            async with copying.scratch() as directory:
                await capture.capture(
                    copying.source, directory / "content", writer.still, SystemClock(), copying.limits
                )
                assert described(directory / "content") == writer.frozen
    finally:
        await cancel_and_wait(writing)


async def test_unchanged_files_are_not_captured_and_moved_ones_are(copying: Copying, disk: Path) -> None:
    copying.write("large", os.urandom(8_000_000))
    for name in ("one/file", "two/file", "gone/file", "kept/gone", "kept/file", "linked/file", "becomes a file/file"):
        copying.write(name, name[:3])
    copying.write(os.fsdecode(b"\t\xe9 \n"), "before 1970", at=-1.25)
    for name, kind in (("pipe", stat.S_IFIFO), ("socket", stat.S_IFSOCK), ("device", stat.S_IFCHR)):
        os.mknod(copying.source / name, kind, os.makedev(1, 3))
    (copying.source / "kept/link").hardlink_to(copying.source / "linked/file")
    await asyncio.sleep(2 * TICK)
    frozen, root = [], copying.source

    @asynccontextmanager
    async def still() -> AsyncIterator[None]:
        for old, new in (("one", "three"), ("two", "one"), ("linked", "moved")):
            (root / old).rename(root / new)
        (root / "two").symlink_to("one")
        (root / "kept/gone").unlink()
        for name in ("gone", "becomes a file"):
            shutil.rmtree(root / name)
        copying.write("becomes a file", "now")
        assert not any(path.stat().st_size > 10_000 for path in disk.glob("scratch/*/pool/*"))
        assert list(disk.glob("scratch/*/pool"))
        yield
        frozen.append((described(root), times(root)))

    await copy(copying, still)
    assert frozen == [(described(copying.copied), times(copying.copied))]


@pytest.mark.parametrize("fault", ["missing", "other"])
async def test_a_partial_pass_never_completes_a_wrong_copy(copying: Copying, disk: Path, fault: str) -> None:
    """rsync can miss a file that has not changed, if its directory is moved away and back."""
    copying.write("file", "right")
    await asyncio.sleep(2 * TICK)
    arrived, freezes = copying.copied.parent.with_name("incoming") / "content/file", []

    def still() -> nullcontext[None]:
        if not freezes:
            arrived.unlink() if fault == "missing" else arrived.write_text("wrong")
        freezes.append(True)
        return nullcontext()

    await copy(copying, still)
    assert ((copying.copied / "file").read_text(), (copying.copied / "file").stat().st_mtime) == ("right", LONG_AGO)


async def test_several_processes_share_the_comparison(copying: Copying) -> None:
    names = [os.fsdecode(b"%d/\xff %d\n" % (number % 2, number)) for number in range(3000)]
    for name in names:
        copying.write(name, "")
    with tempfile.TemporaryFile() as listing:
        await file_lists.write_list(copying.source, SettledFiles(float("inf")), listing)
        async with file_lists.change_detector(copying.source, listing, share_bytes=1000) as changed:
            assert await changed() == []
            await asyncio.sleep(TICK)
            for name in names[::7]:
                copying.write(name, "")
            assert sorted(await changed()) == sorted(map(os.fsencode, names[::7]))


def kill_the_comparison(*_: object) -> None:
    for pid in processes.descendants(os.getpid()):
        if text_or_empty(Path(f"/proc/{pid}/comm")) == "listing\n":
            os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize(
    ("fault", "max_frozen", "problem"),
    [
        (kill_the_comparison, 600, "source cannot be copied: the process that compares its files was killed"),
        (lambda patch: patch.setattr(os, "pwrite", lambda *_: 1), 600, "the disk of .*/source is full"),
        (lambda _: None, 0, "copying its last changes took longer than 0 s"),
    ],
)
async def test_a_capture_that_fails_in_the_freeze_says_why(
    copying: Copying, large: int, monkeypatch: pytest.MonkeyPatch, *, fault, max_frozen: int, problem: str
) -> None:
    def still() -> nullcontext[None]:
        copying.write("table", os.urandom(large))
        fault(monkeypatch)
        return nullcontext()

    monkeypatch.setattr(SystemClock, "monotonic", lambda _: 0.0)  # so the passes before it seem short
    copying.limit(max_frozen=max_frozen, max_followed=0)
    copying.write("table", os.urandom(large))
    with pytest.raises(SwarmError, match=problem):
        async with copying.scratch() as directory:
            await capture.capture(copying.source, directory / "content", still, SystemClock(), copying.limits)
    assert not directory.exists()


async def test_a_cancelled_capture_copies_no_further_file(
    copying: Copying, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "abc":
        copying.write(name, name)
    copied, proceed, sendfile = [], threading.Event(), os.sendfile
    monkeypatch.setattr(os, "sendfile", lambda *call: (copied.append(call), proceed.wait(TIMEOUT), sendfile(*call))[-1])
    task = asyncio.create_task(capture.capture(copying.source, disk / "content", nullcontext, SystemClock()))
    await until(lambda: copied)
    task.cancel()
    await idle()
    proceed.set()
    await asyncio.wait([task])
    assert task.cancelled() and len(copied) == 1


def test_a_file_that_vanishes_while_it_is_listed_is_left_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "stays").touch()
    monkeypatch.setattr(os, "listdir", lambda _: [b"gone", b"stays"])
    with tempfile.TemporaryFile() as listed:
        listing.main("list", str(tmp_path), str(listed.fileno()), "0")
        assert [each.split(b" ")[2] for each in listing.read_records(listed.fileno())] == [b"", b"stays"]
