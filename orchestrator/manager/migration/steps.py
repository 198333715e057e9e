"""Commits the steps of the migration on the leader, and later ends the delay of the clean-up."""

import logging
from dataclasses import dataclass, field
from functools import partial

from swarm.basics.clock import Clock
from swarm.basics.ids import IdSource
from swarm.rules.feature_levels import SUPPORTED, cleanup_begins_at, delays_cleanup

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Store, Transactions, kinds
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.manager.migration.requests import migrate_requests, stack_names
from orchestrator.manager.migration.roles import migrate_roles
from orchestrator.manager.migration.settings import begin_cleanup, migrate_cluster
from orchestrator.manager.migration.statuses import migrate_statuses

log = logging.getLogger(__name__)

CLOCK_CHECK_INTERVAL = 3600.0  # seconds; timers do not count the time in which a host sleeps


@dataclass(eq=False)
class Migration:
    """The migration of one manager's process. `transactions` must be its own, because all others wait for `is_done`."""

    store: Store
    transactions: Transactions
    clock: Clock
    ids: IdSource
    _has_run: bool = field(default=False, init=False)

    def is_done(self) -> bool:
        """Whether the state is known to have today's shape. The level rises to `SUPPORTED` only after a migration."""
        cluster = self.store.snapshot().cluster
        return self._has_run or cluster is None or cluster.feature_level >= SUPPORTED

    async def run(self) -> None:
        """Converts all that is left. Raises what `Transactions.commit` raises, and can then be repeated."""
        cluster = self.store.snapshot().cluster
        if cluster is None or cluster.feature_level >= SUPPORTED:
            return
        self._has_run = False  # a leader of the previous release may have written since the last run
        await self.transactions.update(partial(migrate_cluster, now=self.clock.wall()))
        await self.transactions.commit_in_parts(
            await run_scan_in_thread_if_large(self.store.snapshot(), migrate_statuses)
        )
        await self.transactions.commit_in_parts(await run_scan_in_thread_if_large(self.store.snapshot(), migrate_roles))
        for name in stack_names(self.store.snapshot()):
            await self.transactions.update(partial(migrate_requests, name=name, now=self.clock.wall(), ids=self.ids))
        self._has_run = True
        log.info("the state of feature level %d has the shape of this version", max(1, cluster.feature_level))

    async def end_cleanup_delay(self) -> None:
        """A loop of the leader. It watches the label, because users may change it."""
        with self.store.changes(kinds.CLUSTER) as watch:
            while True:
                await self.transactions.update(partial(begin_cleanup, now=self.clock.wall()))
                cluster = require_cluster(self.store.snapshot())
                left = min(cleanup_begins_at(cluster) - self.clock.wall(), CLOCK_CHECK_INTERVAL)
                await watch.next_within(max(0.0, left) if delays_cleanup(cluster) else None)
