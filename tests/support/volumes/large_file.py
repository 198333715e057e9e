"""A large file of a volume. Only its changed blocks are sent to a copy."""

import os
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from swarm.basics.clock import SystemClock
from swarm.host.process import run
from swarm.v1.copies_pb2 import CopyTransfer

from agent.volumes.replication import rounds
from tests.support.loop_disks import loop_device
from tests.support.volumes.copying import TICK, Copying, described, times

PAGE, SIZE = 8192, 1 << 20
DISKS = {  # how to make the file system, and its mount options
    "ext4": ("mkfs.ext4 -q -b 4096", "defaults"),
    "small blocks": ("mkfs.ext4 -q -b 1024", "defaults"),
    "partition": ("mkfs.ext4 -q -b 4096", "discard"),
    "xfs": ("mkfs.xfs -q", "defaults"),
    "journaled": ("mkfs.ext4 -q -b 4096", "data=journal"),
}


@pytest.fixture
async def table(request: pytest.FixtureRequest, tmp_path: Path, copying: Copying) -> AsyncIterator[Path]:
    """A large file of the volume, on a disk of its own. Its name is a pattern to rsync."""
    kind, place = getattr(request, "param", "ext4"), tmp_path / "disk"
    async with AsyncExitStack() as stack:
        device = loop_device(stack)
        if kind == "partition":
            await run(["sh", "-c", f"echo 2048,600000 | sfdisk -q {device}"])
            await run(["partx", "--update", device])  # some kernels cannot read partition tables
            device += "p1"
        await run([*DISKS[kind][0].split(), device])
        await run(["mount", "--mkdir", "-o", DISKS[kind][1], device, place])
        stack.push_async_callback(run, ["umount", "--lazy", place])
        copying.limit(clock_tick=TICK, large_bytes=SIZE // 8, keep_up=0.05)
        copying.source = place / "source"
        copying.source.mkdir()
        yield copying.write("base/t[a]\\ble*", os.urandom(SIZE))
        copying.baseline.files.clear()


def write_page(table: Path, number: int) -> None:
    with table.open("r+b") as file:
        os.pwrite(file.fileno(), os.urandom(PAGE), number * PAGE)


async def copy(copying: Copying, while_frozen: Callable[[], object] = lambda: None) -> rounds.RoundResult:
    """One round. Checks the copy unless the round has problems."""
    frozen = []

    @asynccontextmanager
    async def still() -> AsyncIterator[None]:
        while_frozen()
        frozen[:] = described(copying.source), times(copying.source)
        yield

    start, targets = CopyTransfer.Start(volume="data", generation=1), {"n2": copying.target()}
    options = {"scratch": copying.scratch, "baseline": copying.baseline, "limits": copying.limits}
    made = await rounds.copy_round(start, copying.source, targets, still, SystemClock(), **options)
    assert made.problems or [described(copying.copied), times(copying.copied)] == frozen
    return made
