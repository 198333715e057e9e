"""Measures what a round of a volume's copy sends, and for how long it keeps the files still.

    ./dev bench --volumes DIRECTORY [--gigabytes 10] [--files 300000]

The first volume has half of its gigabytes in files of 1 MB, and half in files of 1 GB. The second has many files of 1 kB,
300 in each directory. The third has a file of 1 GB that is one hole.
A size of 0 leaves a volume out.

The agents' code copies them with rsync over TLS on loopback. So both ends share one disk and the cores.
The time to freeze and thaw a container is not included.
"""

import asyncio
import os
import random
import shutil
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from swarm.basics.clock import SystemClock
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.servers import RpcServer
from swarm.v1.copies_pb2 import CopyTransfer
from swarm.v1.copies_pb2_grpc import add_NodeCopiesServicer_to_server

from agent.volumes.replication.capture import LIMITS
from agent.volumes.replication.rounds import copy_round
from agent.volumes.replication.service import NodeCopiesService
from tests.support.managers.certificates import WORKER
from tests.support.volumes.copying import AUTHORITY, Copying

MB, PAGE = 10**6, 8192
RNG = random.Random(0)


def fill(path: Path, megabytes: int) -> Path:
    with path.open("wb") as stream:
        stream.writelines(os.urandom(MB) for _ in range(megabytes))
    return path


def change_pages(files: Sequence[Path], count: int) -> None:
    for path in RNG.choices(files, k=count):
        with path.open("r+b") as stream:
            stream.seek(RNG.randrange(path.stat().st_size // PAGE) * PAGE)
            stream.write(os.urandom(PAGE))


async def measure(copying: Copying, title: str, busy: Sequence[Path] = ()) -> None:
    """One round. Meanwhile a writer changes ten pages a second in the `busy` files."""
    still = asyncio.Lock()

    async def write() -> None:
        while busy:
            async with still:
                change_pages(busy, 1)
            await asyncio.sleep(0.1)

    writer, began = asyncio.create_task(write()), time.monotonic()
    start = CopyTransfer.Start(volume="data", generation=1)
    made = await copy_round(
        start,
        copying.source,
        {"n2": copying.target()},
        lambda: still,
        SystemClock(),
        scratch=copying.scratch,
        baseline=copying.baseline,
    )
    await cancel_and_wait(writer)
    figures = f"{made.sent / MB:7.1f} MB sent {time.monotonic() - began:5.0f} s, frozen {made.froze:.2f} s"
    print(f"{title:<40}{figures}", *made.problems.values(), flush=True)


async def large_files(copying: Copying, gigabytes: int) -> None:
    large = [fill(copying.source / f"large{number}", 1000) for number in range(gigabytes // 2)]
    small = [fill(copying.source / f"small{number}", 1) for number in range((gigabytes - len(large)) * 1000)]
    await measure(copying, "the first copy")
    for path in RNG.sample(small, gigabytes * 10):
        fill(path, 1)
    await measure(copying, "1 %: small files, and writes go on", small)
    change_pages(large, gigabytes * 10 * MB // PAGE)
    await measure(copying, "1 %: pages all over the large files")
    await measure(copying, "writes go on in one large file", large[:1])


async def many_files(copying: Copying, count: int) -> None:
    files = [copying.write(f"{number // 300}/{number}", os.urandom(1000)) for number in range(count)]
    log = copying.write("log", bytes(PAGE))
    await measure(copying, f"{count} files: the first copy")
    for _ in range(3):
        for path in RNG.sample(files, count // 100):
            path.write_bytes(os.urandom(1000))
        await measure(copying, "1 % of them, and writes go on", [log])


async def a_hole(copying: Copying, gigabytes: int) -> None:
    os.truncate(copying.write("image", ""), gigabytes * 1000 * MB)
    await asyncio.sleep(LIMITS.clock_tick)  # a file that has just changed is sent twice
    await measure(copying, f"a hole of {gigabytes} GB")


async def run(directory: Path, scenario: Callable[[Copying, int], Awaitable[None]], size: int) -> None:
    copying, server, material = Copying(directory), RpcServer(), AUTHORITY.node("n2", WORKER)
    add_NodeCopiesServicer_to_server(NodeCopiesService(copying.copies, "n2", lambda: [copying.volume]), server.server)
    copying.port = server.listen_tls("127.0.0.1:0", lambda: material)
    await server.start()
    try:
        await scenario(copying, size)
    finally:
        await server.stop()


def main(place: Path, gigabytes: int, files: int) -> None:
    if not place.is_dir() or gigabytes == 1 or not 0 <= gigabytes <= shutil.disk_usage(place).free / (4000 * MB):
        raise SystemExit(f"--gigabytes must be 0 or at least 2, and {place} a directory with four times as much room")
    for scenario, size in ((large_files, gigabytes), (many_files, files), (a_hole, 1)):
        if size > 0:
            with tempfile.TemporaryDirectory(dir=place) as directory:
                asyncio.run(run(Path(directory), scenario, size))
