"""Measures what backups, copies and their comparisons cost a real PostgreSQL on a small cloud server.

    ./dev bench --protection DIRECTORY [--megabytes 5000] [--runs 5]

Each of two hosts is a process with an ext4 in a loop file below DIRECTORY. A disk reads and writes at most 125 MiB/s. A host
has 2 GiB of memory for a database of 5,000 MB, and less for a smaller one. pgbench makes 20 transactions a second.

The agents' code copies the volume every 15 s, over TLS on loopback. Signals stop the database in place of a container runtime.
Backups and clones make the same capture, so it is measured once. Last, a volume of small files is compared.
"""

import asyncio
import multiprocessing
import os
import shutil
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from copy import deepcopy
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

from swarm.basics.clock import SystemClock
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer
from swarm.v1.copies_pb2 import CopyTransfer
from swarm.v1.copies_pb2_grpc import add_NodeCopiesServicer_to_server
from swarm.v1.types_pb2 import Volume

from agent.host.layout import Directories
from agent.volumes.blocks.patches import PatchBaseline
from agent.volumes.replication.capture import Quiesce, capture
from agent.volumes.replication.comparison.receiver import ChecksumResponder
from agent.volumes.replication.comparison.schedule import ComparisonScheduler
from agent.volumes.replication.rounds import RoundResult, copy_round
from agent.volumes.replication.service import NodeCopiesService
from agent.volumes.replication.transfer import CopyTarget
from agent.volumes.store import VolumeStore
from tests.support.managers.certificates import WORKER
from tests.support.volumes.copying import AUTHORITY

MB, RATE = 10**6, 125 << 20
EVERY, ROUNDS = 15, 4  # seconds, and rounds in each run
FILES_PER_MB = 60  # the small files, for each megabyte of the database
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


def store_on(host: Host) -> VolumeStore:
    return VolumeStore(Directories(host.place / "state", host.place / "run"))


def receive(host: Host, port: Connection) -> None:
    async def serve() -> None:
        store, server, material = store_on(host), RpcServer(), AUTHORITY.node("n2", WORKER)
        volumes = [copied_volume(name) for name in ("data", "files")]
        service = NodeCopiesService(
            store.copies, "n2", lambda: volumes, compared=ChecksumResponder(store, SystemClock())
        )
        add_NodeCopiesServicer_to_server(service, server.server)
        port.send(server.listen_tls("127.0.0.1:0", lambda: material))
        await server.start()
        await asyncio.to_thread(port.recv)
        await server.stop()

    with host.entered():
        asyncio.run(serve())


def copied_volume(name: str) -> Volume:
    return Volume(id=name, spec={"name": name}, home={"node_id": "n1", "generation": 1}, copies=[{"node_id": "n2"}])


class Primary:
    """Makes the rounds and comparisons of one volume."""

    def __init__(self, store: VolumeStore, name: str, target: CopyTarget) -> None:
        self.volume, self.source, self.scratch = copied_volume(name), store.path(name), store.scratch
        self.frozen: Quiesce = nullcontext
        self._targets, self._baseline, self._changed = {"n2": target}, PatchBaseline(), asyncio.Event()
        self._comparisons = ComparisonScheduler(store, SystemClock(), self._changed.set)
        self._comparisons.update_volumes([self.volume])
        self._start = CopyTransfer.Start(volume=name, generation=1)
        self.source.mkdir(parents=True)

    async def round(self) -> RoundResult:
        began, frozen = time.monotonic(), self._comparisons.add_checksum_reads_to_freeze(self.volume, self.frozen)
        options = {"scratch": self.scratch, "baseline": self._baseline}
        made = await copy_round(self._start, self.source, self._targets, frozen, SystemClock(), **options)
        await self._comparisons.after_round(self.volume, self._targets, made, began)
        return made

    @asynccontextmanager
    async def comparing(self) -> AsyncIterator[None]:
        running = asyncio.create_task(self._comparisons.run())
        try:
            yield
        finally:
            await cancel_and_wait(running)

    async def compare_for_move(self) -> None:
        self.volume.home.next_node_id = "n2"
        self._comparisons.update_volumes([self.volume])
        async with self.comparing():
            while not self._comparisons.is_destination_verified(self.volume):
                self._changed.clear()
                needs_round = self._comparisons.next_round_due_at(self.volume) <= time.monotonic()
                await (self.round() if needs_round else self._changed.wait())
        self.volume.home.next_node_id = ""
        self._comparisons.update_volumes([self.volume])

    async def last_round(self) -> float:
        """That of a move. Returns its seconds."""
        began, start = time.monotonic(), deepcopy(self._start)
        start.left_at.GetCurrentTime()
        async with self.frozen():
            made = await copy_round(start, self.source, self._targets, nullcontext, SystemClock())
        assert not made.problems, made.problems
        return time.monotonic() - began


@asynccontextmanager
async def memory_of(pids: Sequence[int], growth: list[float]) -> AsyncIterator[None]:
    """Adds the MiB by which each process has grown at most."""

    def megabytes(pid: int, field: str) -> float:
        return int(Path(f"/proc/{pid}/status").read_text().partition(field)[2].split()[0]) / 1024

    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    before = {pid: megabytes(pid, "VmRSS:") for pid in pids}
    yield
    growth += (megabytes(pid, "VmHWM:") - before[pid] for pid in pids)


def own_writes() -> int:
    """Bytes of this process and its children that have exited, so without the database's."""
    counts = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(counts["write_bytes"]) - int(counts["cancelled_write_bytes"])


async def one_round(title: str, primary: Primary, database: Database, other: Host) -> tuple[int, int]:
    """Returns the bytes that it sent, and those that it wrote on both hosts."""
    began, before = time.monotonic(), own_writes() + other.written()
    made = await primary.round()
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


async def measure_copies(primary: Primary, database: Database, other: Host, runs: int) -> None:
    async with database.load(latencies := []), primary.scratch() as directory:
        began = time.monotonic()
        await capture(primary.source, directory / "content", database.frozen, SystemClock())
        print(f"backup or clone: {time.monotonic() - began:.0f} s, paused {database.pauses[-1]:.2f} s", flush=True)
    show("during the capture", latencies)
    async with database.load(latencies := []):
        for number in (1, 2, 3):
            await one_round(f"round {number}", primary, database, other)
    show("during the first rounds", latencies)
    alone, beside, compared, rounds = [], [], [], []
    for _ in range(runs):
        async with database.load(alone):
            await asyncio.sleep(EVERY * ROUNDS)
        async with database.load(beside):
            rounds += [await one_round("later", primary, database, other) for _ in range(ROUNDS)]
        async with database.load(compared), primary.comparing():
            for _ in range(ROUNDS):
                await one_round("comparing", primary, database, other)
    p99 = [show(*each) for each in (("without copies", alone), ("with copies", beside), ("comparing", compared))]
    sent, written = map(sum, zip(*rounds, strict=True))
    print(f"longest pause of writes                {max(database.pauses):5.2f} s      (aim: 1 s)")
    print(f"written by later rounds, beside sent   {written / sent:5.2f} times  (aim: 3)")
    print(f"the same for the median round          {statistics.median(w / s for s, w in rounds):5.2f} times")
    print(f"p99 while copies run, beside none      {p99[1] / p99[0]:5.2f} times  (aim: 1.5)")
    print(f"p99 during a comparison, beside none   {p99[2] / p99[1]:5.2f} times  (aim: 1.2)", flush=True)


async def measure_moves(primary: Primary, database: Database, pids: Sequence[int], runs: int) -> None:
    """The target has a copy already. Moves without a comparison are the baseline."""
    down, growth = {False: [], True: []}, []
    for compares in [False, True] * runs:
        async with database.load([]):
            await primary.round()
            await asyncio.sleep(EVERY / 2)
            began = time.monotonic()
            if compares:
                async with memory_of(pids, growth):
                    await primary.compare_for_move()
            down[compares].append(await primary.last_round())
        took = time.monotonic() - began
        print(f"move {'with' if compares else 'without'} a comparison: {took:.0f} s, down {down[compares][-1]:.1f} s")
    print(f"a move's downtime, beside one without  {sum(down[True]) / sum(down[False]):5.2f} times  (aim: 1.2)")
    print(f"more memory for comparing the database {max(growth):5.1f} MiB    (aim: 50)", flush=True)


async def measure_files(primary: Primary, pids: Sequence[int], count: int) -> None:
    for number in range(count):
        (directory := primary.source / str(number // 1000)).mkdir(exist_ok=True)
        (directory / str(number)).write_bytes(os.urandom(100))
    await asyncio.sleep(2)  # the files settle
    assert not (await primary.round()).problems
    began = time.monotonic()
    async with memory_of(pids, growth := []):
        await primary.compare_for_move()
    print(f"{count:,} files were compared in {time.monotonic() - began:.0f} s")
    print(f"more memory for comparing the files    {max(growth):5.1f} MiB    (aim: 50)")


def main(place: Path, megabytes: int, runs: int) -> None:
    if os.geteuid() or not place.is_dir() or not 100 <= megabytes <= shutil.disk_usage(place).free / (7 * MB):
        raise SystemExit(
            f"this needs root, at least 100 megabytes, and the directory {place} with seven times that room"
        )
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=place)))
        directory.chmod(0o755)
        host, other = (Host(stack, directory / name, megabytes) for name in ("primary", "other"))
        ours, theirs = multiprocessing.Pipe()
        receiver = multiprocessing.get_context("fork").Process(target=receive, args=(other, theirs))
        receiver.start()
        stack.callback(receiver.join)
        stack.callback(ours.send, None)
        stack.enter_context(host.entered())
        address, material = f"127.0.0.1:{ours.recv()}", AUTHORITY.node("n1", WORKER)
        store, target = store_on(host), CopyTarget("node n2", partial(open_channel, address, material, "n2"))
        data, files = (Primary(store, name, target) for name in ("data", "files"))
        for each in data.source.relative_to(host.place).parents:
            (host.place / each).chmod(0o755)  # the database does not run in a container here
        database, pids = Database(stack, data.source, megabytes), [os.getpid(), receiver.pid]
        data.frozen = database.frozen
        print(f"the volume has {int(call('du', '-sb', data.source).split()[0]) / MB:.0f} MB", flush=True)

        async def measure() -> None:
            await measure_copies(data, database, other, runs)
            await measure_moves(data, database, pids, runs)
            await measure_files(files, pids, FILES_PER_MB * megabytes)

        with host.throttled(), other.throttled(), suppress(KeyboardInterrupt):
            asyncio.run(measure())
