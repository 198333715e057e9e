"""Collects what the findings need on a manager."""

from __future__ import annotations

from functools import partial

from swarm.clock import Clock
from swarm.v1.overview_pb2 import Finding

from orchestrator.consensus import Consensus
from orchestrator.findings import Observed, all_findings
from orchestrator.findings.nodes import losses
from orchestrator.store import Store
from orchestrator.store.threads import in_thread


class Observer:
    """`undelivered` says why notifications do not arrive. The notifier sets it."""

    def __init__(self, store: Store, consensus: Consensus, clock: Clock) -> None:
        self._store = store
        self._consensus = consensus
        self._clock = clock
        self.undelivered = ""

    def observed(self) -> Observed:
        lost = losses(self._store.history, self._clock.wall())
        return Observed(self._consensus.status(), losses=lost, undelivered=self.undelivered)

    async def findings(self) -> list[Finding]:
        """The most urgent first."""
        return await in_thread(
            self._store.snapshot(), partial(all_findings, observed=self.observed(), now=self._clock.wall())
        )
