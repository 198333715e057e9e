"""Collects what the findings need on a manager."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

from swarm.clock import Clock
from swarm.timers import sleep_about
from swarm.traffic import WINDOW
from swarm.v1.overview_pb2 import Finding
from swarm.v1.site_certificates_pb2 import SiteProblem
from swarm.v1.traffic_pb2 import Traffic
from swarm.v1.types_pb2 import HostProblem

from orchestrator.consensus import Consensus, Member
from orchestrator.findings import Observed, all_findings
from orchestrator.findings.cluster.nodes import losses
from orchestrator.findings.finding import Compared, Failing
from orchestrator.findings.routes.traffic import SHORT_WINDOW, failing_services, has_errors, newest_sufficient
from orchestrator.store import Snapshot, Store
from orchestrator.store.faults import STRICT, Faults
from orchestrator.store.threads import in_thread

TRAFFIC_INTERVAL = 5.0  # seconds between two questions to the proxies
FOLLOWER_ROUNDS = 6  # a follower asks only once in so many intervals while no service fails
MANAGERS_INTERVAL = 2.0  # seconds between two looks at the other managers


class Observer:
    """`undelivered` says why notifications do not arrive. The notifier sets it. `stale_records` says the same for
    the DNS records of proxies."""

    def __init__(
        self,
        store: Store,
        consensus: Consensus,
        clock: Clock,
        problems: Callable[[], Mapping[str, Sequence[HostProblem]]] = dict,
        certificate_expiry: Callable[[], float] = lambda: math.inf,
        *,
        faults: Faults = STRICT,
    ) -> None:
        self._faults = faults
        self._certificate_expiry = certificate_expiry
        self._problems = problems
        self._store = store
        self._consensus = consensus
        self._clock = clock
        self.undelivered: Mapping[str, str] = {}
        self.stale_records: dict[str, SiteProblem] = {}
        self.control_faults, self.assignment_faults = Faults(), Faults()
        self.compared: dict[Member, Compared] = {}
        self._failing: dict[str, Failing] = {}
        self._reached_at: dict[str, float] = {}

    def observed(self) -> Observed:
        lost = losses(self._store.history, self._clock.wall())
        return Observed(
            self._consensus.status(),
            has_expired=self._certificate_expiry() <= self._clock.wall(),
            losses=lost,
            undelivered=self.undelivered,
            stale_records=dict(self.stale_records),
            failing=self._failing,
            reached_at=self._reached_at,
            problems=self._problems(),
            faults=(*self.control_faults.found, *self.assignment_faults.found),
            own_faults=self._faults.fork(),
            compared=dict(self.compared),
        )

    async def watch_traffic(self, read: Callable[[Snapshot, float], Awaitable[Traffic]]) -> None:
        """Runs on every manager, so that a new leader has the same findings as the old one. `read` takes seconds."""
        for number in itertools.count():
            leadership = self._consensus.leadership()
            if leadership.is_leader or not leadership.leader_id or self._failing or number % FOLLOWER_ROUNDS == 0:
                traffic = await read(self._store.snapshot(), WINDOW)
                if has_errors(traffic):
                    traffic = newest_sufficient(traffic, await read(self._store.snapshot(), SHORT_WINDOW))
                decide = partial(failing_services, traffic=traffic, before=self._failing, now=self._clock.wall())
                self._failing = await in_thread(self._store.snapshot(), decide)
            await asyncio.sleep(TRAFFIC_INTERVAL)

    async def watch_managers(self) -> None:
        """Notes when each manager was last reachable. Without a quorum, the store cannot record that."""
        while True:
            now, before = self._clock.wall(), self._reached_at
            self._reached_at = {
                each.member.node_id: now if each.reachable else before.get(each.member.node_id, 0.0)
                for each in self._consensus.status().members
            }
            await sleep_about(MANAGERS_INTERVAL)

    async def findings(self) -> list[Finding]:
        """The most urgent first."""
        return await in_thread(
            self._store.snapshot(), partial(all_findings, observed=self.observed(), now=self._clock.wall())
        )
