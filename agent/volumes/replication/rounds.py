"""Runs one *round* of replication: it copies a volume to other nodes, as the volume is at one moment.

A *pass* is one run of rsync. A *partial* pass sends only the files that have changed since the pass before it.

A round first sends the differences while containers run. Then this node makes a *capture*, a local copy of the files that
have changed since. The containers are frozen (paused) while the last of these files are captured. Afterwards a partial pass
sends the capture.

* Large files that keep changing bypass rsync. The partial pass sends their changed blocks (`blocks.patches`).
* Without disk space for a capture, passes are repeated until little is left. Then containers are frozen while rsync reads
  the rest. The same happens if a partial pass does not result in the right files.
* If the last pass shows that the freeze would take too long, the round fails without freezing.
"""

import asyncio
import logging
import math
import secrets
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import Conflict, DeadlineExceeded, InternalError, ResourceExhausted, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait, run_shielded
from swarm.v1.copies_pb2 import ComparisonRecord, CopyTransfer

from agent.volumes.blocks.patches import BlockPatches, PatchBaseline
from agent.volumes.file_lists import largest_files_without_hard_links, write_list
from agent.volumes.listing import SettledFiles
from agent.volumes.replication.capture import (
    LIMITS,
    MAX_PASSES,
    SYNC_TIMEOUT,
    Capture,
    Limits,
    Quiesce,
    freeze_too_long_error,
    sync_running_writes,
)
from agent.volumes.replication.transfer import CopyTarget, PassState, send

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class RoundResult:
    """The result of one round of replication, which copies a volume to other nodes."""

    contents_at: float  # seconds since the epoch
    froze: float  # seconds
    sent: int  # bytes
    problems: Mapping[str, SwarmError] = field(default_factory=dict)  # node id → why it has no new copy
    ahead: frozenset[str] = frozenset()  # the nodes that got all passes before the freeze
    comparisons: Mapping[str, ComparisonRecord] = field(default_factory=dict)  # of the nodes that took a pass


async def copy_round(
    start: CopyTransfer.Start,
    source: Path,
    targets: Mapping[str, CopyTarget],
    quiesce: Quiesce,
    clock: Clock,
    *,
    changing: bool = False,
    is_unused: bool = False,
    scratch: Callable[[], AbstractAsyncContextManager[Path]] | None = None,
    baseline: PatchBaseline | None = None,
    limits: Limits = LIMITS,
) -> RoundResult:
    """Copies `source` to all `targets`, which are keyed by node id. Raises SwarmError if the files cannot be quiesced
    or captured.

    * `start` names the volume.
    * `quiesce()` is a context in which no container changes the files.
    * `changing` says that files may change after all, because `quiesce` only runs the user's `before` command in the
      containers instead of freezing them.
    * `is_unused` says that no container gets the volume during the whole round. That is also assumed if `start.left_at`
      is set, which marks the last round before the volume leaves this node.
    * `scratch` makes a directory for a local capture of the last changes.
    * `baseline` tracks the changed blocks of large files. Pass the same one to each round of a volume."""
    passes = _ParallelPasses(targets)
    round_steps = _RoundSteps(start, source, passes, quiesce, clock, changing, limits, baseline or PatchBaseline())
    try:
        if is_unused or start.HasField("left_at"):
            await round_steps.send_unused_volume()
            ahead = frozenset(passes.remaining_targets())
        else:
            if scratch is not None and not changing:
                await round_steps.track_large_files()
            await round_steps.send_while_containers_run(until_exact=scratch is not None and not changing)
            ahead = frozenset(passes.remaining_targets())
            if scratch is not None and not changing:
                await round_steps.try_to_send_from_capture(scratch)
            if passes.remaining_targets():
                await round_steps.send_while_frozen()
    finally:
        with passes.listing:
            await passes.cancel()
    froze = 0.0 if changing else round_steps.froze
    return RoundResult(round_steps.at, froze, passes.sent, passes.problems, ahead, passes.comparisons)


@dataclass
class _RoundSteps:
    """The steps and the state of one round of replication. `copy_round` chooses which steps run."""

    start: CopyTransfer.Start
    source: Path
    passes: _ParallelPasses
    quiesce: Quiesce
    clock: Clock
    changing: bool
    limits: Limits
    baseline: PatchBaseline
    moment: str = field(default_factory=lambda: secrets.token_hex(8))  # joins a partial pass to the one before
    settled: SettledFiles = field(default_factory=SettledFiles)
    took: float = math.inf  # seconds of the last pass ahead
    expected: float = 0.0  # the same without the sync, so about those of a frozen pass
    at: float = 0.0  # when the files were quiesced
    froze: float = 0.0  # seconds
    obstacle: str = ""  # why there was no capture

    async def send_unused_volume(self) -> None:
        """Sends a volume that nothing uses. Nothing writes meanwhile, so one pass is enough, however long it takes."""
        async with self.quiesce():
            await self._sync_disk_and_write_file_list()
            self.at = self.clock.wall()
            await self.passes.send(self._start_message_of_last_pass(), self.source)

    async def track_large_files(self) -> None:
        """Starts or continues to track the changed blocks of the volume's largest files, so that rsync need not read
        them."""
        paths = await largest_files_without_hard_links(self.source, self.limits.large_bytes, self.limits.max_followed)
        try:
            await run_shielded(asyncio.to_thread(self.baseline.track_files, self.source, paths))
        except OSError as error:
            raise InternalError(f"the volume {self.start.volume} cannot be copied: {error}") from error
        self.passes.base, self.passes.patched = self.baseline.moment, self.baseline.recently_patched_files()

    async def send_while_containers_run(self, *, until_exact: bool = False) -> None:
        """Repeats rsync passes while the containers run, until little is left to send.

        With `until_exact`, it also stops after a pass in which rsync copied every file. A partial pass can then send
        the rest."""
        start = deepcopy(self.start)
        start.moment = self.moment
        start.ClearField("contents_at")
        for _ in range(MAX_PASSES):
            began = self.clock.monotonic()
            synced = await self._sync_disk_and_write_file_list()
            await self.passes.send(start, self.source, changing=True)
            self.expected = self.clock.monotonic() - synced
            self.took, before = self.clock.monotonic() - began, self.took
            is_exact = not self.passes.missed_files
            if (until_exact and is_exact) or self.took <= self.limits.short_pass or self.took > before / 2:
                break

    async def try_to_send_from_capture(self, scratch: Callable[[], AbstractAsyncContextManager[Path]]) -> None:
        """Completes the copies: it saves the last changes locally while the containers are briefly frozen, and then sends
        them.

        If that fails, it runs rsync again while the containers run, so that little is left for `send_while_frozen`."""
        passes = self.passes
        targets, unsent = passes.remaining_targets(), passes.patched
        passes.patched = ()
        is_worthwhile = not passes.missed_files
        if not targets or not (is_worthwhile or unsent):
            return
        try:
            if is_worthwhile:
                async with scratch() as directory:
                    await self._capture_and_send(directory, unsent)
        except ResourceExhausted as error:
            log.info(
                "the containers of the volume %s stay paused while its last changes are sent, "
                "because a disk has no room to store those changes first: %s",
                self.start.volume,
                error,
            )
            self.obstacle = str(error)
        for id_ in targets:
            if isinstance(passes.problems.get(id_), Conflict):
                log.info(
                    "rsync checks the whole volume %s again, because sending only its last changes failed: %s",
                    self.start.volume,
                    passes.problems.pop(id_),
                )
        if passes.remaining_targets():
            await self.send_while_containers_run()

    async def _capture_and_send(self, directory: Path, unsent: Sequence[bytes]) -> None:
        passes = self.passes
        with closing(BlockPatches(self.baseline, directory)) as patches:
            async with Capture(
                self.source, directory, self.clock, passes.listing, self.limits, whole=False, patches=patches
            ) as capture:
                await capture.prepare(unsent)
                self.at = self.clock.wall()
                async with self._timed_freeze():
                    await capture.copy_last_changes()
                await capture.build(directory / "content")
            await passes.send(
                self._start_message_of_last_pass(self.moment), directory / "content", partial=True, patches=patches
            )
        passes.done = set(passes.remaining_targets())
        if passes.done:
            self.baseline.mark_as_sent(self.moment)

    async def send_while_frozen(self) -> None:
        """Completes the copies with a last run of rsync, while the containers are frozen or their `before` command is in
        effect."""
        passes, limit = self.passes, SYNC_TIMEOUT if self.changing else self.limits.max_frozen
        if self.expected > limit and not self.changing:
            refusal = await freeze_too_long_error(self.source, self.limits, self.expected, self.obstacle)
            passes.problems.update(dict.fromkeys(passes.remaining_targets(), refusal))
            return
        self.at = self.clock.wall()
        passes.begin(self._start_message_of_last_pass(), self.source, changing=self.changing)
        await passes.wait_until_ready()
        async with self._timed_freeze():
            began = self.clock.monotonic()
            try:
                async with asyncio.timeout(limit):
                    await write_list(self.source, self.settled, passes.listing)
            except TimeoutError as error:
                raise DeadlineExceeded(
                    f"the files of the volume {self.start.volume} cannot be listed within {limit:g} s; "
                    "give it a faster disk, or split it into several volumes"
                ) from error
            passes.start_reading()
            await passes.wait_until_read_or_cancel(limit, spent=self.clock.monotonic() - began)
        passes.confirm_files_valid()
        await passes.finish()

    @asynccontextmanager
    async def _timed_freeze(self) -> AsyncIterator[None]:
        async with self.quiesce():
            began = self.clock.monotonic()
            yield
        self.froze += self.clock.monotonic() - began

    async def _sync_disk_and_write_file_list(self) -> float:
        """Syncs the disk, and lists the volume's files. Returns the monotonic time at which the sync ended."""
        self.settled = await sync_running_writes(self.source, self.clock, self.limits)
        synced = self.clock.monotonic()
        await write_list(self.source, self.settled, self.passes.listing)
        return synced

    def _start_message_of_last_pass(self, moment: str = "") -> CopyTransfer.Start:
        """Builds the first message of the round's last pass. Its `contents_at` tells the receiver that the copy is then
        complete."""
        last = deepcopy(self.start)
        last.moment = moment
        last.contents_at.CopyFrom(timestamp(self.at))
        return last


class _ParallelPasses:
    """Runs each rsync pass to several target nodes at once. A target that fails gets no further passes."""

    def __init__(self, targets: Mapping[str, CopyTarget]) -> None:
        self.listing = tempfile.TemporaryFile()  # noqa: SIM115  `copy_round` closes it
        self.sent = 0
        self.problems: dict[str, SwarmError] = {}
        self.comparisons: dict[str, ComparisonRecord] = {}
        self.done: set[str] = set()
        self.missed_files = False  # of the last passes; see `PassState`
        self.base = ""  # for the next passes; see `PassState`
        self.patched: Sequence[bytes] = ()
        self._targets = targets
        self._running: dict[str, tuple[asyncio.Task[int], PassState]] = {}

    def remaining_targets(self) -> list[str]:
        """The ids of the nodes that get the next pass: they have neither failed nor got a complete copy."""
        return [id_ for id_ in self._targets if id_ not in self.problems and id_ not in self.done]

    async def send(
        self,
        start: CopyTransfer.Start,
        source: Path,
        *,
        changing: bool = False,
        partial: bool = False,
        patches: BlockPatches | None = None,
    ) -> None:
        """Runs one complete rsync pass to all remaining targets. The files are read at once, without waiting for a freeze
        of the containers."""
        self.begin(start, source, changing=changing, partial=partial, patches=patches)
        self.start_reading()
        self.confirm_files_valid()
        await self.finish()

    def begin(
        self,
        start: CopyTransfer.Start,
        source: Path,
        *,
        changing: bool,
        partial: bool = False,
        patches: BlockPatches | None = None,
    ) -> None:
        """Connects to each remaining target for one rsync pass. No file is read before `start_reading`."""
        for id_ in self.remaining_targets():
            steps = PassState(self.listing, partial, patches, self.base, self.patched)
            work = send(self._targets[id_], start, source, steps, changing=changing)
            self._running[id_] = asyncio.create_task(work), steps

    async def wait_until_ready(self) -> None:
        """Waits until all targets are ready, or have failed."""
        for _, steps in self._running.values():
            await steps.ready.wait()

    def start_reading(self) -> None:
        """Lets the running passes start to read the files."""
        for _, steps in self._running.values():
            steps.go.set()

    def confirm_files_valid(self) -> None:
        """Tells the running passes that the files they read are valid, so that the receivers may keep them as the
        copy."""
        for _, steps in self._running.values():
            steps.valid.set()

    async def wait_until_read_or_cancel(self, timeout: float, spent: float) -> None:
        """Waits until all passes have read the files. The limit is `timeout` seconds, of which `spent` have passed.

        A pass that exceeds the limit is cancelled, and a problem is recorded for its target."""
        try:
            async with asyncio.timeout(timeout - spent):
                for _, steps in self._running.values():
                    await steps.read.wait()
        except TimeoutError:
            for id_, (task, steps) in list(self._running.items()):
                if not steps.read.is_set():
                    del self._running[id_]
                    await cancel_and_wait(task)
                    self.problems[id_] = DeadlineExceeded(
                        f"{self._targets[id_].name} did not receive the last changes of the volume within {timeout:g} s; "
                        "check its disk and the network to it"
                    )

    async def finish(self) -> None:
        """Waits until the running passes have ended, and records the bytes sent or the error of each."""
        for id_, (task, steps) in self._running.items():
            try:
                self.sent += await task
                self.comparisons[id_] = steps.comparison
            except SwarmError as error:
                self.problems[id_] = error
        succeeded = [steps for id_, (_, steps) in self._running.items() if id_ not in self.problems]
        self.missed_files = any(steps.missed_files for steps in succeeded)
        self._running = {}

    async def cancel(self) -> None:
        running, self._running = self._running, {}
        await cancel_and_wait(*(task for task, _ in running.values()))
