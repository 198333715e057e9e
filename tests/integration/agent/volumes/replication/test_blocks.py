"""Large files are copied by their changed blocks, and no way of writing to them is missed."""

import asyncio
import errno
import mmap
import os
import random
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.clock import SystemClock
from swarm.basics.errors import Conflict, DeadlineExceeded, InvalidArgument, ResourceExhausted, Unavailable
from swarm.host.process import run
from swarm.v1.copies_pb2 import FilePatch

from agent.volumes.blocks import changes, files, patches, spares, trace
from agent.volumes.replication import capture, rounds
from tests.support.volumes.copying import TICK, Copying, copying, described
from tests.support.volumes.large_file import PAGE, SIZE, copy, table, write_page
from tests.support.waiting import TIMEOUT, until

__all__ = ["copying", "table"]
pytestmark = [pytest.mark.slow, pytest.mark.root]
WAYS = "write", "write", "mapped", "direct", "append", "cut", "range", "range", "sync", "replace", "attributes"


def change(table: Path, draw: random.Random) -> None:
    """In one of the ways that programs have."""
    size = table.stat().st_size
    offset = draw.randrange(size // PAGE - 4) * PAGE
    with table.open("r+b", buffering=0) as file:
        match draw.choice(WAYS):
            case "write":
                os.pwrite(file.fileno(), draw.randbytes(draw.randrange(1, 3 * PAGE)), draw.randrange(size))
            case "mapped":
                with mmap.mmap(file.fileno(), 0) as mapped:
                    mapped[draw.randrange(size)] ^= 1
            case "direct":
                with files.opened(str(table), os.O_WRONLY | os.O_DIRECT) as direct, mmap.mmap(-1, PAGE) as page:
                    page.write(draw.randbytes(PAGE))
                    os.pwrite(direct, page, offset)
            case "append":
                os.pwrite(file.fileno(), draw.randbytes(draw.choice([1, 100, PAGE])), size)
            case "cut":
                file.truncate(SIZE + draw.randrange(-3 * PAGE, 3 * PAGE))
            case "range":
                way = draw.choice(["--punch-hole", "--zero-range", "--collapse-range", "--insert-range"])
                subprocess.run(["fallocate", way, "-o", str(offset), "-l", str(PAGE), table], check=True)
            case "sync":
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            case "replace" if draw.random() < 0.2:
                table.with_name("new").write_bytes(draw.randbytes(SIZE))
                table.with_name("new").rename(table)
            case "attributes":
                table.chmod(draw.choice([0o600, 0o640]))
                os.removexattr(table, "user.note") if os.listxattr(table) else os.setxattr(table, "user.note", b"x")


@pytest.fixture
async def patched(copying: Copying, table: Path) -> Path:
    """The table after the rounds that write it whole."""
    for number in range(3):
        assert not (await copy(copying, lambda number=number: write_page(table, number))).problems
    return table


def copy_of(copying: Copying, table: Path) -> Path:
    return copying.copied / table.relative_to(copying.source)


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The sizes of the writes of captures and patches."""
    sizes, write = [], files.write_parts
    monkeypatch.setattr(
        files,
        "write_parts",
        lambda file, parts, check: write(file, parts, lambda size: (sizes.append(size), check(size))),
    )
    return sizes


@pytest.mark.parametrize("table", ["ext4", "small blocks", "partition", "xfs"], indirect=True)
async def test_no_change_is_missed(table: Path) -> None:
    draw, mirror, total = random.Random(1), bytearray(), 0
    blocks = changes.track_changed_blocks(table.parent)
    assert blocks is not None, changes.why_writes_are_not_traced(table.parent)
    for _ in range(150):
        with files.opened(str(table), os.O_RDONLY | os.O_DIRECT) as file:
            found = blocks.take_changes(file, table.stat().st_size)
            mirror = mirror[: found.size].ljust(found.size, b"\0")
            for offset, data in (*files.read_ranges(file, found.changed), *((a, bytes(b - a)) for a, b in found.holes)):
                mirror[offset : offset + len(data)] = data
        assert hash(bytes(mirror)) == hash(table.read_bytes())
        total += sum(end - start for start, end in found.changed)
        for _ in range(draw.randrange(3)):
            change(table, draw)
    assert total < 30 * SIZE


@pytest.mark.parametrize("table", ["ext4", "xfs"], indirect=True)
async def test_each_copy_shows_its_freeze_and_earlier_ones_stay_as_they_were(copying: Copying, table: Path) -> None:
    draw, shown, freezes = random.Random(2), {}, []
    for _ in range(8):
        change(table, draw)
        made = await copy(copying, lambda: freezes.append([change(table, draw) for _ in range(4)]))
        assert not made.problems
        assert os.listxattr(copy_of(copying, table)) == os.listxattr(table)
        shown[copying.copies.metadata("data").moment] = described(copying.copied)
        for about, path in copying.copies.earlier_copies("data"):
            assert described(path) == shown[about.moment]
    assert len(freezes) == 8  # no patch was refused


async def test_a_later_round_writes_each_changed_block_twice(
    copying: Copying, patched: Path, written: list[int]
) -> None:
    for number in range(10, 14, 2):
        written.clear()
        write_page(patched, number)
        made = await copy(copying, lambda number=number: write_page(patched, number + 1))
        assert made.sent < 3 * PAGE
        assert 2 * PAGE <= sum(written) <= 4 * PAGE
    written.clear()
    os.utime(patched)
    assert (await copy(copying)).sent < PAGE and not written


async def test_a_file_that_has_come_to_rest_costs_nothing_and_loses_its_spares(
    copying: Copying, table: Path, written: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Like an upload. Its last block is not full."""
    for module in (patches, spares):
        monkeypatch.setattr(module, "BUSY_ROUNDS", 2)
    await copy(copying)
    os.truncate(table, SIZE + 1)
    with table.open("ab") as file:
        file.write(b"the end")
    await asyncio.sleep(2 * TICK)
    await copy(copying)
    assert list(copying.copied.parents[1].glob("spares/*"))
    written.clear()
    for _ in range(3):
        assert (await copy(copying)).sent < 1000
    assert not written and not list(copying.copied.parents[1].glob("spares/*"))


async def test_a_capture_keeps_up_while_it_waits_and_is_frozen_only_for_the_rest(
    copying: Copying, table: Path, written: list[int]
) -> None:
    copying.limit(clock_tick=3600)  # so the file counts as changing

    @asynccontextmanager
    async def still() -> AsyncIterator[None]:
        written.clear()
        write_page(table, 1)
        async with asyncio.timeout(30):
            while not written:  # noqa: ASYNC110
                await asyncio.sleep(TICK)
        os.truncate(table, SIZE - PAGE)
        await run(["fallocate", "--punch-hole", "-o", str(9 * PAGE), "-l", str(PAGE), table])
        write_page(table, 5)
        yield

    async with copying.scratch() as directory:
        await capture.capture(copying.source, directory / "content", still, SystemClock(), copying.limits)
        assert described(directory / "content") == described(copying.source)
    assert 2 * PAGE <= sum(written) <= 3 * PAGE


def restart_the_receiver(copying: Copying, _: Path) -> None:
    copying.copies.__init__(copying.copied.parents[3])


def lose_events(_: Copying, table: Path) -> None:
    """The disk's count of written sectors shows it."""
    for link in Path("/proc/self/fd").iterdir():
        if link.exists() and link.readlink().name == "trace_pipe":
            with table.open("rb") as file, changes._lock:
                write_page(table, 31)
                os.fsync(file.fileno())
                with files.ignoring_errnos(errno.EAGAIN):  # the trace is empty
                    while os.read(int(link.name), 1 << 16):
                        pass


@pytest.mark.parametrize(
    "event", [restart_the_receiver, lose_events, lambda _, table: table.rename(table.with_name("x"))]
)
@pytest.mark.parametrize("in_freeze", [False, True])
async def test_a_copy_is_right_after(copying: Copying, patched: Path, event: Callable, in_freeze: bool) -> None:
    write_page(patched, 20)
    once = [event]

    def happen() -> None:
        while once:
            once.pop()(copying, patched)

    if not in_freeze:
        happen()
    await copy(copying, happen)
    assert not (await copy(copying)).problems


@pytest.mark.parametrize(
    ("table", "away", "back"),
    [
        ("xfs", 'cp --reflink "$1" "$2" && cp --reflink "$3" "$1"', 'cp --reflink "$2" "$1" && rm "$2"'),
        ("xfs", 'fallocate --insert-range -l 8192 "$1"', 'fallocate --collapse-range -l 8192 "$1"'),
        ("ext4", 'fallocate --insert-range -l 8192 "$1"', 'fallocate --collapse-range -l 8192 "$1"'),
    ],
    indirect=["table"],
    ids=["reflink", "shift on xfs", "shift on ext4"],
)
@pytest.mark.parametrize("is_brief", [False, True])
async def test_blocks_that_return_to_their_place_after_rsync_has_read_the_file_are_sent(
    copying: Copying, patched: Path, monkeypatch: pytest.MonkeyPatch, *, away: str, back: str, is_brief: bool
) -> None:
    """`is_brief`: the blocks are away only during the pass."""
    saved, other = (copying.source.with_name(name) for name in ("saved", "other"))
    other.write_bytes(os.urandom(SIZE))
    commands, send = [away, back], rounds.send

    async def run_next() -> None:
        if commands:
            await run(["sh", "-c", commands.pop(0), "sh", patched, saved, other])

    async def send_between(*arguments, **options) -> int:
        if is_brief:
            await run_next()
        sent = await send(*arguments, **options)
        await run_next()
        return sent

    if not is_brief:
        await run_next()
    restart_the_receiver(copying, patched)
    monkeypatch.setattr(rounds, "send", send_between)
    monkeypatch.setattr(patches, "secrets", Mock(randbelow=lambda _: 1))  # no sample, which would cover this small file
    assert not (await copy(copying)).problems and not commands


@pytest.mark.parametrize("table", ["xfs"], indirect=True)
async def test_a_reflink_of_a_file_is_no_change_of_it(copying: Copying, patched: Path) -> None:
    await run(["cp", "--reflink", patched, copying.source.with_name("saved")])
    assert (await copy(copying, lambda: write_page(patched, 20))).sent < SIZE // 4


async def test_the_trace_is_read_before_a_neighbour_fills_it(table: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "READ_INTERVAL", 2 * TIMEOUT)
    monkeypatch.setattr(trace, "BUFFER_KIB", 64)  # about 1,000 events
    seen, read = [], trace.DiskWriteTrace.read
    monkeypatch.setattr(trace.DiskWriteTrace, "read", lambda self: (found := read(self), seen.extend(found))[0])
    blocks, neighbour = changes.track_changed_blocks(table.parent), str(table.with_name("neighbour"))
    with (
        closing(blocks._disk),
        files.opened(str(table), os.O_RDONLY) as file,
        files.opened(neighbour, os.O_WRONLY | os.O_DIRECT | os.O_CREAT) as direct,
        mmap.mmap(-1, PAGE) as page,
    ):
        blocks.take_changes(file, SIZE)
        for _ in range(10):
            seen.clear()
            for _ in range(400):
                os.pwrite(direct, page, 0)
            await until(lambda: len(seen) >= 400)
        write_page(table, 1)
        assert sum(end - start for start, end in blocks.take_changes(file, SIZE).changed) < SIZE // 4


async def test_a_write_that_is_running_counts_again(table: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only LVM, LUKS and software RAID report a write before its data arrives."""
    blocks = changes.track_changed_blocks(table.parent)
    with files.opened(str(table), os.O_RDONLY) as file:
        with monkeypatch.context() as stacked:
            stacked.setattr(blocks._disk, "running", lambda: [(0, 1 << 40)])
            blocks.take_changes(file, SIZE)
        assert [blocks.take_changes(file, SIZE).changed for _ in range(2)] == [[(0, SIZE)], []]


async def test_the_blocks_of_a_failed_round_go_with_the_next(
    copying: Copying, patched: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = described(copying.copied)

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as broken:
        broken.setattr(files, "resize_and_punch_holes", fail)  # after the blocks are written
        assert (await copy(copying, lambda: write_page(patched, 20))).problems
    assert described(copying.copied) == before

    def start_a_container() -> None:
        raise Unavailable("a container started")

    write_page(patched, 21)
    with pytest.raises(Unavailable):
        await copy(copying, start_a_container)
    made = await copy(copying)
    assert not made.problems and made.sent < 4 * PAGE


async def test_a_sample_finds_a_damaged_copy_and_the_round_repairs_it(copying: Copying, patched: Path) -> None:
    for version in copying.copied.parents[1].glob("spares/*"):
        times = version.stat()
        write_page(version, 50)
        os.utime(version, ns=(times.st_atime_ns, times.st_mtime_ns))
    assert not (await copy(copying, lambda: write_page(patched, 20))).problems


@pytest.mark.parametrize("table", ["journaled"], indirect=True)
async def test_without_a_trace_files_are_compared_and_a_hopeless_freeze_is_not_begun(
    copying: Copying, table: Path
) -> None:
    assert not (await copy(copying, lambda: write_page(table, 1))).problems
    copying.limit(max_frozen=0)
    with pytest.raises(DeadlineExceeded, match=r"\(on ext4\) would be frozen .* data=journal; put .* on XFS"):
        await copy(copying, pytest.fail)
    async with copying.scratch() as directory:
        with pytest.raises(DeadlineExceeded, match="would be frozen"):
            await capture.capture(copying.source, directory / "content", pytest.fail, SystemClock(), copying.limits)


async def test_a_full_disk_keeps_the_complete_copy_and_frees_the_spares(copying: Copying, table: Path) -> None:
    place = copying.copied.parents[2]
    await run(["mount", "--mkdir", "-t", "tmpfs", "-o", "size=16m", "small", place])
    try:
        for number in range(3):
            await copy(copying, lambda number=number: write_page(table, number))
        await run(["mount", "-o", "remount,size=3600k", place])
        assert not (await copy(copying, lambda: write_page(table, 20))).problems
        before = described(copying.copied)
        await run(["mount", "-o", "remount,size=2500k", place])
        made = await copy(copying, lambda: write_page(table, 21))
        assert isinstance(made.problems["n2"], ResourceExhausted)
        assert described(copying.copied) == before and not list(place.glob("data/spares/*"))
    finally:
        await run(["umount", "--lazy", place])


@pytest.mark.parametrize("path", [b"../outside", b"/outside", b"link/outside", b"file link", b"missing", b""])
def test_a_patch_stays_inside_the_copy(tmp_path: Path, path: bytes) -> None:
    (tmp_path / "outside").write_text("kept")
    (tree := tmp_path / "content").mkdir()
    (tree / "link").symlink_to(tmp_path)
    (tree / "file link").symlink_to(tmp_path / "outside")
    patch = FilePatch(path=path, parts=[{"data": b"lost"}], size=4, attributes={"mode": 0o100600})
    with pytest.raises((Conflict, InvalidArgument)):
        spares.SpareFiles(tmp_path / "spares").apply_patches(tree, iter([patch]), nullcontext)
    assert (tmp_path / "outside").read_text() == "kept"


@pytest.mark.parametrize(
    ("table", "replacement", "reason"),
    [
        ("ext4", (trace.DiskWriteTrace, "read", lambda _: []), "a test write did not appear"),
        ("xfs", (trace, "_REMAP_EVENTS", ()), "a test reflink did not appear"),
        ("ext4", (trace, "exists", lambda path: path.name != "mq" and os.access(path, os.F_OK)), "not a plain disk"),
        (
            "xfs",
            (Path, "read_bytes", lambda _: b"2 1 8:0 / /a rw - xfs /dev/a rw,rtdev=/dev/b"),
            "has a realtime device",
        ),
    ],
    indirect=["table"],
)
async def test_a_doubtful_disk_is_not_traced(
    table: Path, monkeypatch: pytest.MonkeyPatch, replacement: tuple, reason: str
) -> None:
    def traces() -> set[Path]:
        return {path for link in Path("/proc/self/fd").iterdir() if (path := link.resolve()).name == "trace_pipe"}

    monkeypatch.setattr(changes, "_refused", {})  # the next XFS on this loop device has the same id
    before = traces()
    with monkeypatch.context() as patched:
        patched.setattr(*replacement)
        assert changes.track_changed_blocks(table.parent) is None
    assert reason in changes.why_writes_are_not_traced(table.parent) and traces() <= before


@pytest.mark.parametrize(
    ("limit", "reason"),
    [
        (("BUFFER_KIB", 4), "writes faster than its trace is read"),
        (("MAX_READS", 1), "writes faster than its trace is read"),
        (("BUFFER_KIB", 4), "was attached again"),
    ],
)
async def test_a_trace_that_may_lack_writes_fails(
    table: Path, monkeypatch: pytest.MonkeyPatch, limit: tuple[str, int], reason: str
) -> None:
    monkeypatch.setattr(trace, *limit)
    traced = trace.DiskWriteTrace(table.stat().st_dev)
    try:
        if "attached" in reason:
            monkeypatch.setattr(traced, "_read_sector_counter", lambda: 0)
        with files.opened(str(table), os.O_WRONLY | os.O_DIRECT) as direct, mmap.mmap(-1, PAGE) as page:
            for _ in range(0 if "attached" in reason else 300 * os.cpu_count()):
                os.pwrite(direct, page, 0)
        with pytest.raises(OSError, match=reason):
            traced.read()
    finally:
        traced.close()
