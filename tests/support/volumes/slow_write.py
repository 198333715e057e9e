"""A write that is still under way while a volume is copied."""

import asyncio
import os
import platform
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from swarm.host import durable

from tests.support.volumes.copying import TICK
from tests.support.volumes.large_file import PAGE
from tests.support.waiting import TIMEOUT, until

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
