"""The leader's control loop. It passes events to `ControlCore` and commits the changes that the core decides.

A *round* is one such decision and its commit. The loop waits for the next event or the core's next wake-up time. It never
polls. If a transaction conflicts with another write, the core decides again from the newest snapshot. The loop exits when
this manager no longer leads. The next leader starts a new loop and needs nothing from the old one.

Most rounds are short. But some look at all slots of a service, or at everything. The core decides such large rounds on a
thread, so heartbeats and the API are not blocked. After a long round that changes little, the loop pauses for as long as the
round took. Otherwise, in an update of many tasks, each status report would start another round, and they would saturate the
CPU.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from swarm.basics.clock import Clock
from swarm.basics.errors import (
    AlreadyExists,
    Conflict,
    InternalError,
    OutcomeUnknown,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)
from swarm.basics.ids import IdSource

from orchestrator.core.controllers.core import ControlCore
from orchestrator.core.store import Decision, Events, Store, Transactions, Watch
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.core.store.threads import LARGE
from orchestrator.core.store.transactions import MANY_CHANGES

BARRIER_TIMEOUT = 10.0  # seconds
RETRY_DELAY = 0.5  # seconds before a retry if the disk or the queue was full
LONG_ROUND = 0.02  # seconds
MAX_PAUSE = 0.15  # seconds
MAX_CONFLICTS = 1000  # in a row; more means that the decision can never be committed

log = logging.getLogger(__name__)

type RoundObserver = Callable[[int, float], None]  # (changes, seconds from the decision to its commit)


@dataclass(eq=False)
class ControlLoop:
    """Runs controllers, allocator and scheduler on the leader. Calls `observer` after each committed round (metrics)."""

    store: Store
    transactions: Transactions
    clock: Clock
    new_id: IdSource
    observer: RoundObserver = lambda changes, seconds: None
    retry_delay: float = RETRY_DELAY
    faults: Faults = STRICT

    def __post_init__(self) -> None:
        self._pause_until = 0.0
        self._snapshot = self.store.snapshot()  # the newest one that the core was notified of

    async def run(self) -> None:
        """Decides and commits rounds until this manager no longer leads. Start it when the new leader is `ready`."""
        core = ControlCore(self.new_id, faults=self.faults)
        self._snapshot, watch = self.store.watch()
        with watch:
            core.touch_all(self._snapshot)
            while await self._run_rounds(core, watch):
                await self._wait_for_work(core, watch)
        log.info("the control loop stops: this manager is no longer the leader")

    async def _run_rounds(self, core: ControlCore, watch: Watch) -> bool:
        """Decides and commits until there is nothing left to change. Returns False if this manager no longer leads."""
        conflicts = 0
        while True:
            if (rest := self._pause_until - self.clock.monotonic()) > 0:
                await asyncio.sleep(rest)
            began = self.clock.monotonic()
            decision = await self._decide_round(core, watch.take())
            if not decision.changes:
                return True
            try:
                await self.transactions.commit_in_parts(decision.changes)
            except (Conflict, AlreadyExists) as error:
                # AlreadyExists: another service published a port that this round had chosen.
                core.repeat_last_round()
                conflicts += 1
                log.debug("retrying the round after a conflict: %s", error)
                if conflicts > MAX_CONFLICTS:
                    what = f"the control loop's changes had more than {MAX_CONFLICTS} conflicts in a row"
                    raise InternalError(f"{what}, which is probably a bug; please report it: {error}") from error
            except (OutcomeUnknown, ResourceExhausted, Unavailable) as error:
                core.repeat_last_round()
                if not await self._wait_to_retry_commit(error):
                    return False
            else:
                conflicts = 0
                self.observer(len(decision.changes), self.clock.monotonic() - began)

    async def _wait_to_retry_commit(self, error: SwarmError) -> bool:
        """Waits until the loop may try again after a failed commit. Returns False if this manager no longer leads.

        If the commit's outcome is unknown, its entry may still be applied. So this waits for a Raft barrier, after
        which the snapshot shows whether it was."""
        unsure = isinstance(error, OutcomeUnknown)
        while self.transactions.may_write():
            if unsure:
                try:
                    await self.transactions.barrier(timeout=BARRIER_TIMEOUT)
                except SwarmError as failure:
                    error = failure
                else:
                    return True
            log.warning("cannot write to the Raft log, so no tasks are scheduled until a retry succeeds: %s", error)
            await asyncio.sleep(self.retry_delay)  # no event signals that there is room again
            if not unsure:
                return self.transactions.may_write()
        return False

    async def _decide_round(self, core: ControlCore, events: Events | None) -> Decision:
        if events is not None:
            self._snapshot = events.snapshot
            if events.changes is None:
                core.touch_all(events.snapshot)
            else:
                core.touch(events.snapshot, events.changes)
        snapshot, now, steady = self._snapshot, self.clock.wall(), self.clock.monotonic()
        if core.estimate_round_size(snapshot, now) < LARGE:
            decision = core.decide(snapshot, now, steady)
        else:
            decision = await asyncio.to_thread(core.decide, snapshot, now, steady)
        took = self.clock.monotonic() - steady
        if took >= LONG_ROUND and len(decision.changes) < MANY_CHANGES:
            self._pause_until = steady + took + min(took, MAX_PAUSE)
        return decision

    async def _wait_for_work(self, core: ControlCore, watch: Watch) -> None:
        """Waits for the next event or the core's next wake-up time."""
        wake_at = core.wake_at()
        timeout = None if wake_at is None else max(0.0, wake_at - self.clock.wall())
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await watch.wait()
