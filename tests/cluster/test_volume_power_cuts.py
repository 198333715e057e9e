"""The primary node or the receiver loses power at a random moment of a round, while programs write to the volume.

Afterwards each copy must have the bytes that the volume had at the moment that the copy names. So must the copy of each
later round. Comparisons run meanwhile, and must report no file that is right.
There is no lab: both sides run in this process, each on a loop device with the default mount options.

SWARM_TEST_CUTS is the number of cuts for each file system. SWARM_TEST_SEED decides the writes and the cuts, but the scheduler
decides how they interleave. So a failure may need several runs of its seed.
"""

import asyncio
import hashlib
import os
import random
import sqlite3
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, nullcontext, suppress
from itertools import count
from pathlib import Path

import pytest
from swarm.basics.clock import SystemClock, seconds_of
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import durable
from swarm.rpc.servers import RpcServer
from swarm.v1.copies_pb2 import CopyTransfer
from swarm.v1.copies_pb2_grpc import add_NodeCopiesServicer_to_server

from agent.host.layout import Directories
from agent.volumes import unfinished
from agent.volumes.blocks import changes, files
from agent.volumes.blocks.patches import PatchBaseline
from agent.volumes.replication.comparison.receiver import ChecksumResponder
from agent.volumes.replication.comparison.sender import ChecksumComparison
from agent.volumes.replication.rounds import RoundResult, copy_round
from agent.volumes.replication.service import NodeCopiesService
from agent.volumes.store import VolumeStore
from tests.support.file_writers import PAGE, FileWriter
from tests.support.loop_disks import MKFS, Disk
from tests.support.managers.certificates import WORKER
from tests.support.volumes.copying import AUTHORITY, TICK, Copying
from tests.support.waiting import TIMEOUT, until

CUTS = int(os.environ.get("SWARM_TEST_CUTS", "10"))
SEED = int(os.environ.get("SWARM_TEST_SEED", "1"))
LARGE = 32 * PAGE  # such files are sent as patches
MAX_ROUNDS = 12  # of one comparison
STEPS = "rename", "replace", "link", "unlink", "utime", "fsync", "fdatasync"  # of `os`; a cut can precede each call


def contents(root: Path) -> dict[str, str]:
    return {
        str(path.relative_to(root)): "directory" if path.is_dir() else hashlib.sha256(path.read_bytes()).hexdigest()
        for path in root.rglob("*")
    }


def ctimes(root: Path) -> dict[str, int]:
    return {str(path.relative_to(root)): path.stat().st_ctime_ns for path in root.rglob("*") if path.is_file()}


class Programs:
    """The writers of a volume: two tables, a small file, SQLite, and uploads."""

    def __init__(self, root: Path, draw: random.Random, kind: str) -> None:
        self._root, self._draw = root, draw
        (root / "uploads").mkdir(parents=True, exist_ok=True)
        self._files = [
            FileWriter(root / name, root.with_name(f"spare-{name}"), size, 8 * PAGE, draw, is_xfs=kind == "xfs")
            for name, size in {"table": 4 * LARGE, "index": 2 * LARGE, "small": LARGE // 2}.items()
        ]
        self._database = sqlite3.connect(root / "sqlite", isolation_level=None)
        self._database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, v)")

    def change(self) -> None:
        self._draw.choice([*(file.change for file in self._files * 2), self._commit, *[self._upload] * 3])()

    def _commit(self) -> None:
        row = self._draw.randrange(12), self._draw.randbytes(self._draw.randrange(LARGE // 2))
        self._database.execute("REPLACE INTO t VALUES (?, ?)", row)
        self._database.executescript(self._draw.choice(["", "", "VACUUM", "PRAGMA wal_checkpoint(TRUNCATE)"]))

    def _upload(self) -> None:
        """Many formats end with zeros, such as ZIP and tar."""
        one, other = (self._root / "uploads" / str(self._draw.randrange(12)) for _ in range(2))
        with suppress(FileNotFoundError, FileExistsError):
            match self._draw.choice(["write"] * 4 + ["remove", "rename", "link"]):
                case "write":
                    data = self._draw.randbytes(self._draw.randrange(LARGE))
                    one.write_bytes(data + bytes(self._draw.choice([0, 2, 3 * PAGE])))
                case "remove":
                    one.unlink()
                case "rename":
                    one.rename(other)
                case "link":
                    other.hardlink_to(one)

    def wait(self) -> None:
        for file in self._files:
            file.wait()

    def close(self) -> None:
        for file in self._files:
            file.close()
        self._database.close()


class Nodes:
    """The two sides, and what the test knows of their past."""

    def __init__(self, stack: AsyncExitStack, kind: str, directory: Path) -> None:
        self.primary, self.receiver = (Disk(stack, kind, directory / name) for name in ("primary", "receiver"))
        self.counts: Counter[str] = Counter()
        self.on_step: Callable[[], object] = lambda: None
        self._kind, self._draw = kind, random.Random(f"{SEED} {kind}")
        self._copying = Copying(self.primary.place)
        self.source = self._copying.source
        self._copying.limit(clock_tick=TICK, large_bytes=LARGE, max_frozen=TIMEOUT)
        self._may_differ: set[str] = set()  # see `boot_primary`
        self._moments: list[
            tuple[float, dict[str, str], set[str]]
        ] = []  # each freeze's time, contents and `_may_differ`
        self._promised = 0.0  # the newest moment that the receiver has acknowledged
        self._seconds, self._steps = 0.0, 0  # of the last whole round

    async def start(self, stack: AsyncExitStack) -> None:
        await self._start_receiver()
        stack.push_async_callback(lambda: self._server.stop(0))
        self._start_primary()
        stack.callback(self._stop_primary)
        for _ in range(30):
            self._programs.change()

    def _start_primary(self) -> None:
        self._copying.baseline, self._comparison = PatchBaseline(), None
        self._programs = Programs(self.source, random.Random(self._draw.random()), self._kind)

    def _stop_primary(self) -> None:
        self._programs.close()
        for key, disk in list(changes._disks.items()):
            if disk.device == self.primary.number:
                changes._disks.pop(key).close()

    async def _start_receiver(self) -> None:
        store = VolumeStore(Directories(self.receiver.place / "state", self.receiver.place / "run"))
        self._copies, self._server, self._comparison = store.copies, RpcServer(), None
        await self._copies.finish_interrupted_set()
        compared, material = ChecksumResponder(store, SystemClock()), AUTHORITY.node("n2", WORKER)
        service = NodeCopiesService(self._copies, "n2", lambda: [self._copying.volume], compared=compared)
        add_NodeCopiesServicer_to_server(service, self._server.server)
        self._copying.port = self._server.listen_tls("127.0.0.1:0", lambda: material)
        await self._server.start()

    def _change(self) -> None:
        if self.primary.is_on and not self._may_differ:  # or a write could hide what the comparison must find
            self._programs.change()

    async def _round(self, draw: random.Random) -> RoundResult:
        """Programs write before the round and during it, except in a freeze."""
        copying, pauses = self._copying, [draw.expovariate(20) for _ in range(draw.choice([0, 4, 16]))]
        frozen = asyncio.Lock()

        async def write() -> None:
            for pause in pauses:
                await asyncio.sleep(pause)
                async with frozen:
                    self._change()

        @asynccontextmanager
        async def freeze() -> AsyncIterator[None]:
            async with frozen:
                self._programs.wait()
                self._moments.append((time.time(), contents(self.source), self._may_differ))
                async with self._comparison.reading_during_freeze() if self._comparison else nullcontext():
                    yield

        for _ in range(draw.randrange(10)):
            self._change()
        if self._comparison:
            self._comparison.before_round()
        await asyncio.sleep(draw.choice([0, 2 * TICK]))  # the files settle
        start, targets = CopyTransfer.Start(volume="data", generation=1), {"n2": copying.target()}
        options = {"scratch": copying.scratch, "baseline": copying.baseline, "limits": copying.limits}
        writing = asyncio.create_task(write())
        try:
            made = await copy_round(start, self.source, targets, freeze, SystemClock(), **options)
        finally:
            if writing.done():
                writing.result()
            await cancel_and_wait(writing)
        if not made.problems and self.receiver.is_on:
            self._promised = made.contents_at
        return made

    async def whole_round(self) -> None:
        steps, began = count(), time.monotonic()
        self.on_step = steps.__next__
        made = await self._round(random.Random(self._draw.random()))
        self._seconds, self._steps = time.monotonic() - began, next(steps)
        assert not made.problems
        assert not changes.why_writes_are_not_traced(self.source)
        await self._check()
        await self._compare(made, began)
        self.counts["whole rounds"] += 1
        self.counts["whole rounds with patches"] += bool(self._copying.baseline.recently_patched_files())

    async def _compare(self, made: RoundResult, began: float) -> None:
        """Judges the round, and scans the files until the comparison needs the next one."""
        self.on_step = lambda: None
        if self._comparison is None or self._comparison.record.session != made.comparisons["n2"].session:
            target, record = self._copying.target(), made.comparisons["n2"]
            self._comparison = ChecksumComparison("data", 1, self.source, target, record, SystemClock())
        comparison, found_at = self._comparison, seconds_of(self._comparison.record.result.found_at)
        await comparison.after_round(began, is_complete=True)
        if seconds_of((result := comparison.record.result).found_at) > found_at:
            assert result.example in self._may_differ, f"a comparison has blamed a right file (SWARM_TEST_SEED={SEED})"
            print(f"only the comparison has found that {result.example} differs")
            self.counts["files that only a comparison found"] += result.differing
        async with aclosing(comparison.steps()) as steps:
            while comparison.has_work():
                self._change()
                await anext(steps)

    async def cut_round(self, draw: random.Random) -> None:
        """The cut comes at a random time, or before a random step, because some steps follow each other closely."""
        disk, after_commit = draw.choice([self.primary, self.receiver]), draw.random() < 0.6
        share, is_timed, steps = draw.uniform(0, 1.1), draw.random() < 0.5, count()
        print(
            f"the {disk.place.name} is cut after {share:.0%} of the {'time' if is_timed else 'steps'}, {after_commit=}"
        )
        loop, due, once = asyncio.get_running_loop(), asyncio.Event(), [disk]

        def cut() -> None:
            with suppress(IndexError):  # another thread was first
                once.pop().cut(after_commit=after_commit)

        def on_step() -> None:
            if not is_timed and next(steps) == int(share * self._steps):
                if disk is self.receiver:  # programs must not be in the middle of a write to a mapped file
                    cut()
                loop.call_soon_threadsafe(due.set)

        self.on_step = on_step
        running = asyncio.create_task(self._round(draw))
        running.add_done_callback(lambda _: due.set())
        with suppress(TimeoutError):
            await asyncio.wait_for(due.wait(), share * self._seconds if is_timed else None)
        self.on_step = lambda: None
        self.counts[f"cuts of the {disk.place.name} {'after' if running.done() else 'in'} a round"] += 1
        if running.done():
            running.result()
        before = ctimes(self.source)
        cut()
        await until(lambda: not disk.is_on)
        if disk is self.primary:
            await cancel_and_wait(running)
            await self.boot_primary(before)
        else:
            await self._server.stop(0)
            await running
            await self.receiver.boot()
            await self._start_receiver()
        await self._check()

    async def boot_primary(self, ctimes_before: dict[str, int]) -> None:
        """Starts the primary again after a power cut. `ctimes_before` are those of its files just before the cut.

        Rounds cannot see a write whose ctime the cut has lost. So such a file may differ until the comparison has ended."""
        self._stop_primary()
        await self.primary.boot()
        self._may_differ = {name for name, at in ctimes(self.source).items() if at != ctimes_before.get(name, at)}
        self._start_primary()
        for _ in range(MAX_ROUNDS):
            if not self._may_differ:
                return
            await self.whole_round()
            if self._comparison.is_done:
                self._may_differ = set()
        raise AssertionError("the comparison has not ended")

    async def remove_copies(self) -> None:
        """The next round is a first one."""
        await self._copies.remove("data")
        await durable.sync_file_system(self.receiver.place)
        self._promised = 0.0

    async def _check(self) -> None:
        async with self._copies.locked("data"):
            complete = self._copies.metadata("data")
            assert (seconds_of(complete.contents_at) if complete else 0) > self._promised - 0.001, "a copy was lost"
            copies = (
                [(complete, self._copies.complete_directory("data")), *self._copies.earlier_copies("data")]
                if complete
                else []
            )
            for about, path in copies:
                named = seconds_of(about.contents_at) - 0.001  # the freeze follows it
                wanted, may_differ = next(rest for at, *rest in self._moments if at > named)
                found = contents(path)
                differing = {name for name in wanted | found if wanted.get(name) != found.get(name)}
                assert not differing - may_differ, f"{path} differs (SWARM_TEST_SEED={SEED}, {self.counts})"


@pytest.fixture(params=MKFS)
async def nodes(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Nodes]:
    def as_step(call: Callable) -> Callable:
        return lambda *arguments, **options: (nodes.on_step(), call(*arguments, **options))[1]

    async with AsyncExitStack() as stack:
        nodes = Nodes(stack, request.param, tmp_path)
        monkeypatch.setattr(files, "PIECE_BYTES", 2 * PAGE)  # or the receiver's sample would cover whole files
        monkeypatch.setattr(unfinished, "MIN_BYTES", 1)
        for name in STEPS:
            monkeypatch.setattr(os, name, as_step(getattr(os, name)))
        monkeypatch.setattr(durable, "syncfs", as_step(durable.syncfs))
        await nodes.start(stack)
        yield nodes


async def test_no_power_cut_leaves_a_copy_that_differs(nodes: Nodes, request: pytest.FixtureRequest) -> None:
    draw = random.Random(f"{SEED} {request.node.name}")
    await nodes.whole_round()
    for number in range(CUTS):
        print(f"cut {number + 1}: ", end="")
        if draw.random() < 0.1:
            await nodes.remove_copies()
        await nodes.cut_round(random.Random(draw.random()))
        for _ in range(draw.choice([0, 1, 1, 2])):
            await nodes.whole_round()
    await nodes.whole_round()
    print(dict(nodes.counts))
    assert nodes.primary.lossy_cuts + nodes.receiver.lossy_cuts > CUTS // 2


async def test_a_comparison_finds_a_write_whose_ctime_is_lost_in_a_power_cut(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A database commits with `fdatasync`, which stores the data but not the times."""
    monkeypatch.setattr(Programs, "change", lambda _: None)
    (nodes.source / "database").write_bytes(os.urandom(LARGE))
    await asyncio.sleep(2 * TICK)
    await nodes.whole_round()
    with (nodes.source / "database").open("r+b", buffering=0) as file:
        file.write(b"committed")
        os.fdatasync(file.fileno())
    before = ctimes(nodes.source)
    nodes.primary.cut(after_commit=False)
    await nodes.boot_primary(before)
    assert nodes.counts["files that only a comparison found"] == 1
    await nodes.whole_round()
