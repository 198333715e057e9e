"""Measures what backups and copies cost a real PostgreSQL on a small cloud server.

    ./dev bench --protection DIRECTORY [--megabytes 5000] [--runs 5]

Each of two hosts is a process with an ext4 in a loop file below DIRECTORY. A disk reads and writes at most 125 MiB/s. A host
has 2 GiB of memory for a database of 5,000 MB, and less for a smaller one. pgbench makes 20 transactions a second.

The agents' code copies the volume every 15 s, over TLS on loopback. Signals stop the database in place of a container runtime.
Backups and clones make the same capture, so it is measured once.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import shutil
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path

from swarm.clock import SystemClock
from swarm.rpc.servers import RpcServer
from swarm.v1.copies_pb2 import CopyTransfer
from swarm.v1.copies_pb2_grpc import add_NodeCopiesServicer_to_server

from agent.volumes.replication.capture import capture
from agent.volumes.replication.rounds import copy_round
from agent.volumes.replication.service import NodeCopiesService
from tests.integration.agent.volumes.replication.test_copies import AUTHORITY, Copying
from tests.unit.orchestrator.identity.certificates import WORKER

MB, RATE = 10**6, 125 << 20
EVERY, ROUNDS = 15, 4  # seconds, and rounds in each run
CGROUPS = Path("/sys/fs/cgroup")
IS_V1 = (CGROUPS / "memory").is_dir()


def call(*words: object, user: str | None = None) -> str:
    return subprocess.run([*map(str, words)], check=True, stdout=subprocess.PIPE, text=True, user=user, cwd="/").stdout


class Host:
    """A disk, and a cgroup for the processes that use it."""

    def __init__(self, stack: ExitStack, place: Path, megabytes: int) -> None:
        self.place, image = place, place.with_suffix(".img")
        call("truncate", "--size", f"{6 * megabytes + 4000}M", image)
        call("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
        device = call("losetup", "--find", "--show", "--direct-io=on", image).strip()
        stack.callback(call, "losetup", "--detach", device)
        call("mount", "--mkdir", device, place)
        stack.callback(call, "umount", "--lazy", place)
        self._disk, self._memory = Path("/sys/block", Path(device).name), max(256 << 20, (2 << 30) * megabytes // 5000)
        own = next(
            line for line in Path("/proc/self/cgroup").read_text().splitlines() if ":memory:" in line or not IS_V1
        )
        self._own = (CGROUPS / "memory" if IS_V1 else CGROUPS) / own.split(":")[2].lstrip("/")
        self._cgroup = (self._own if IS_V1 else CGROUPS) / f"bench-{os.getpid()}-{place.name}"
        self._cgroup.mkdir()
        stack.callback(self._cgroup.rmdir)

    @contextmanager
    def entered(self) -> Iterator[None]:
        (self._cgroup / ("memory.limit_in_bytes" if IS_V1 else "memory.max")).write_text(str(self._memory))
        (self._cgroup / "cgroup.procs").write_text(str(os.getpid()))
        try:
            yield
        finally:
            (self._own / "cgroup.procs").write_text(str(os.getpid()))

    @contextmanager
    def throttled(self) -> Iterator[None]:
        number = (self._disk / "dev").read_text().strip()
        if not IS_V1:
            (self._cgroup / "io.max").write_text(f"{number} rbps={RATE} wbps={RATE}")
        # With cgroup v1, only the root's limits apply to writeback.
        limits = [CGROUPS / f"blkio/blkio.throttle.{way}_bps_device" for way in ("read", "write") if IS_V1]
        try:
            for limit in limits:
                limit.write_text(f"{number} {RATE}")
            yield
        finally:
            for limit in limits:
                limit.write_text(f"{number} 0")

    def written(self) -> int:
        return 512 * int((self._disk / "stat").read_text().split()[6])


class Database:
    def __init__(self, stack: ExitStack, data: Path, megabytes: int) -> None:
        self.pauses: list[float] = []
        self._programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        self._socket = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for each in (data, self._socket):
            shutil.chown(each, "postgres")
        call(self._programs / "initdb", "--auth=trust", data, user="postgres")
        options = f"-k {self._socket} -c listen_addresses= -c shared_buffers={min(128, max(16, megabytes // 39))}MB"
        control = self._programs / "pg_ctl", "-D", data, "-l", self._socket / "log"
        call(*control, "-o", options, "start", user="postgres")
        stack.callback(call, *control, "-m", "immediate", "stop", user="postgres")
        self._pid = int((data / "postmaster.pid").read_text().split()[0])
        self._server = f"host={self._socket} user=postgres dbname=postgres"
        call("pgbench", self._server, "-iq", "-I", "dtGvp", "-s", max(1, round(megabytes / 15.7)))
        call("psql", self._server, "-c", "checkpoint")

    @asynccontextmanager
    async def frozen(self) -> AsyncIterator[None]:
        began = time.monotonic()
        os.kill(self._pid, signal.SIGSTOP)
        pids = [self._pid, *map(int, Path(f"/proc/{self._pid}/task/{self._pid}/children").read_text().split())]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            while any(Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] not in "TZ" for pid in pids):  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            yield
        finally:
            for pid in reversed(pids):
                os.kill(pid, signal.SIGCONT)
            self.pauses.append(time.monotonic() - began)

    @asynccontextmanager
    async def load(self, latencies: list[float]) -> AsyncIterator[None]:
        """Adds the milliseconds of each transaction, from when it was due."""
        words = "pgbench", self._server, "-n", "-c4", "-R20", "-T86400", "-l", f"--log-prefix={self._socket}/times"
        client = await asyncio.create_subprocess_exec(*words, stdout=subprocess.DEVNULL)
        try:
            yield
        finally:
            client.send_signal(signal.SIGALRM)  # its own timer; it then writes the rest of its log
            await client.wait()
        log = self._socket / f"times.{client.pid}"
        latencies += (int(line.split()[2]) / 1000 for line in log.read_text().splitlines())


def receive(host: Host, port: Connection) -> None:
    async def serve() -> None:
        copying, server, material = Copying(host.place), RpcServer(), AUTHORITY.node("n2", WORKER)
        service = NodeCopiesService(copying.copies, "n2", lambda: [copying.volume])
        add_NodeCopiesServicer_to_server(service, server.server)
        port.send(server.listen_tls("127.0.0.1:0", lambda: material))
        await server.start()
        await asyncio.to_thread(port.recv)
        await server.stop()

    with host.entered():
        asyncio.run(serve())


def own_writes() -> int:
    """Bytes of this process and its children that have exited, so without the database's."""
    counts = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(counts["write_bytes"]) - int(counts["cancelled_write_bytes"])


async def one_round(title: str, copying: Copying, database: Database, other: Host) -> tuple[int, int]:
    """Returns the bytes that it sent, and those that it wrote on both hosts."""
    began, before = time.monotonic(), own_writes() + other.written()
    start, targets = CopyTransfer.Start(volume="data", generation=1), {"n2": copying.target()}
    made = await copy_round(
        start,
        copying.source,
        targets,
        database.frozen,
        SystemClock(),
        scratch=copying.scratch,
        baseline=copying.baseline,
    )
    took, written = time.monotonic() - began, own_writes() + other.written() - before
    figures = f"{made.sent / MB:7.1f} MB sent {written / MB:7.1f} MB written {took:6.1f} s"
    print(f"{title:<10}{figures}, paused {database.pauses[-1]:.2f} s", *made.problems.values(), flush=True)
    await asyncio.sleep(EVERY - took)
    return made.sent, written


def show(title: str, latencies: list[float]) -> float:
    p99 = statistics.quantiles(latencies, n=100, method="inclusive")[-1]
    figures = f"p50 {statistics.median(latencies):.1f} ms, p99 {p99:.1f} ms, longest {max(latencies):.0f} ms"
    print(f"{title}: {len(latencies)} transactions, {figures}; load {os.getloadavg()[0]:.1f}", flush=True)
    return p99


async def measure(copying: Copying, database: Database, other: Host, runs: int) -> None:
    async with database.load(latencies := []), copying.scratch() as directory:
        began = time.monotonic()
        await capture(copying.source, directory / "content", database.frozen, SystemClock())
        print(f"backup or clone: {time.monotonic() - began:.0f} s, paused {database.pauses[-1]:.2f} s", flush=True)
    show("during the capture", latencies)
    async with database.load(latencies := []):
        for number in (1, 2, 3):
            await one_round(f"round {number}", copying, database, other)
    show("during the first rounds", latencies)
    alone, beside, rounds = [], [], []
    for _ in range(runs):
        async with database.load(alone):
            await asyncio.sleep(EVERY * ROUNDS)
        async with database.load(beside):
            rounds += [await one_round("later", copying, database, other) for _ in range(ROUNDS)]
    slower = show("with copies", beside) / show("without copies", alone)
    sent, written = map(sum, zip(*rounds, strict=True))
    print(f"longest pause of writes                {max(database.pauses):5.2f} s      (aim: 1 s)")
    print(f"written by later rounds, beside sent   {written / sent:5.2f} times  (aim: 3)")
    print(f"the same for the median round          {statistics.median(w / s for s, w in rounds):5.2f} times")
    print(f"p99 while copies run, beside none      {slower:5.2f} times  (aim: 1.5)")


def main(place: Path, megabytes: int, runs: int) -> None:
    if os.geteuid() or not place.is_dir() or not 100 <= megabytes <= shutil.disk_usage(place).free / (7 * MB):
        raise SystemExit(
            f"this needs root, at least 100 megabytes, and the directory {place} with seven times that room"
        )
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=place)))
        directory.chmod(0o755)
        primary, other = (Host(stack, directory / name, megabytes) for name in ("primary", "other"))
        ours, theirs = multiprocessing.Pipe()
        receiver = multiprocessing.get_context("fork").Process(target=receive, args=(other, theirs))
        receiver.start()
        stack.callback(receiver.join)
        stack.callback(ours.send, None)
        stack.enter_context(primary.entered())
        copying = Copying(primary.place)
        copying.port = ours.recv()
        database = Database(stack, copying.source, megabytes)
        print(f"the volume has {int(call('du', '-sb', copying.source).split()[0]) / MB:.0f} MB", flush=True)
        with primary.throttled(), other.throttled(), suppress(KeyboardInterrupt):
            asyncio.run(measure(copying, database, other, runs))
