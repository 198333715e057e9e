"""A write that began long before the freeze, and completes just before it, is in copies and captures."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest
from swarm.basics.clock import SystemClock

from agent.volumes.blocks import files
from agent.volumes.replication import capture
from tests.support.volumes import large_file
from tests.support.volumes.copying import TICK, Copying, copying, described
from tests.support.volumes.large_file import SIZE, table, write_page
from tests.support.volumes.slow_write import SlowWrite

__all__ = ["copying", "table"]
pytestmark = [pytest.mark.slow, pytest.mark.root]


@pytest.fixture
def slow(table: Path) -> Iterator[SlowWrite]:
    with ExitStack() as stack:
        yield SlowWrite(stack)


async def check_capture(copying: Copying, while_frozen: Callable[[], object]) -> None:
    @asynccontextmanager
    async def still() -> AsyncIterator[None]:
        while_frozen()
        yield

    async with copying.scratch() as directory:
        await capture.capture(copying.source, directory / "content", still, SystemClock(), copying.limits)
        assert described(directory / "content") == described(copying.source)


async def check_copy(copying: Copying, while_frozen: Callable[[], object]) -> None:
    assert not (await large_file.copy(copying, while_frozen)).problems


@pytest.mark.parametrize("way", ["direct", "asynchronous"])
@pytest.mark.parametrize("kind", ["traced", "untraced", "small"])
@pytest.mark.parametrize(
    ("table", "check"), [("ext4", check_capture), ("ext4", check_copy), ("xfs", check_copy)], indirect=["table"]
)
async def test_a_direct_write_that_completes_at_the_freeze_is_not_missed(
    copying: Copying, table: Path, slow: SlowWrite, *, check: Callable, kind: str, way: str
) -> None:
    copying.limit(**{"traced": {}, "untraced": {"max_followed": 0}, "small": {"large_bytes": 2 * SIZE}}[kind])
    await check(copying, lambda: write_page(table, 20))
    await slow.begin(way, table)
    releasing = asyncio.get_running_loop().call_later(3, slow.release)  # a reflink waits for the write
    try:
        await check(copying, slow.complete)
    finally:
        releasing.cancel()


@pytest.mark.parametrize("way", ["buffered", "direct"])
@pytest.mark.parametrize("table", ["ext4", "xfs"], indirect=True)
async def test_a_synchronous_write_is_waited_for_however_long_it_takes(
    copying: Copying, table: Path, slow: SlowWrite, way: str
) -> None:
    copying.limit(longest_write=0)
    await slow.begin(way, table)
    settling = asyncio.create_task(capture.sync_running_writes(copying.source, SystemClock(), copying.limits))
    assert not (await asyncio.wait([settling], timeout=1))[0]
    slow.complete()
    assert (await settling).includes(table.stat())


@pytest.mark.parametrize(
    ("flags", "longest_write", "is_settled"),
    [
        (os.O_RDWR | os.O_DIRECT, 3600, False),
        (os.O_RDWR | os.O_DIRECT, 0, True),
        (os.O_RDONLY | os.O_DIRECT, 3600, True),
        (os.O_RDWR, 3600, True),
    ],
)
async def test_an_open_file_is_unsettled_only_after_a_recent_direct_write(
    copying: Copying, table: Path, flags: int, longest_write: float, is_settled: bool
) -> None:
    copying.limit(longest_write=longest_write)
    other, before = copying.write("other", "rests"), table.stat()
    await asyncio.sleep(2 * TICK)
    with files.opened(str(table), flags):
        settled = await capture.sync_running_writes(copying.source, SystemClock(), copying.limits)
    assert (settled.includes(table.stat()), settled.includes(other.stat())) == (is_settled, True)
    assert table.stat().st_ctime_ns == before.st_ctime_ns


async def test_a_small_file_that_is_open_for_direct_writes_is_not_copied_in_the_freeze(
    copying: Copying, table: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forbid_copying() -> None:
        monkeypatch.setattr(os, "sendfile", None)
        monkeypatch.setattr(os, "pwrite", None)

    copying.limit(large_bytes=2 * SIZE)
    await asyncio.sleep(2 * TICK)
    with files.opened(str(table), os.O_RDWR | os.O_DIRECT):
        await check_capture(copying, forbid_copying)
