"""Carries out releases on the leader. Each has its own asyncio task, so the errors of one release delay no other."""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from swarm.audit.calls import acting_for
from swarm.basics.clock import Clock
from swarm.basics.errors import OutcomeUnknown, SwarmError, Unavailable
from swarm.basics.ids import IdSource
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.retry import Backoff, retry
from swarm.concurrency.supervision import ROUTINE, Errors, Supervisor

from orchestrator.core.store import Snapshot, Store, Transactions, kinds
from orchestrator.core.store.jobs import ObjectJob, run_jobs
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.features.delivery.releases.history import Commits, remove_unused_files_and_stack_records
from orchestrator.features.delivery.releases.progression import (
    RECHECK,
    ReleaseStep,
    advance,
    fail_stuck_release,
    needs_leader,
)
from orchestrator.stacks.states import is_finished

log = logging.getLogger(__name__)

PAUSE = 0.02  # seconds between two rounds, at least
PAUSE_FACTOR = 4  # times the duration of a round, so that a large update leaves the leader time for other work
IDLE_PAUSE = 1.0  # seconds between two searches for garbage
STEP_RETRIES = Backoff(first=0.05, maximum=1.5, attempts=12)  # about 8 s; the control loop causes a few conflicts
NODE_RETRIES = Backoff(first=2.0, maximum=30.0, attempts=6)  # 30 to 60 s, which outlast a restart of swarmd


@dataclass(eq=False)
class ReleaseRunner:
    """Carries out releases on the leader, and commits their transactions.

    `writing` is the API's write lock, so releases and API calls write one after another."""

    store: Store
    transactions: Transactions
    writing: asyncio.Lock
    clock: Clock
    ids: IdSource
    rng: random.Random

    async def run(self, supervisor: Supervisor) -> None:
        """Runs one job for each release that needs the leader, until cancelled."""
        await run_jobs(self.store, [kinds.RELEASE], self._release_jobs, supervisor)

    def _release_jobs(self, snapshot: Snapshot) -> Iterator[ObjectJob]:
        for release in snapshot.releases:
            if needs_leader(snapshot, release, self.clock.wall()):
                yield ObjectJob(
                    f"release {release.number} of {release.stack}", partial(self._run_release, release.id), release.id
                )

    async def _run_release(self, release_id: str) -> None:
        while release := self.store.snapshot().releases.get(release_id):
            if not needs_leader(self.store.snapshot(), release, self.clock.wall()):
                break
            if is_finished(release):
                await asyncio.sleep(await self.advance(release_id))
                continue
            with self.store.changes(kinds.RELEASE, kinds.STACK, kinds.SERVICE, kinds.TASK) as watch:
                began = self.clock.monotonic()
                wait = await self.advance(release_id)
                await asyncio.sleep(min(RECHECK, max(PAUSE, PAUSE_FACTOR * (self.clock.monotonic() - began))))
                await watch.next_within(wait)

    async def advance(self, release_id: str) -> float:
        """Takes steps of the release until it has nothing more to commit. If a step keeps raising errors, the release is
        marked as failed.

        Returns the seconds until this method should be called again."""
        take = partial(self._take_step, release_id, advance)
        try:
            while (step := await self.retry(take, on=(Exception,), backoff=STEP_RETRIES)).commits:
                pass
        except Exception as error:
            trace = None if isinstance(error, SwarmError) else error
            log.error("release %s cannot continue: %s", release_id, error, exc_info=trace)
            with suppress(SwarmError):  # the next attempt tries both again
                await self._take_step(release_id, partial(fail_stuck_release, error=error))
            return RECHECK
        return step.wait

    async def _take_step(self, release_id: str, decide: Callable[..., ReleaseStep]) -> ReleaseStep:
        async with self.writing:
            snapshot = self.store.snapshot()
            if (release := snapshot.releases.get(release_id)) is None:
                return ReleaseStep([])
            with suppress(OutcomeUnknown, Unavailable):  # the managers have a problem, and the release has none
                decide = partial(decide, release=release, now=self.clock.wall(), ids=self.ids)
                step = await run_scan_in_thread_if_large(snapshot, decide, about=release)
                with acting_for(release.actor):
                    await self.commit(step.commits)
                return step
            return ReleaseStep([])

    async def retry[T](
        self, work: Callable[[], Awaitable[T]], on: Errors = ROUTINE, backoff: Backoff = NODE_RETRIES
    ) -> T:
        """Calls `work`, and retries it with backoff after the errors in `on`. Raises the last error if all attempts fail."""
        report = partial(log.debug, "a step of a release or clone has failed, and is retried: %s")
        return await retry(work, backoff=backoff, rng=self.rng, on=on, report=report)

    async def write(self, decide: Callable[[Snapshot], Commits]) -> bool:
        """Takes the write lock, and commits the transactions that `decide` returns. Returns whether it wrote something."""
        async with self.writing:
            commits = list(filter(None, await run_scan_in_thread_if_large(self.store.snapshot(), decide)))
            await run_shielded(self.commit(commits))  # the first transaction may end the caller's job
            return bool(commits)

    async def commit(self, commits: Commits, request_id: str = "") -> None:
        """Commits the transactions in order. The caller must hold `writing`."""
        for changes in commits:
            await self.transactions.commit(changes, request_id=request_id if changes is commits[-1] else "")

    async def reap(self) -> None:
        """Removes the stored secrets and configs that no release uses, and the records of empty stacks. Runs until
        cancelled."""
        watched = (kinds.RELEASE, kinds.RELEASE_FILE, kinds.SERVICE, kinds.NETWORK, kinds.SECRET, kinds.CONFIG)
        with self.store.changes(*watched) as watch:
            while True:
                async with self.writing:
                    decision = await run_scan_in_thread_if_large(
                        self.store.snapshot(), partial(remove_unused_files_and_stack_records, now=self.clock.wall())
                    )
                    with suppress(OutcomeUnknown, Unavailable):  # the next leader repeats it
                        await self.transactions.commit_in_parts(decision.changes)
                await asyncio.sleep(IDLE_PAUSE)
                await watch.next_within(decision.wake_at and decision.wake_at - self.clock.wall())
