"""A pass continues where an interrupted one has stopped, and nothing else waits for a pass whose peer is dead."""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.copies_pb2 import CopyTransfer

from agent.volumes import unfinished
from agent.volumes.file_lists import write_list
from agent.volumes.listing import SettledFiles
from agent.volumes.replication.transfer import PassState, send
from tests.support.volumes.copying import LONG_AGO, Copying, copying
from tests.support.waiting import until

__all__ = ["copying"]

MIB = 1 << 20


def incoming(copying: Copying) -> Path:
    return copying.copies.directory("data") / "incoming/content"


@asynccontextmanager
async def stalled(copying: Copying, after: int, **target) -> AsyncIterator[asyncio.Task[int]]:
    """A pass that stands still after so many bytes. It is cancelled at the end."""
    sent = 0

    async def pace(size: int) -> None:
        nonlocal sent
        if (sent := sent + size) > after:
            await asyncio.Event().wait()

    with tempfile.TemporaryFile() as listing:
        await write_list(copying.source, SettledFiles(float("inf")), listing)
        steps, start = PassState(listing), CopyTransfer.Start(volume="data", generation=1)
        steps.go.set()
        to = replace(copying.target(), pace=pace, **target)
        sending = asyncio.create_task(send(to, start, copying.source, steps, changing=True))
        try:
            await until(lambda: sent > after)
            yield sending
        finally:
            await cancel_and_wait(sending)


async def interrupt(copying: Copying, after: int, kept: int, directory: str = "") -> Path:
    """Returns the file that rsync was writing below `directory`. It has more than `kept` bytes."""
    below = incoming(copying) / directory
    async with stalled(copying, after):
        await until(lambda: any(each.stat().st_size > kept for each in below.rglob(".table.*")))
    async with copying.copies.locked("data"):
        (part,) = incoming(copying).rglob(".table.*")
    return part


def restart_receiver(copying: Copying) -> None:
    copying.copies.__init__(copying.source.parent)


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_first_copy_continues_inside_a_file(copying: Copying, restarts: bool) -> None:
    files = [copying.write(name, os.urandom(4 * MIB)) for name in ("a/table", "b/table")]
    await interrupt(copying, after=7 * MIB, kept=2 * MIB, directory="b")
    await until((incoming(copying) / "a/table").exists)
    if restarts:
        restart_receiver(copying)
    assert await copying.send() < 2.2 * MIB
    assert [path.read_bytes() for path in sorted(copying.copied.glob("*/*"))] == [path.read_bytes() for path in files]


@pytest.mark.slow
async def test_a_changed_file_keeps_the_rest_of_its_old_version(copying: Copying) -> None:
    old = os.urandom(12 * MIB)
    copying.write("table", old)
    await copying.send()
    table = copying.write("table", os.urandom(4 * MIB) + old[4 * MIB :], at=LONG_AGO + 1)
    await interrupt(copying, after=3 * MIB, kept=2 * MIB)
    assert await copying.send(complete=False) < 2.2 * MIB
    assert (copying.copied / "table").read_bytes() == old
    await copying.send()
    assert (copying.copied / "table").read_bytes() == table.read_bytes()


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_part_is_verified_even_if_it_looks_complete(copying: Copying, restarts: bool) -> None:
    table = copying.write("table", os.urandom(4 * MIB))
    part = await interrupt(copying, after=3 * MIB, kept=2 * MIB)
    part.write_bytes(bytes(4 * MIB))
    os.utime(part, (LONG_AGO, LONG_AGO))
    if restarts:
        restart_receiver(copying)
    await copying.send()
    assert [path.read_bytes() for path in copying.copied.iterdir()] == [table.read_bytes()]


async def test_a_part_that_rsync_has_not_replaced_is_no_part_of_the_copy(copying: Copying) -> None:
    """rsync leaves a file alone if the sender's vanishes during the pass."""
    copying.write("table", os.urandom(4 * MIB))
    await interrupt(copying, after=3 * MIB, kept=2 * MIB)
    start = CopyTransfer.Start(volume="data", generation=1, contents_at={"seconds": 1})
    assert ((await copying.copies.begin_pass(start)) / "table").stat().st_mtime == unfinished.UNVERIFIED
    await copying.copies.finish_pass(start)
    assert not list(copying.copied.iterdir())


async def test_hard_links_that_a_power_cut_has_emptied_are_sent_again(copying: Copying) -> None:
    os.link(copying.write("one", "text"), copying.source / "other")
    await copying.send(complete=False)
    (incoming(copying) / "one").write_bytes(bytes(4))
    os.utime(incoming(copying) / "one", (LONG_AGO, LONG_AGO))
    restart_receiver(copying)
    await copying.send()
    assert [path.read_text() for path in copying.copied.iterdir()] == ["text", "text"]


async def test_a_failover_does_not_wait_for_the_pass_of_the_dead_primary(copying: Copying) -> None:
    copying.write("table", os.urandom(4 * MIB))
    async with stalled(copying, MIB) as sending, copying.copies.locked("data", interrupt_after=0):
        with pytest.raises(Unavailable, match="interrupted"):
            await sending


async def test_a_new_pass_does_not_wait_for_one_whose_connection_is_broken(copying: Copying) -> None:
    table = copying.write("table", os.urandom(4 * MIB))
    async with stalled(copying, MIB):
        await copying.send()
    assert (copying.copied / "table").read_bytes() == table.read_bytes()


@pytest.mark.slow
async def test_a_quiet_pass_ends_if_there_is_a_reason_not_to_wait(copying: Copying) -> None:
    copying.write("table", os.urandom(4 * MIB))
    reason = ""
    async with stalled(copying, MIB, why_not_wait=lambda: asyncio.sleep(0, reason)) as sending:
        reason = "does not answer"
        with pytest.raises(Unavailable, match="node n2 does not answer"):
            await sending
