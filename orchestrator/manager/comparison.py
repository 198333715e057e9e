"""Compares the state of each manager with the leader's. It only reports, and writes nothing to the log.

The leader records its own states while it asks a follower. The follower hashes its newest state, and names that index. The
leader then hashes the state that it had at the same index. So they agree on an index without stopping any write.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import grpc
from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import SwarmError, Unavailable, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.v1.raft_pb2 import HashStateRequest, ManagerTime, ManagerTimeRequest, StateHashes
from swarm.v1.raft_pb2_grpc import ManagerStateServicer, ManagerStateStub

from orchestrator.core.consensus import Consensus, Member
from orchestrator.core.store import Store
from orchestrator.core.store.hashes import METHOD, Difference, differing_kinds, hashes_by_kind
from orchestrator.core.store.store import MAX_RECORDED
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.features.findings.finding import ManagerStateComparison

log = logging.getLogger(__name__)

FIRST_DELAY = 10.0  # seconds in which a new leader has more urgent work
PERIOD = 60.0  # seconds
TIMEOUT = 10.0  # seconds for one manager
CATCH_UP_POLL = 0.02  # seconds; an entry that changes nothing wakes no watch

type Ask = Callable[[Member, HashStateRequest], Awaitable[StateHashes]]


class _OtherVersion(Unavailable):
    """The other manager runs another version, so its hashes are not comparable."""


class ManagerStateService(ManagerStateServicer):
    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def GetTime(self, request: ManagerTimeRequest, context: Any) -> ManagerTime:
        return ManagerTime(now=timestamp(self._clock.wall()))

    async def Hash(self, request: HashStateRequest, context: Any) -> StateHashes:
        for _ in range(round(TIMEOUT / 2 / CATCH_UP_POLL)):
            if (snapshot := self._store.snapshot()).index >= request.min_index:
                return StateHashes(
                    method=METHOD,
                    index=snapshot.index,
                    hashes=await run_scan_in_thread_if_large(snapshot, hashes_by_kind),
                )
            await asyncio.sleep(CATCH_UP_POLL)
        raise Unavailable("it lags behind the leader")


async def ask_hashes(channel: grpc.aio.Channel, request: HashStateRequest) -> StateHashes:
    """Asks another manager for the hashes of its state. Raises SwarmError."""
    try:
        return await ManagerStateStub(channel).Hash(request, timeout=TIMEOUT)
    except grpc.aio.AioRpcError as error:
        raise_if_cancelled()
        raise from_rpc(error, "the manager") from error


@dataclass(eq=False)
class StateComparer:
    """Runs on the leader, and keeps `results` up to date for the findings."""

    store: Store
    consensus: Consensus
    ask: Ask
    results: dict[Member, ManagerStateComparison]

    async def run(self) -> None:
        try:
            await asyncio.sleep(FIRST_DELAY)
            while True:
                await self.compare_all()
                await asyncio.sleep(PERIOD)
        finally:
            self.results.clear()

    async def compare_all(self) -> None:
        """Publishes the results together. Those of two rounds could make a majority for the wrong state."""
        results = {}
        for each in self.consensus.status().members:
            if not each.leader and not each.learner:
                before = self.results.get(each.member, ManagerStateComparison())
                unknown = ManagerStateComparison(before.difference or None)  # only a difference outlasts its round
                results[each.member] = await self._attempt(each.member, before) if each.reachable else unknown
        self.results.clear()
        self.results.update(results)

    async def _attempt(self, member: Member, before: ManagerStateComparison) -> ManagerStateComparison:
        try:
            found = await self._compare(member)
        except SwarmError as error:
            is_other_version = isinstance(error, _OtherVersion)
            earlier = before.misses if is_other_version == before.is_other_version else 0
            return ManagerStateComparison(before.difference or None, earlier + 1, str(error), is_other_version)
        if found and not before.difference:
            log.error("the state of manager %s differs from the leader's: %s", member.node_id, sorted(dict(found)))
        return ManagerStateComparison(found)

    async def _compare(self, member: Member) -> Difference:
        """How a member's state differs from this leader's. Raises SwarmError if the states were not compared."""
        with self.store.record_snapshots() as states:
            theirs = await self.ask(member, HashStateRequest(min_index=states[0].index))
            if theirs.method != METHOD:
                raise _OtherVersion(f"it runs {theirs.method}, and the leader {METHOD}")
            await self.consensus.read_barrier(timeout=TIMEOUT)  # now this manager has applied that index too
            own = [each for each in states if each.index <= theirs.index][-1]
            if len(states) == MAX_RECORDED and states[-1].index < theirs.index:
                raise Unavailable("the swarm changes too fast")
        return differing_kinds(await run_scan_in_thread_if_large(own, hashes_by_kind), theirs.hashes)
