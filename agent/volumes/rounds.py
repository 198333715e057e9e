"""Makes one copy of a volume on other nodes, as the volume is at one moment.

A round first copies the differences while containers go on. That is repeated until little is left. Then it captures the
volume on this node, and sends the rest from there after the thaw. Without reflinks a capture writes the whole volume once
more, so only a round with slow passes makes one. Without a capture, containers stay frozen until rsync has read the rest.
"""

from __future__ import annotations

import asyncio
import logging
import tempfile
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path

from swarm.clock import Clock, timestamp
from swarm.errors import DeadlineExceeded, ResourceExhausted, SwarmError
from swarm.rpc.cancellation import cancelled
from swarm.v1.copies_pb2 import CopyTransfer

from agent.volumes.capture import MAX_FROZEN, MAX_PASSES, SHORT, SYNC_TIMEOUT, Still, capture, has_reflinks, settle
from agent.volumes.transfer import Steps, Target, send
from agent.volumes.versions import write_list

log = logging.getLogger(__name__)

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
    took, settled_at = float("inf"), 0.0

    async def list_still_files() -> None:
        try:
            async with asyncio.timeout(None if changing else MAX_FROZEN):
                await write_list(source, settled_at, passes.listing, changing=changing)
        except TimeoutError as error:
            raise DeadlineExceeded(
                f"the files of the volume {start.volume} cannot be listed within {MAX_FROZEN:g} s"
            ) from error

    passes = _Passes(targets)
    try:
        for _ in range(MAX_PASSES):
            began = clock.monotonic()
            settled_at = await settle(source, clock)
            await write_list(source, settled_at, passes.listing, changing=True)
            about = CopyTransfer.Start(volume=start.volume, generation=start.generation)
            await passes.send(about, source, changing=True)
            took, before = clock.monotonic() - began, took
            if took <= SHORT or took > before / 2:
                break
        ahead = frozenset(targets) - frozenset(passes.problems)
        if scratch is not None and ahead and not changing:
            try:
                async with scratch() as directory:
                    if took > SLOW or await asyncio.to_thread(has_reflinks, source, directory):
                        moment = await capture(source, directory / "content", still, clock, list_still_files)
                        start.contents_at.CopyFrom(timestamp(moment.at))
                        await passes.send(start, directory / "content", changing=False)
                        return Round(moment.at, moment.froze, passes.sent, passes.problems, ahead)
            except ResourceExhausted as error:
                log.info("the rest of the volume %s is sent while its containers are frozen: %s", start.volume, error)
        at = clock.wall()
        start.contents_at.CopyFrom(timestamp(at))
        passes.begin(start, source, changing=changing)
        await passes.ready()
        async with still():
            began = clock.monotonic()
            await list_still_files()
            passes.go()
            await passes.read(SYNC_TIMEOUT if changing else MAX_FROZEN, spent=clock.monotonic() - began)
        froze = clock.monotonic() - began
        passes.confirm()
        await passes.finish()
    finally:
        await passes.cancel()
    return Round(at, 0.0 if changing else froze, passes.sent, passes.problems, ahead)


class _Passes:
    """Passes to several targets at once. A target that fails gets no further ones."""

    def __init__(self, targets: Mapping[str, Target]) -> None:
        self.listing = tempfile.TemporaryFile()  # noqa: SIM115  `cancel` closes it
        self.sent = 0
        self.problems: dict[str, SwarmError] = {}
        self._targets = targets
        self._running: dict[str, tuple[asyncio.Task[int], Steps]] = {}

    async def send(self, start: CopyTransfer.Start, source: Path, *, changing: bool) -> None:
        """A whole pass that no container waits for."""
        self.begin(start, source, changing=changing)
        self.go()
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

    def go(self) -> None:
        for _, steps in self._running.values():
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
        with self.listing:
            await cancelled(*(task for task, _ in self._running.values()))
