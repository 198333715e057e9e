"""Raises the cluster's feature level when every manager supports a higher one. Runs on the leader.

The leader asks each manager for its supported level (`RaftMembership.List`). The level never decreases. A manager that
supports less than the current level cannot join (`raft.admission`).

`swarm upgrade` holds the level with a label of the swarm, so that the operator can go back.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import KW_ONLY, dataclass

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.rules.feature_levels import SUPPORTED, UPGRADE_LABEL

from orchestrator.core.consensus import Member
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Store, Transactions, Update, copy_of, levels

log = logging.getLogger(__name__)

CHECK_INTERVAL = 3.0  # seconds until the next check, because a manager may have been updated

type AskLevel = Callable[[Member], Awaitable[int]]


@dataclass(eq=False)
class FeatureKeeper:
    """Raises the swarm's feature level when the managers support a higher one.

    `ask` returns the level that a member supports, or raises SwarmError if the member is unreachable."""

    store: Store
    transactions: Transactions
    members: Callable[[], Sequence[Member]]
    ask: AskLevel
    own_id: str
    _: KW_ONLY
    pause: Callable[[float], Awaitable[None]] = asyncio.sleep

    async def run(self) -> None:
        """Returns when the level is the highest that this leader supports."""
        while levels.write_level_of(self.store.snapshot().cluster) < SUPPORTED:
            try:
                if await self._raise():
                    continue
            except SwarmError as error:
                raise_if_cancelled()
                log.info("the feature level stays for now: %s", error)
            await self.pause(CHECK_INTERVAL)

    async def _raise(self) -> bool:
        """Whether the level was raised."""
        members = tuple(self.members())
        levels = [SUPPORTED if each.node_id == self.own_id else await self.ask(each) for each in members]
        cluster = copy_of(require_cluster(self.store.snapshot()))
        common = min(levels, default=0)
        if UPGRADE_LABEL in cluster.spec.labels or common <= cluster.feature_level or members != tuple(self.members()):
            return False
        cluster.feature_level = common
        await self.transactions.commit([Update(cluster)])
        log.info("all managers support feature level %d, which is written from now on", common)
        return True
