"""Rotation of logs with a stand-in for conmon, and readers of rotated logs."""

import asyncio
import errno
import gzip
import os
import random
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.concurrency.cancellation import cancel_and_wait

from agent.host import inotify
from agent.logs import files, reading
from agent.logs.rotation import Rotation
from agent.logs.shipping import ship
from tests.support.waiting import idle, until

START = 1_767_225_600


class Monitor:
    """Writes numbered lines, one a second. Each has two records, and a new file may start between them."""

    def __init__(self, directory: Path, limit: int, count: int, *, compress: bool = False) -> None:
        self.log = directory / "log"
        self.rotation = Rotation(self.log, limit, count, compress)
        self.lines = 0
        self._begun = False
        self.log.touch()
        self.rotation.link()

    def write(self, records: int) -> None:
        with self.log.open("a") as stream:
            for _ in range(records):
                at = datetime.fromtimestamp(START + self.lines, UTC).isoformat()
                stream.write(f"{at} stdout F {self.lines}\n" if self._begun else f"{at} stdout P {'x' * 100} \n")
                self.lines += self._begun
                self._begun = not self._begun

    def new_file(self) -> None:
        successor = self.log.with_name("log.tmp")
        successor.write_text("")
        successor.rename(self.log)

    async def rotate(self) -> None:
        self.new_file()
        self.rotation.link()
        await self.rotation.finish()


def numbers(lines: Sequence[reading.LogLine]) -> list[int]:
    return [int(line.line.split()[-1]) for line in lines]


async def read(log: Path, *, tail: int | None = None, since_ns: int | None = None) -> list[reading.LogLine]:
    return [line async for batch in reading.read(log, tail=tail, since_ns=since_ns) for line in batch]


plain_and_compressed = pytest.mark.parametrize("compress", [False, True])


@pytest.mark.slow
@plain_and_compressed
@pytest.mark.parametrize("seed", range(5))
async def test_the_newest_lines_stay_within_the_limit_and_a_follower_gets_all(
    tmp_path: Path, seed: int, compress: bool
) -> None:
    rng = random.Random(seed)
    monitor = Monitor(tmp_path, 30_000, 3, compress=compress)
    followed: list[reading.LogLine] = []
    with reading.LogFile(monitor.log) as follower:
        for _ in range(25):
            monitor.write(rng.choice([0, 3, 101, 130, 1001]))
            await monitor.rotate()
            kept = await read(monitor.log)
            assert numbers(kept) == list(range(monitor.lines - len(kept), monitor.lines))
            assert all(line.line.startswith(b"x" * 100) for line in kept)
            size = sum(file.size for file in files.numbered_files(monitor.log))
            assert size <= 20_000 and (size > 19_500 or len(kept) == monitor.lines)
            count = rng.randrange(1, 200)
            assert await read(monitor.log, tail=count) == kept[-count:]
            if rng.random() < 0.3:
                followed += follower.next_lines() or []
        while (lines := follower.next_lines()) is not None:
            followed += lines
    assert numbers(followed) == list(range(monitor.lines))


async def test_without_the_agent_two_new_files_lose_nothing(tmp_path: Path) -> None:
    monitor = Monitor(tmp_path, 1 << 20, 4)
    for _ in range(2):
        monitor.write(21)
        monitor.new_file()
    monitor.write(20)
    assert numbers(await read(monitor.log)) == list(range(31))
    await monitor.rotation.finish()
    monitor.rotation.link()
    await monitor.rotate()
    assert numbers(await read(monitor.log)) == list(range(31))
    files.remove(monitor.log)
    assert files.size_and_time(monitor.log) == (0, 0)


async def test_a_host_without_inotify_still_rotates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inotify, "Inotify", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
    monkeypatch.setattr(inotify, "POLL_PERIOD", 0.01)
    monkeypatch.setattr("agent.logs.rotation.LONGEST_PAUSE", 0.01)
    monitor, control = Monitor(tmp_path, 1000, 2), tmp_path / "control"
    control.touch()
    rotating = asyncio.create_task(monitor.rotation.run(control, inotify.SharedWatch()))
    await idle()
    monitor.write(20)
    await until(control.read_bytes)
    await cancel_and_wait(rotating)
    assert rotating.cancelled()


def bytes_read() -> int:
    return int(Path("/proc/thread-self/io").read_text().split()[1])


@pytest.mark.slow
@plain_and_compressed
async def test_since_reads_little_more_than_it_returns(tmp_path: Path, compress: bool) -> None:
    monitor = Monitor(tmp_path, 1 << 30, 8, compress=compress)
    for _ in range(4):
        monitor.write(15_001)
        await monitor.rotate()
    for first in (0, 14_999, 22_502, monitor.lines - 1, monitor.lines):
        before = bytes_read()
        lines = await read(monitor.log, since_ns=(START + first) * 10**9)
        assert bytes_read() - before < 200 * len(lines) + (1 << 20)
        assert numbers(lines) == list(range(first, monitor.lines))
        assert all(line.line.startswith(b"x") for line in lines)


class Server:
    def __init__(self) -> None:
        self.lines: list[reading.LogLine] = []

    async def send(self, lines: Sequence[reading.LogLine]) -> None:
        self.lines += lines

    def close(self) -> None:
        pass


async def test_shipping_continues_in_a_file_that_was_rotated_meanwhile(tmp_path: Path) -> None:
    monitor, server, exited = Monitor(tmp_path, 1 << 20, 4), Server(), asyncio.Event()
    exited.set()
    for _ in range(3):
        monitor.write(20)
        await ship(monitor.log, lambda: server, exited, random.Random(1))
        for _ in range(2):
            monitor.write(20)
            await monitor.rotate()
    monitor.write(1)
    await ship(monitor.log, lambda: server, exited, random.Random(1))
    assert numbers(server.lines[:-1]) == list(range(90))
    assert not server.lines[-1].whole, "the last line has no line feed"


async def test_a_later_file_with_the_inode_of_a_shipped_one_is_not_skipped(tmp_path: Path) -> None:
    monitor, server, exited = Monitor(tmp_path, 1 << 20, 4), Server(), asyncio.Event()
    exited.set()
    for _ in range(2):
        monitor.log.write_text("")
        monitor.write(20)
        await ship(monitor.log, lambda: server, exited, random.Random(1))
    assert numbers(server.lines) == list(range(20))


async def test_shipping_repeats_only_the_last_line_if_its_file_was_shortened(tmp_path: Path) -> None:
    monitor, server, exited = Monitor(tmp_path, 30_000, 3), Server(), asyncio.Event()
    exited.set()
    monitor.write(1000)
    await ship(monitor.log, lambda: server, exited, random.Random(1))
    monitor.write(20)
    await monitor.rotate()
    await ship(monitor.log, lambda: server, exited, random.Random(1))
    assert numbers(server.lines) == [*range(500), *range(499, 510)]


async def test_a_log_of_an_older_monitor_is_followed_and_shipped(tmp_path: Path) -> None:
    """It has no numbered files, and the time of `shipped` is that of the last write."""
    monitor, server, exited = Monitor(tmp_path, 1 << 20, 4), Server(), asyncio.Event()
    exited.set()
    files.remove(monitor.log)
    followed: list[reading.LogLine] = []
    with reading.LogFile(monitor.log) as follower:
        for _ in range(3):
            monitor.new_file()
            monitor.write(20)
            followed += follower.next_lines() or []
    (tmp_path / "shipped").write_text("[1, 500]")
    await ship(monitor.log, lambda: server, exited, random.Random(1))
    assert (numbers(followed), numbers(server.lines)) == (list(range(30)), list(range(20, 30)))


@pytest.mark.slow
async def test_rotated_files_are_gzip_files_and_count_with_their_size_on_disk(tmp_path: Path) -> None:
    monitor = Monitor(tmp_path, 1 << 30, 4, compress=True)
    monitor.write(10_000)
    written = monitor.log.read_bytes()
    await monitor.rotate()
    packed = (tmp_path / "log.1.gz").read_bytes()
    assert gzip.decompress(packed) == written and not (tmp_path / "log.1").exists()
    assert files.size_and_time(monitor.log)[0] == len(packed) < len(written) / 5
    for count in (0, 1, 1400, 4999, 6000):
        assert numbers(await read(monitor.log, tail=count)) == list(range(max(0, 5000 - count), 5000))


async def test_a_crash_during_compression_loses_and_doubles_nothing(tmp_path: Path) -> None:
    monitor = Monitor(tmp_path, 1 << 20, 4, compress=True)
    monitor.write(200)
    written = monitor.log.read_bytes()
    await monitor.rotate()
    for resumed in (True, False):
        (tmp_path / "log.1").write_bytes(written)
        files.draft(monitor.log).write_text("half")
        assert numbers(await read(monitor.log)) == list(range(100))
        if resumed:
            await monitor.rotation.finish()
            assert numbers(await read(monitor.log)) == list(range(100))
            assert not (tmp_path / "log.1").exists() and not files.draft(monitor.log).exists()
    files.remove(monitor.log)
    assert os.listdir(tmp_path) == []  # noqa: PTH208


async def test_a_damaged_file_does_not_hide_the_later_ones(tmp_path: Path) -> None:
    monitor = Monitor(tmp_path, 1 << 20, 4, compress=True)
    for _ in range(2):
        monitor.write(200)
        await monitor.rotate()
    for size in (100, 5):
        os.truncate(tmp_path / "log.1.gz", size)
        assert numbers(await read(monitor.log)) == list(range(100, 200))
        assert numbers(await read(monitor.log, tail=150)) == list(range(100, 200))


@pytest.mark.slow
@plain_and_compressed
async def test_files_that_start_while_another_is_rewritten_are_kept(tmp_path: Path, compress: bool) -> None:
    monitor = Monitor(tmp_path, 4 << 20, 4, compress=compress)
    monitor.write(40_000)
    monitor.new_file()
    monitor.rotation.link()
    rotating = asyncio.create_task(monitor.rotation.finish())
    for _ in range(4):
        monitor.write(20)
        monitor.new_file()
        while not (tmp_path / "log.tmp").exists():  # `until` would sleep through the whole rewrite
            assert not rotating.done()
            await asyncio.sleep(0)
    await rotating
    assert numbers(await read(monitor.log, tail=50)) == list(range(monitor.lines - 50, monitor.lines))


async def test_a_file_that_starts_while_links_are_made_gets_one_number(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monitor, link = Monitor(tmp_path, 1 << 20, 4, compress=True), os.link
    monitor.new_file()

    def link_and_start_a_file(source: Path, target: Path) -> None:
        link(source, target)
        monkeypatch.undo()
        monitor.new_file()

    monkeypatch.setattr(os, "link", link_and_start_a_file)
    monitor.rotation.link()
    monitor.write(20)
    await monitor.rotate()
    assert numbers(await read(monitor.log)) == list(range(10))


@plain_and_compressed
async def test_the_time_of_the_last_output_survives_rotation(tmp_path: Path, compress: bool) -> None:
    monitor = Monitor(tmp_path, 30_000, 3, compress=compress)
    monitor.write(1000)
    os.utime(tmp_path / "log.tmp", (START, START))
    os.utime(monitor.log, (START + 500, START + 500))
    await monitor.rotation.finish()
    assert files.size_and_time(monitor.log)[1] == START + 500


async def test_shipping_skips_nothing_if_the_shortened_file_has_its_old_inode(tmp_path: Path) -> None:
    monitor, server, exited = Monitor(tmp_path, 1 << 20, 4), Server(), asyncio.Event()
    exited.set()
    monitor.write(100)
    await ship(monitor.log, lambda: server, exited, random.Random(1))
    monitor.write(100)
    await monitor.rotate()
    closed = tmp_path / "log.1"
    closed.write_text("".join(closed.read_text().splitlines(keepends=True)[40:]))
    await ship(monitor.log, lambda: server, exited, random.Random(1))
    assert numbers(server.lines) == [*range(50), *range(49, 100)]


@pytest.mark.parametrize("follow", [False, True])
async def test_a_tail_ends_and_lets_others_run_while_the_log_grows(tmp_path: Path, follow: bool) -> None:
    monitor, exited = Monitor(tmp_path, 1 << 30, 4), asyncio.Event()
    monitor.write(2000)

    async def flood() -> None:
        for _ in range(20):
            monitor.write(1000)
            await asyncio.sleep(0)
        exited.set()

    flooding = asyncio.create_task(flood())
    batches = [batch async for batch in reading.read(monitor.log, tail=900, follow=follow, exited=exited)]
    assert monitor.lines > 1000 and exited.is_set() == follow
    await flooding
    found = numbers([line for batch in batches for line in batch])
    assert found[0] < 5000 and found == list(range(found[0], monitor.lines if follow else found[0] + 900))
