"""The leader's loop that carries out releases. Its writes queue with those of the API's calls."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

from swarm.audit.calls import acting_for
from swarm.errors import AlreadyExists, Conflict, OutcomeUnknown, Unavailable

from orchestrator.api.calls import WRITE_TIMEOUT, Calls
from orchestrator.releases.history import Commits, reap
from orchestrator.releases.progression import RECHECK, advance, unfinished_stacks
from orchestrator.store import kinds
from orchestrator.store.threads import in_thread

PAUSE = 0.02  # seconds between two rounds, at least
PAUSE_FACTOR = 4  # times the duration of a round, so that a large update leaves the leader time for other work
IDLE_PAUSE = 1.0  # seconds between two searches for garbage


class ReleaseLoops(Calls):
    """A part of `ControlService`."""

    async def carry_out_releases(self) -> None:
        """Runs until cancelled."""
        while True:
            with self.store.changes(kinds.RELEASE) as watch:
                while not unfinished_stacks(self.store.snapshot()):
                    await watch.next()
            with self.store.changes(kinds.RELEASE, kinds.SERVICE, kinds.TASK) as watch:
                began, waits = self.clock.monotonic(), [RECHECK]
                waits += [await self._advance(name) for name in unfinished_stacks(self.store.snapshot())]
                await asyncio.sleep(min(RECHECK, max(PAUSE, PAUSE_FACTOR * (self.clock.monotonic() - began))))
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(waits)):
                        await watch.next()

    async def reap_releases(self) -> None:
        """Runs until cancelled."""
        watched = (kinds.RELEASE, kinds.RELEASE_FILE, kinds.SERVICE, kinds.NETWORK, kinds.SECRET, kinds.CONFIG)
        with self.store.changes(*watched) as watch:
            while True:
                async with self._writing:
                    decision = await in_thread(self.store.snapshot(), partial(reap, now=self.clock.wall()))
                    with suppress(OutcomeUnknown, Unavailable):  # the next leader repeats it
                        await self.transactions.commit_in_parts(decision.changes)
                await asyncio.sleep(IDLE_PAUSE)
                with suppress(TimeoutError):
                    async with asyncio.timeout(decision.wake_at and decision.wake_at - self.clock.wall()):
                        await watch.next()

    async def _advance(self, name: str) -> float:
        """Takes all steps that are due. Returns the seconds until the next look."""
        with suppress(AlreadyExists, Conflict, OutcomeUnknown, Unavailable):  # the next round decides again
            while True:
                async with self._writing:
                    decide = partial(advance, name=name, now=self.clock.wall(), ids=self.ids)
                    commits, wait = await in_thread(self.store.snapshot(), decide)
                    for release in self.store.snapshot().releases.of_stack(name)[-1:]:
                        with acting_for(release.actor):
                            await self._commit(commits)
                if not commits:
                    return wait
        return RECHECK

    async def _commit(self, commits: Commits, request_id: str = "") -> None:
        for changes in commits:
            is_last = changes is commits[-1]
            await self.transactions.commit(changes, request_id=request_id if is_last else "", timeout=WRITE_TIMEOUT)
