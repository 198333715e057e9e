"""Keeps this manager a member of the log.

It asks to be added until the log lists it with its current address and log id. It also asks if it has had no leader for a
while. It may have been removed without noticing: its node was demoted, and promoted again before the agent stopped it.
If it is still a member, the request changes nothing.

If all managers have moved, one of them must get the new addresses from its agent. Those that it asks learn its address,
and ask it in turn. That is enough for an election, after which the leader records each address as usual.
A manager may start at its new address after that election, so this one keeps the addresses until it reaches all members.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff
from swarm.concurrency.task_groups import first_failure
from swarm.host.paths import exists
from swarm.identity.peers import TlsMaterial
from swarm.network.addresses import join_address, split_address
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1.node_pb2 import LocalState

from orchestrator.core.raft import RaftNode
from orchestrator.core.raft.admission import join_cluster

log = logging.getLogger(__name__)

JOIN_TIMEOUT = 30.0  # seconds for one attempt to become a member, which is repeated until it succeeds
LEADERLESS_TIMEOUT = 6.0  # seconds without a leader after which a manager asks the others to add it again
SEARCH_TIMEOUT = 3.0  # seconds that the search for a missing member waits at each address
_JOIN_BACKOFF = Backoff(first=0.5, maximum=10.0)


@dataclass(eq=False)
class Joining:
    """Makes this manager a member of the log.

    `others` are addresses of managers to ask besides the members that the log names. The agent's `file` replaces them,
    and has this manager's own address."""

    consensus: RaftNode
    others: Sequence[str]
    tls: Callable[[], TlsMaterial]
    rng: random.Random
    _: KW_ONLY
    file: Path | None = None
    leaderless_timeout: float = LEADERLESS_TIMEOUT

    def __post_init__(self) -> None:
        self._changed = Pulse()
        self._is_urgent = False  # ask even if the log names this manager; after a move, that entry may be uncommitted
        self._was_named = False
        self._unclaimed: set[str] = set()  # addresses from the agent that no member of the log has
        self.consensus.on_leadership(lambda _: self._changed.beat())
        self.consensus.on_members(lambda _: self._changed.beat())

    def reload(self) -> None:
        """Reads the file, if the agent has written one."""
        if self.file is None or not exists(self.file):
            return
        told, own = LocalState.FromString(self.file.read_bytes()), self.consensus.member.address
        self.others = tuple(told.managers)
        self._note_unclaimed()
        if (address := join_address(told.address, split_address(own)[1])) != own:
            log.warning("this manager moves from %s to %s", own, address)
            self.consensus.change_own_address(address)
            self._is_urgent = True
        self._changed.beat()

    async def run(self) -> None:
        """Keeps this manager a member of the log, until cancelled."""
        self._note_unclaimed()
        self.reload()
        async with first_failure() as group:
            group.create_task(self._find_missing_members())
            while True:
                staying = group.create_task(self._stay_member())
                await self._until_news()
                await cancel_and_wait(staying)

    def _note_unclaimed(self) -> None:
        self._unclaimed.update(self.others)
        self._unclaimed -= {each.address for each in (self.consensus.member, *self.consensus.members())}

    async def _find_missing_members(self) -> None:
        """Sends a request to join to each unclaimed address, for as long as a member is unreachable.

        If that member has moved there, the request tells it where this manager is."""
        while True:
            await self._changed.wait_until(lambda: bool(self._unclaimed))
            await asyncio.sleep(self.leaderless_timeout)
            self._note_unclaimed()
            if all(each.reachable for each in self.consensus.status().members):
                self._unclaimed.clear()
            for address in sorted(self._unclaimed):
                with contextlib.suppress(SwarmError):
                    await self._ask_at([address], SEARCH_TIMEOUT)
                raise_if_cancelled()

    async def _until_news(self) -> None:
        """Waits until there is a better way to ask than the one that a request in progress has."""
        consensus = self.consensus
        member, known, led = consensus.member, set(self._addresses()), consensus.leadership().ready

        def has_new_address() -> bool:
            return not consensus.leadership().leader_id and not known.issuperset(self._addresses())

        await self._changed.wait_until(
            lambda: consensus.member != member or consensus.leadership().ready != led or has_new_address()
        )
        self._is_urgent |= has_new_address()

    async def _stay_member(self) -> None:
        delays = _JOIN_BACKOFF.delays(self.rng)
        while True:
            if self._is_named() and not self._is_urgent:
                delays = _JOIN_BACKOFF.delays(self.rng)
                leaderless = not self.consensus.leadership().leader_id
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self.leaderless_timeout if leaderless else None):
                        await self._changed.wait()
                    continue
            try:
                await self._ask()
                self._is_urgent = False
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("cannot join the Raft cluster; will retry: %s", error)
            await asyncio.sleep(next(delays))

    def _is_named(self) -> bool:
        before, self._was_named = self._was_named, self.consensus.member in self.consensus.members()
        if self._was_named and not before:
            log.info("this manager is a member of the log, at %s", self.consensus.member.address)
        return self._was_named

    def _addresses(self) -> list[str]:
        """The addresses of the other managers, the most recent first."""
        own = self.consensus.member
        logged = (each.address for each in self.consensus.members() if each.node_id != own.node_id)
        found = dict.fromkeys((*self.consensus.announced_addresses.values(), *self.others, *logged))
        return [address for address in found if address != own.address]

    async def _ask(self) -> None:
        """Adds this manager to the log, or updates its address and its log there."""
        if self.consensus.leadership().ready:
            await self.consensus.add_member(self.consensus.member, timeout=JOIN_TIMEOUT)
        elif others := self._addresses():
            await self._ask_at(others, JOIN_TIMEOUT)

    async def _ask_at(self, addresses: Sequence[str], timeout: float) -> None:
        await join_cluster(addresses, self.tls(), self.consensus.member, timeout, feature_level=SUPPORTED)
