"""Rotation of logs with a stand-in for conmon, and readers of rotated logs."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

import pytest

from agent.logs import files
from agent.logs.rotation import Rotation
from agent.logs.shipping import ship
from agent.runtime import logs

START = 1_767_225_600


class Monitor:
    """Writes numbered lines, one a second. Each has two records, and a new file may start between them."""

    def __init__(self, directory: Path, limit: int, count: int) -> None:
        self.log = directory / "log"
        self.rotation = Rotation(self.log, limit, count)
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


def numbers(lines: Sequence[logs.LogLine]) -> list[int]:
    return [int(line.line.split()[-1]) for line in lines]


async def read(log: Path, *, tail: int | None = None, since_ns: int | None = None) -> list[logs.LogLine]:
    return [line async for batch in logs.read(log, tail=tail, since_ns=since_ns) for line in batch]


@pytest.mark.parametrize("seed", range(10))
async def test_the_newest_lines_stay_within_the_limit_and_a_follower_gets_all(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    monitor = Monitor(tmp_path, 30_000, 3)
    followed: list[logs.LogLine] = []
    with logs.LogFile(monitor.log) as follower:
        for _ in range(25):
            monitor.write(rng.choice([0, 3, 101, 130, 1001]))
            await monitor.rotate()
            kept = await read(monitor.log)
            assert numbers(kept) == list(range(monitor.lines - len(kept), monitor.lines))
            assert all(line.line.startswith(b"x" * 100) for line in kept)
            size, _ = files.size_and_time(monitor.log)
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


def bytes_read() -> int:
    return int(Path("/proc/thread-self/io").read_text().split()[1])


async def test_since_reads_little_more_than_it_returns(tmp_path: Path) -> None:
    monitor = Monitor(tmp_path, 1 << 30, 8)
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
        self.lines: list[logs.LogLine] = []

    async def send(self, lines: Sequence[logs.LogLine]) -> None:
        self.lines += lines

    def close(self) -> None:
        pass


async def test_shipping_continues_in_a_file_that_was_rotated_meanwhile(tmp_path: Path) -> None:
    monitor, server, ended = Monitor(tmp_path, 1 << 20, 4), Server(), asyncio.Event()
    ended.set()
    for _ in range(3):
        monitor.write(20)
        await ship(monitor.log, lambda: server, ended, random.Random(1))
        for _ in range(2):
            monitor.write(20)
            await monitor.rotate()
    monitor.write(1)
    await ship(monitor.log, lambda: server, ended, random.Random(1))
    assert numbers(server.lines[:-1]) == list(range(90))
    assert not server.lines[-1].whole, "the last line has no line feed"


async def test_a_later_file_with_the_inode_of_a_shipped_one_is_not_skipped(tmp_path: Path) -> None:
    monitor, server, ended = Monitor(tmp_path, 1 << 20, 4), Server(), asyncio.Event()
    ended.set()
    for _ in range(2):
        monitor.log.write_text("")
        monitor.write(20)
        await ship(monitor.log, lambda: server, ended, random.Random(1))
    assert numbers(server.lines) == list(range(20))
