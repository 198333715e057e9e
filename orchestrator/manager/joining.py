"""Keeps this manager a member of the log.

It asks to be added until the log lists it with its current address and log id. It also asks if it has had no leader for a
while. It may have been removed without noticing: its node was demoted, and promoted again before the agent stopped it.
If it is still a member, the request changes nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass

from swarm.errors import SwarmError
from swarm.identity.peers import TlsMaterial
from swarm.rpc.cancellation import raise_if_cancelled
from swarm.rpc.retry import Backoff

from orchestrator.raft import RaftNode
from orchestrator.raft.admission import join_cluster
from orchestrator.store import features

log = logging.getLogger(__name__)

JOIN_TIMEOUT = 30.0  # seconds for one attempt to become a member, which is repeated until it succeeds
LEADERLESS_TIMEOUT = 6.0  # seconds without a leader after which a manager asks the others to add it again
_JOIN_BACKOFF = Backoff(first=0.5, maximum=10.0)


@dataclass(eq=False)
class Joining:
    """`others` are addresses of managers to ask besides the members that the log names."""

    consensus: RaftNode
    others: Sequence[str]
    tls: Callable[[], TlsMaterial]
    rng: random.Random
    _: KW_ONLY
    leaderless_timeout: float = LEADERLESS_TIMEOUT

    def __post_init__(self) -> None:
        self._changed = asyncio.Event()
        self.consensus.on_leadership(lambda _: self._changed.set())
        self.consensus.on_members(lambda _: self._changed.set())

    async def run(self) -> None:
        """Runs until cancelled."""
        delays = _JOIN_BACKOFF.delays(self.rng)
        named = False
        while True:
            self._changed.clear()
            before, named = named, self.consensus.member in self.consensus.members()
            if named:
                if not before:
                    log.info("this manager is a member of the log, at %s", self.consensus.member.address)
                delays = _JOIN_BACKOFF.delays(self.rng)
                leaderless = not self.consensus.leadership().leader_id
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self.leaderless_timeout if leaderless else None):
                        await self._changed.wait()
                    continue
            try:
                await self._ask()
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("cannot join the Raft cluster; will retry: %s", error)
            await asyncio.sleep(next(delays))

    async def _ask(self) -> None:
        """Adds this manager to the log, or updates its address and its log there."""
        member, others = self.consensus.member, [*(each.address for each in self.consensus.members()), *self.others]
        others = [address for address in dict.fromkeys(others) if address != member.address]
        if self.consensus.leadership().ready:
            await self.consensus.add_member(member, timeout=JOIN_TIMEOUT)
        elif others:
            await join_cluster(others, self.tls(), member, JOIN_TIMEOUT, feature_level=features.SUPPORTED)
