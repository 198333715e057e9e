"""Makes one copy of a volume on other nodes, as the volume is at one moment.

A round first copies the differences while containers go on. That is repeated until little is left. Then containers are
frozen while rsync reads the rest, or while this node captures it (`capture`). Captured files are sent after the thaw.

* With reflinks, the whole volume is captured.
* Without, a capture writes its files once more. So it has only the large files that keep changing: rsync would need
  seconds for each gigabyte of them.
* If the passes are slow even without those files, the whole volume is captured too.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import secrets
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path

from swarm.clock import Clock, timestamp
from swarm.errors import DeadlineExceeded, ResourceExhausted, SwarmError
from swarm.host.process import run
from swarm.rpc.cancellation import cancelled
from swarm.v1.copies_pb2 import CopyTransfer

from agent.volumes import rsync
from agent.volumes.capture import (
    LARGE,
    MAX_FROZEN,
    MAX_PASSES,
    SHORT,
    SYNC_TIMEOUT,
    Capture,
    Still,
    has_reflinks,
    settle,
)
from agent.volumes.transfer import Steps, Target, send
from agent.volumes.versions import write_list

log = logging.getLogger(__name__)

MAX_BUSY = 500  # files that are captured apart; each is a rule of rsync
SLOW = MAX_FROZEN / 2  # seconds; after a pass that took longer, a frozen one might not end in time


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
    still: Still,
    clock: Clock,
    *,
    changing: bool = False,
    scratch: Callable[[], AbstractAsyncContextManager[Path]] | None = None,
) -> Round:
    """Copies `source` to all targets, which are keyed by node id. In the context `still()` no container changes the files.

    `start` names the volume. `changing`: files change even then, because a command prepared the containers instead.
    `scratch` makes a directory for a capture. Raises SwarmError if the files cannot be kept still or captured."""
    passes = _Passes(targets)
    making = _Making(start, source, passes, still, clock, changing)
    scratch = None if changing else scratch
    try:
        took = await making.send_ahead(but_busy=scratch is not None)
        ahead = frozenset(targets) - frozenset(passes.problems)
        moment = None
        if scratch is not None and ahead:
            try:
                async with scratch() as directory:
                    whole = took > SLOW or await asyncio.to_thread(has_reflinks, source, directory)
                    if whole or making.busy:
                        moment = await making.send_with_capture(directory, () if whole else making.busy)
            except ResourceExhausted as error:
                log.info("the rest of the volume %s is sent while its containers are frozen: %s", start.volume, error)
                await passes.cancel()
        at, froze = moment or await making.send_frozen()
    finally:
        with passes.listing:
            await passes.cancel()
    return Round(at, 0.0 if changing else froze, passes.sent, passes.problems, ahead)


@dataclass
class _Making:
    """The steps of one round. The last one returns when the files were still, and for how many seconds."""

    start: CopyTransfer.Start
    source: Path
    passes: _Passes
    still: Still
    clock: Clock
    changing: bool
    busy: Sequence[str] = ()  # large files that changed during this round
    settled_at: float = 0.0

    async def send_ahead(self, *, but_busy: bool) -> float:
        """Sends differences until little is left. Returns the seconds of the last pass."""
        took = math.inf
        for _ in range(MAX_PASSES):
            began = self.clock.monotonic()
            self.settled_at = await settle(self.source, self.clock)
            await write_list(self.source, self.settled_at, self.passes.listing, changing=True)
            await self.passes.send(self._unfinished(), self.source, rsync.all_but(self.busy), changing=True)
            took, before = self.clock.monotonic() - began, took
            if but_busy:
                self.busy = list(dict.fromkeys([*self.busy, *await self._changed_large_files()]))[:MAX_BUSY]
            if took <= SHORT or took > before / 2:
                break
        return took

    async def send_frozen(self) -> tuple[float, float]:
        at = self.clock.wall()
        self.start.contents_at.CopyFrom(timestamp(at))
        self.passes.begin(self.start, self.source, changing=self.changing)
        return at, (await self._freeze(None))[0]

    async def send_with_capture(self, directory: Path, only: Sequence[str]) -> tuple[float, float]:
        """Captures `only` these files, or all. rsync reads the others while containers are frozen."""
        async with Capture(self.source, directory, self.clock, only) as capture:
            await capture.prepare()
            last = CopyTransfer.Start()
            last.CopyFrom(self.start)
            if only:
                last.moment = secrets.token_hex(8)
                self.passes.begin(self._unfinished(last.moment), self.source, changing=False)
            at = self.clock.wall()
            froze, captured = await self._freeze(capture)
            await capture.build(directory / "content")
        last.contents_at.CopyFrom(timestamp(at))
        await self.passes.send(last, directory / "content", rsync.nothing_but(captured) if only else (), changing=False)
        return at, froze

    async def _freeze(self, capture: Capture | None) -> tuple[float, list[str]]:
        """Lets the capture and the passes that have begun read the still files. Returns the seconds, and what
        `Capture.take` returned."""
        passes, limit = self.passes, SYNC_TIMEOUT if self.changing else MAX_FROZEN
        await passes.ready()
        async with self.still():
            began = self.clock.monotonic()
            try:
                async with asyncio.timeout(limit):
                    await write_list(self.source, self.settled_at, passes.listing, changing=self.changing)
            except TimeoutError as error:
                raise DeadlineExceeded(
                    f"the files of the volume {self.start.volume} cannot be listed within {limit:g} s"
                ) from error
            captured = await capture.take(began + limit - self.clock.monotonic()) if capture is not None else []
            passes.go(rsync.all_but(captured))
            await passes.read(limit, spent=self.clock.monotonic() - began)
        froze = self.clock.monotonic() - began
        passes.confirm()
        await passes.finish()
        return froze, captured

    def _unfinished(self, moment: str = "") -> CopyTransfer.Start:
        """Starts a pass that does not complete the copy."""
        return CopyTransfer.Start(volume=self.start.volume, generation=self.start.generation, moment=moment)

    async def _changed_large_files(self) -> list[str]:
        tests = "-type", "f", "-links", "1", "-size", f"+{LARGE - 1}c", "-newerct", f"@{self.settled_at:.6f}"
        found = await run(["find", f"{self.source}/", *tests, "-printf", r"%P\0"], timeout=SYNC_TIMEOUT, check=False)
        return list(filter(rsync.can_name, os.fsdecode(found.stdout).split("\0")[:-1]))


class _Passes:
    """Passes to several targets at once. A target that fails gets no further ones."""

    def __init__(self, targets: Mapping[str, Target]) -> None:
        self.listing = tempfile.TemporaryFile()  # noqa: SIM115  `copy_round` closes it
        self.sent = 0
        self.problems: dict[str, SwarmError] = {}
        self._targets = targets
        self._running: dict[str, tuple[asyncio.Task[int], Steps]] = {}

    async def send(self, start: CopyTransfer.Start, source: Path, rules: Sequence[str], *, changing: bool) -> None:
        """A whole pass that no container waits for."""
        self.begin(start, source, changing=changing)
        self.go(rules)
        self.confirm()
        await self.finish()

    def begin(self, start: CopyTransfer.Start, source: Path, *, changing: bool) -> None:
        for id_, target in self._targets.items():
            if id_ not in self.problems:
                steps = Steps(self.listing)
                work = send(target, start, source, steps, changing=changing)
                self._running[id_] = asyncio.create_task(work), steps

    async def ready(self) -> None:
        """Waits until all targets are ready, or have failed."""
        for _, steps in self._running.values():
            await steps.ready.wait()

    def go(self, rules: Sequence[str]) -> None:
        for _, steps in self._running.values():
            steps.rules.extend(rules)
            steps.go.set()

    def confirm(self) -> None:
        """What was read may become the copy."""
        for _, steps in self._running.values():
            steps.valid.set()

    async def read(self, timeout: float, spent: float) -> None:
        """Waits until nobody reads the files any more. Ends passes that need longer than `timeout` seconds."""
        try:
            async with asyncio.timeout(timeout - spent):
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
        running, self._running = self._running, {}
        await cancelled(*(task for task, _ in running.values()))
