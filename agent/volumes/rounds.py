"""Makes one copy of a volume on other nodes, as the volume is at one moment.

A round first copies the differences while containers go on. That is repeated until little is left. Then nothing may change
the files until rsync has read the rest, which takes a fraction of a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path

from swarm.clock import Clock, seconds_of, timestamp
from swarm.errors import DeadlineExceeded, SwarmError
from swarm.host.process import run
from swarm.rpc.cancellation import cancelled
from swarm.v1.copies_pb2 import CopyTransfer

from agent.volumes.transfer import Steps, Target, send

MAX_FROZEN = 10.0  # seconds; a copy that needs longer fails, and the containers go on
SHORT = 1.0  # seconds; after a pass that took no longer, little is left
MAX_PASSES = 4
SYNC_TIMEOUT = 600.0
CLOCK_TICK = 1.0  # seconds; times of files come from a coarser clock, and some file systems keep whole seconds


@dataclass(frozen=True)
class Round:
    """The result of one round."""

    contents_at: float  # seconds since the epoch
    froze: float  # seconds
    sent: int  # bytes
    problems: Mapping[str, SwarmError] = field(default_factory=dict)  # node id → why it has no new copy
    ahead: frozenset[str] = frozenset()  # the nodes that took all but the last differences


async def copy_round(
    start: CopyTransfer.Start,
    source: Path,
    targets: Mapping[str, Target],
    still: Callable[[], AbstractAsyncContextManager[None]],
    clock: Clock,
    *,
    changing: bool = False,
) -> Round:
    """Copies `source` to all targets, which are keyed by node id. In the context `still()` no container changes the files.

    `start` names the volume. `changing`: files change even then, because a command prepared the containers instead.
    Raises SwarmError if the files cannot be kept still."""
    passes = _Passes(targets, source)
    took = float("inf")
    try:
        for _ in range(MAX_PASSES):
            began = clock.monotonic()
            about = CopyTransfer.Start(volume=start.volume, generation=start.generation)
            about.settled_at.CopyFrom(timestamp(clock.wall() - CLOCK_TICK))
            await run(["sync", "--file-system", source], timeout=SYNC_TIMEOUT)
            passes.begin(about, changing=True)
            passes.go()
            passes.confirm()
            await passes.finish()
            took, before = clock.monotonic() - began, took
            if took <= SHORT or took > before / 2:
                break
        start.settled_at.CopyFrom(about.settled_at)
        start.contents_at.CopyFrom(timestamp(clock.wall()))
        passes.begin(start, changing=changing)
        await passes.ready()
        ahead = frozenset(targets) - frozenset(passes.problems)
        began = clock.monotonic()
        async with still():
            passes.go()
            await passes.read(SYNC_TIMEOUT if changing else MAX_FROZEN)
        froze = clock.monotonic() - began
        passes.confirm()
        await passes.finish()
    finally:
        await passes.cancel()
    return Round(seconds_of(start.contents_at), 0.0 if changing else froze, passes.sent, passes.problems, ahead)


class _Passes:
    """Passes to several targets at once. A target that fails gets no further ones."""

    def __init__(self, targets: Mapping[str, Target], source: Path) -> None:
        self.sent = 0
        self.problems: dict[str, SwarmError] = {}
        self._targets = targets
        self._source = source
        self._running: dict[str, tuple[asyncio.Task[int], Steps]] = {}

    def begin(self, start: CopyTransfer.Start, *, changing: bool) -> None:
        for id_, target in self._targets.items():
            if id_ not in self.problems:
                steps = Steps()
                work = send(target, start, self._source, steps, changing=changing)
                self._running[id_] = asyncio.create_task(work), steps

    async def ready(self) -> None:
        """Waits until all targets are ready, or have failed."""
        for _, steps in self._running.values():
            await steps.ready.wait()

    def go(self) -> None:
        for _, steps in self._running.values():
            steps.go.set()

    def confirm(self) -> None:
        """What was read may become the copy."""
        for _, steps in self._running.values():
            steps.valid.set()

    async def read(self, timeout: float) -> None:
        """Waits until nobody reads the files any more. Ends passes that need longer than `timeout` seconds."""
        try:
            async with asyncio.timeout(timeout):
                for _, steps in self._running.values():
                    await steps.read.wait()
        except TimeoutError:
            for id_, (task, steps) in list(self._running.items()):
                if not steps.read.is_set():
                    del self._running[id_]
                    await cancelled(task)
                    self.problems[id_] = DeadlineExceeded(
                        f"{self._targets[id_].name} did not take the last differences within {timeout:g} s"
                    )

    async def finish(self) -> None:
        """Waits until the targets have everything on their disks."""
        for id_, (task, _) in self._running.items():
            try:
                self.sent += await task
            except SwarmError as error:
                self.problems[id_] = error
        self._running = {}

    async def cancel(self) -> None:
        await cancelled(*(task for task, _ in self._running.values()))
