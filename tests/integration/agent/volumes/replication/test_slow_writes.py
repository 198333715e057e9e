"""A write that began long before the freeze, and completes just before it, is in copies and captures."""

import asyncio
import os
import platform
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest
from swarm.basics.clock import SystemClock
from swarm.host import durable

from agent.volumes.blocks import files
from agent.volumes.replication import capture
from tests.integration.agent.volumes.replication import test_blocks
from tests.integration.agent.volumes.replication.test_blocks import PAGE, SIZE, table, write_page
from tests.integration.agent.volumes.replication.test_capture import TICK, described
from tests.integration.agent.volumes.replication.test_copies import Copying, copying
from tests.support.waiting import TIMEOUT, until

__all__ = ["copying", "table"]
pytestmark = [pytest.mark.slow, pytest.mark.root]
WRITER = """
import ctypes, mmap, os, struct, sys
way, target, source, io_setup, io_submit = sys.argv[1:]
sys.stdin.readline()
file = os.open(target, os.O_WRONLY | (0 if way == "buffered" else os.O_DIRECT))
data = mmap.mmap(os.open(source, os.O_RDWR), 0, mmap.MAP_PRIVATE)
if way == "asynchronous":
    call, context = ctypes.CDLL(None).syscall, ctypes.c_ulong()
    address = ctypes.addressof(ctypes.c_char.from_buffer(data))
    request = ctypes.create_string_buffer(struct.pack("=16xHxxIQQq16x", 1, file, address, len(data), 0))
    assert call(int(io_setup), 1, ctypes.byref(context)) == 0
    assert call(int(io_submit), context, 1, ctypes.byref(ctypes.pointer(request))) == 1
    sys.stdin.read()  # the exit waits for the write
else:
    os.pwrite(file, data, 0)
"""
AIO_CALLS = {"x86_64": ("206", "209"), "aarch64": ("0", "2")}


class SlowWrite:
    """A process whose one write to a file hangs, because its cgroup may hardly use the disk."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack, old = stack, Path("/sys/fs/cgroup/blkio")
        self._is_v1 = old.is_dir()
        self._group = (old if self._is_v1 else old.parent) / f"swarm-test-slow-write-{os.getpid()}"
        if not self._is_v1:
            (old.parent / "cgroup.subtree_control").write_text("+io")
        self._group.mkdir()
        stack.callback(self._group.rmdir)

    async def begin(self, way: str, target: Path) -> None:
        """A buffered write hangs because it must first read its data from the disk."""
        self._device, source = target.stat().st_dev, target.parents[2] / "data"
        with source.open("wb", buffering=0) as file:
            file.write(os.urandom(8 * PAGE))
            await durable.sync_file_system(target)  # or the write would first flush the file, and block other syncs
            if way == "buffered":
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        words = sys.executable, "-c", WRITER, way, target, source, *AIO_CALLS[platform.machine()]
        process = subprocess.Popen(words, stdin=subprocess.PIPE, bufsize=0)  # noqa: ASYNC220 – `complete` must block
        self._process = self._stack.enter_context(process)
        (self._group / "cgroup.procs").write_text(str(self._process.pid))
        self._limit(1024)  # about a minute for the write
        self._stack.callback(self.release)
        before = target.stat().st_ctime_ns
        self._process.stdin.write(b"\n")
        await until(lambda: target.stat().st_ctime_ns != before)
        await asyncio.sleep(2 * TICK)

    def release(self) -> None:
        self._limit(1 << 40)

    def complete(self) -> None:
        self.release()
        self._process.stdin.close()
        assert self._process.wait(TIMEOUT) == 0

    def _limit(self, rate: int) -> None:
        device = f"{os.major(self._device)}:{os.minor(self._device)}"
        if self._is_v1:
            for direction in ("read", "write"):
                (self._group / f"blkio.throttle.{direction}_bps_device").write_text(f"{device} {rate}")
        else:
            (self._group / "io.max").write_text(f"{device} rbps={rate} wbps={rate}")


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
    assert not (await test_blocks.copy(copying, while_frozen)).problems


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
    settling = asyncio.create_task(capture.settle(copying.source, SystemClock(), copying.limits))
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
        settled = await capture.settle(copying.source, SystemClock(), copying.limits)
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
