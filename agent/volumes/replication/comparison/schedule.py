"""Schedules this node's *comparisons*, one at a time. Each checks a copy of a volume against the volume, by checksums.

The node that uses a volume, its *primary node*, runs them. A copy lags until the next *round* of replication updates
it, so mismatches are checked again after that round. A *leftover* is the old files of a volume that a move or failover
left on this node; those are compared with the files that replaced them.

A comparison pauses between its batches, so the containers have the disk nine tenths of the time. If a move waits for a
comparison, that one is *urgent*: it runs first and does not pause.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol
from weakref import WeakKeyDictionary

from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import InUse, NotFound, SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.rules.volume_versions import contains, is_left_behind
from swarm.v1.types_pb2 import HeldVolume, Volume

from agent.volumes.copies import VolumeMetadata, copy_target_ids
from agent.volumes.replication.comparison.leftovers import OldFilesComparison
from agent.volumes.replication.comparison.sender import ChecksumComparison
from agent.volumes.store import VolumeStore

if TYPE_CHECKING:  # most hosts send no copies
    from agent.volumes.replication.capture import Quiesce
    from agent.volumes.replication.rounds import RoundResult
    from agent.volumes.replication.transfer import CopyTarget

log = logging.getLogger(__name__)

REST = 9  # times as long as a batch took
RETRY_DELAY = 10.0  # seconds after a failure
CHECK_INTERVAL = 60.0  # seconds until an idle node looks for a comparison that has become due
NEVER = float("inf")


class ComparisonJob(Protocol):
    """A comparison that runs in steps. It compares a copy with its volume, or a volume's old files with their replacements."""

    volume: str
    is_urgent: bool

    def has_work(self) -> bool: ...

    def steps(self) -> AsyncGenerator[None]: ...


@dataclass(frozen=True)
class _Failure:
    problem: str
    retry_at: float  # monotonic


@dataclass(eq=False)
class ComparisonScheduler:
    """Schedules the checksum comparisons between this node's volumes and their copies on other nodes.

    `changed` is called when a comparison has ended, or must wait for the next round of replication."""

    store: VolumeStore
    clock: Clock
    changed: Callable[[], None]

    def __post_init__(self) -> None:
        self._copies: dict[str, dict[str, ChecksumComparison]] = {}  # by the ids of the volume and of the copy's node
        self._volumes: Mapping[str, Volume] = {}  # by id
        self._leftovers: dict[str, tuple[object, ComparisonJob]] = {}  # by name, each with the state that it is about
        self._failures: WeakKeyDictionary[ComparisonJob, _Failure] = WeakKeyDictionary()
        self._wake = Pulse()

    # ---------------------------------------------------------------------------------------------------------- copies

    def update_volumes(self, volumes: Iterable[Volume]) -> None:
        """Drops the comparisons whose volume or copy is gone or was replaced. Marks a comparison as urgent if the volume is
        moving to the node with its copy.

        Call this with the volumes whose primary node is this one, whenever they may have changed."""
        self._volumes = {each.id: each for each in volumes if not each.home.conflict}
        self._copies = {id_: each for id_, each in self._copies.items() if id_ in self._volumes}
        for id_, comparisons in self._copies.items():
            primary = self._volumes[id_].home
            for node_id, each in list(comparisons.items()):
                each.set_moving(is_moving=node_id == primary.next_node_id)
                if each.generation != primary.generation or node_id not in copy_target_ids(self._volumes[id_]):
                    del comparisons[node_id]
        self._wake.beat()

    def add_checksum_reads_to_freeze(self, volume: Volume, quiesce: Quiesce) -> Quiesce:
        """Wraps `quiesce`, which stops the volume's writers during one round of replication.

        While they are stopped, the volume's comparisons read the parts of files that otherwise change too often to be
        compared."""
        comparisons = list(self._copies.get(volume.id, {}).values())
        for each in comparisons:
            each.before_round()

        @asynccontextmanager
        async def quiesced() -> AsyncIterator[None]:
            async with quiesce(), AsyncExitStack() as stack:
                for each in comparisons:
                    await stack.enter_async_context(each.reading_during_freeze())
                yield

        return quiesced

    async def after_round(
        self, volume: Volume, targets: Mapping[str, CopyTarget], made: RoundResult, began: float
    ) -> None:
        """Lets each comparison of the volume recheck its mismatches after a round of replication, whose result is `made`.
        Creates a comparison for each copy that has none yet.

        Call this before the volume's next round. `began` is the monotonic time at which the round began. The call can
        be cancelled."""
        name, primary = volume.spec.name, volume.home
        for node_id, target in targets.items():
            is_complete, record = node_id not in made.problems, made.comparisons.get(node_id)
            if record is None or not (is_complete or (node_id == primary.next_node_id and node_id in made.ahead)):
                continue
            comparisons = self._copies.setdefault(volume.id, {})
            known = comparisons.get(node_id)
            if known is None or known.record.session != record.session:
                known = ChecksumComparison(name, primary.generation, self.store.path(name), target, record, self.clock)
            comparisons[node_id], known.target = known, target  # its address may have changed
            async with self._recording_failure(known):
                await known.after_round(began, is_complete=is_complete)
        self.update_volumes(self._volumes.values())

    def next_round_due_at(self, volume: Volume) -> float:
        """The monotonic time at which the comparison for a move needs another round of replication. NEVER if it needs
        none."""
        comparison = self._comparison_for_move(volume)
        return self._retry_at(comparison) if comparison is not None and comparison.awaits_round else NEVER

    def is_destination_verified(self, volume: Volume) -> bool:
        """Whether the copy on the destination of the volume's move was compared for this move, and matches."""
        return (comparison := self._comparison_for_move(volume)) is not None and comparison.is_done

    def add_move_progress(self, held: HeldVolume) -> None:
        """Adds the progress of the comparison for a move to `held`, this node's report of the volume."""
        volume = self._volumes.get(held.volume_id)
        if volume is not None and (comparison := self._comparison_for_move(volume)) is not None:
            held.compared_bytes = comparison.compared_bytes
            held.compared_with = volume.home.next_node_id if comparison.is_done else ""
            if (failure := self._failures.get(comparison)) and not volume.home.HasField("leaving_since"):
                held.problem = held.problem or failure.problem

    def _comparison_for_move(self, volume: Volume) -> ChecksumComparison | None:
        comparison = self._copies.get(volume.id, {}).get(volume.home.next_node_id)
        return comparison if comparison is not None and comparison.is_urgent else None

    # ------------------------------------------------------------------------------------------------------- leftovers

    async def schedule_old_file_comparisons(self) -> None:
        """Schedules a checksum comparison for the old files of each volume that a move or failover has left on this node.

        The old files are compared with the files that replaced them. They are compared again only if they change, or if this
        node's copy of the volume has passed another comparison with the volume. Call this regularly."""
        store = self.store
        wanted = {
            aside: (name, store.path(name), self._remove_duplicate_if_unused)
            for aside, name in store.duplicates.items()
        }
        states: dict[str, object] = dict.fromkeys(wanted)
        for about, state in await asyncio.to_thread(self._old_files_with_verified_copy):
            name = about.volume
            wanted[name], states[name] = (
                (name, store.copies.complete_directory(name), partial(self._mark_as_compared, about)),
                state,
            )
        known = {old: each for old, each in self._leftovers.items() if old in states and each[0] == states[old]}
        for old in wanted.keys() - known.keys():
            name, successor, if_same = wanted[old]
            known[old] = states[old], OldFilesComparison(name, store.path(old), successor, partial(if_same, old))
            self._wake.beat()
        self._leftovers = known

    def _old_files_with_verified_copy(self) -> Iterable[tuple[VolumeMetadata, object]]:
        """Finds the volumes for which this node has both old contents and a newer, verified copy.

        A copy is verified if its last comparison with the volume ended without differences. Returns the metadata of each
        volume's old contents, with a value that changes when they must be compared again."""
        found = []
        for about in self.store.metadata_of_own_volumes():
            if is_left_behind(about) and not about.compared:
                copy, result = (
                    self.store.copies.metadata(about.volume),
                    self.store.copies.comparison_record(about.volume).result,
                )
                is_verified = seconds_of(result.finished_at) > seconds_of(result.found_at) and not result.differing
                if is_verified and copy is not None and contains(copy.version, about.version):
                    found.append((about, (about.version, result.finished_at)))
        return found

    async def _mark_as_compared(self, compared: VolumeMetadata, name: str) -> None:
        await asyncio.to_thread(self.store.history.mark_as_compared, name, compared.version)
        self.store.swarm.changed()

    async def _remove_duplicate_if_unused(self, aside: str) -> None:
        """Removes the volume `aside`, which holds old files that a comparison has shown to be redundant.

        It keeps that volume if a container uses it, or may have written to it."""
        self.store.duplicates.pop(aside, None)
        if self.store.history.read(aside) is None:  # or a container may have written to it
            with suppress(InUse, NotFound):
                await self.store.remove(aside)

    # --------------------------------------------------------------------------------------------------------- running

    async def run(self) -> None:
        """Works on the comparisons that are due, one at a time, until cancelled."""
        while True:
            if (job := self._next_job()) is None:
                retries = (each.retry_at - self.clock.monotonic() for each in self._failures.values())
                await self._wake.wait_until(
                    self._next_job, min([CHECK_INTERVAL, *(each for each in retries if each > 0)])
                )
                continue
            async with self._recording_failure(job):
                await self._run_job_until_done_or_preempted(job)
            self.changed()

    async def _run_job_until_done_or_preempted(self, job: ComparisonJob) -> None:
        async with aclosing(job.steps()) as steps:
            began = self.clock.monotonic()
            async for _ in steps:
                self._failures.pop(job, None)
                if not job.is_urgent:
                    rest = REST * (self.clock.monotonic() - began)
                    await self._wake.wait_until(lambda: (self._next_job() or job).is_urgent, rest)
                if self._next_job() is not job:
                    return
                began = self.clock.monotonic()

    def _next_job(self) -> ComparisonJob | None:
        staying = (id_ for id_, each in self._volumes.items() if not each.home.HasField("leaving_since"))
        jobs: list[ComparisonJob] = [job for _, job in self._leftovers.values()]
        jobs += (each for id_ in staying for each in self._copies.get(id_, {}).values())
        now = self.clock.monotonic()
        ready = (each for each in jobs if self._retry_at(each) <= now and each.has_work())
        return max(ready, key=lambda each: each.is_urgent, default=None)

    def _retry_at(self, job: ComparisonJob) -> float:
        return self._failures[job].retry_at if job in self._failures else -NEVER

    @asynccontextmanager
    async def _recording_failure(self, job: ComparisonJob) -> AsyncIterator[None]:
        try:
            yield
        except (SwarmError, OSError, RuntimeError) as error:  # the last if the host has no thread left
            raise_if_cancelled()
            problem = f"its checksums cannot be compared: {str(error) or 'the disk hangs'}"
            if job not in self._failures or self._failures[job].problem != problem:
                log.warning("the check of the volume %s for damage will be retried, because %s", job.volume, problem)
            self._failures[job] = _Failure(problem, self.clock.monotonic() + RETRY_DELAY)
        else:
            self._failures.pop(job, None)
