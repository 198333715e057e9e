"""On real file systems, a comparison finds what the code that copies has got wrong. Two former faults are put back for that."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path

import pytest

from agent.volumes.copies import CopyStore
from agent.volumes.replication import capture, rounds
from agent.volumes.replication.comparison import schedule
from agent.volumes.replication.comparison.pieces import PIECE_BYTES
from tests.support.loop_disks import Disk
from tests.support.volumes.compared_pair import Pair, files_of, rot, write_counter
from tests.support.volumes.copying import TICK
from tests.support.volumes.slow_write import SlowWrite
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]
TABLE = os.urandom(16 * PIECE_BYTES)


@pytest.fixture
async def disks(tmp_path: Path) -> AsyncIterator[list[Disk]]:
    async with AsyncExitStack() as stack:
        yield [Disk(stack, "ext4", tmp_path / name) for name in ("n1", "n2")]


@pytest.fixture
def pair(disks: list[Disk], monkeypatch: pytest.MonkeyPatch) -> Pair:
    """Its file `table` is sent as patches."""
    monkeypatch.setattr(schedule, "REST", 0)
    limits = capture.Limits(clock_tick=TICK, large_bytes=len(TABLE) // 2)
    monkeypatch.setitem(rounds.copy_round.__kwdefaults__, "limits", limits)
    made = Pair(*(each.place for each in disks))
    made.write("table", TABLE)
    return made


async def wrong_copies(pair: Pair, rounds: int) -> int:
    wrong = 0
    for _ in range(rounds):
        await pair.round()
        wrong += files_of(pair.copy) != files_of(pair.source)
    return wrong


@pytest.mark.parametrize("damaged", ["copy", "spare"])
async def test_damage_in_a_busy_file_is_repaired(pair: Pair, damaged: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.volumes.blocks.files.PIECE_BYTES", 4096)  # or the receiver's sample would find it
    write = write_counter(pair.source / "table", 0)

    async def changed_rounds(number: int) -> int:
        return sum([write() or await wrong_copies(pair, 1) for _ in range(number)])

    async with pair.running():
        await pair.finished_since()
        assert not await changed_rounds(4)
        spares = [each for each in pair.n2.store.copies.directory("data").glob("spares/*") if each.stat().st_nlink == 1]
        for path in spares if damaged == "spare" else [pair.copy / "table"]:
            rot(path, 5 * PIECE_BYTES)
        assert await changed_rounds(2)

        pair.writes = write
        await pair.compared()
        pair.writes = lambda: None
        assert not await changed_rounds(4)


async def test_files_of_zeros_from_a_power_cut_are_found(
    pair: Pair, disks: list[Disk], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The fault: after a restart, the receiver trusts the files of an unfinished round."""
    begin, upload = CopyStore.begin_pass, os.urandom(200_000) + bytes(2)

    def trusting(self: CopyStore, start, *arguments, **options):
        self._trusted.add(start.volume)
        return begin(self, start, *arguments, **options)

    def cut() -> None:
        if disks[1].is_on:
            disks[1].cut(after_commit=True)

    monkeypatch.setattr(CopyStore, "begin_pass", trusting)
    async with pair.running():
        await pair.finished_since()
        pair.write("upload.zip", upload)
        await asyncio.sleep(2 * TICK)
        pair.writes = cut  # the file has arrived
        await pair.round()
        await pair.n2.stop()
        await disks[1].boot()
        pair.writes, began = lambda: None, pair.clock.wall()
        await pair.n2.start()
        await pair.n1.restart()  # or it would wait after the failed round
        await until((pair.copy / "upload.zip").exists)

        assert (await pair.finished_since(began)).found == 1
        assert [files_of(each) for each in pair.n2.set_aside()] == [{"upload.zip": bytes(len(upload))}]
        assert files_of(pair.copy) == files_of(pair.source)


async def test_a_slow_write_that_the_rounds_have_missed_is_found(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """The fault: a round trusts a file's ctime, although its write is still running."""
    monkeypatch.setattr(capture, "await_writes", lambda *_: frozenset())
    pair.write("small", bytes(PIECE_BYTES))
    with ExitStack() as stack:
        async with pair.running():
            await pair.finished_since()
            await (slow := SlowWrite(stack)).begin("direct", pair.source / "small")
            await pair.round()
            slow.complete()
            assert await wrong_copies(pair, 2) == 2

            assert (await pair.compared()).found == 1
            assert files_of(pair.copy) == files_of(pair.source)
