"""The manager's own metrics, and the port that serves them with service discovery."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path

from swarm.basics.clock import Clock
from swarm.http.listener import HttpListener, Page
from swarm.http.messages import Document
from swarm.identity.peers import TlsFiles
from swarm.monitoring.exposition import load

from orchestrator.core.consensus import Consensus
from orchestrator.core.store import Store
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.features.findings.observer import Observer
from orchestrator.prometheus import discovery
from orchestrator.prometheus.counters import TaskCounters
from orchestrator.prometheus.metrics import manager_page


class ManagerMetrics:
    """The metrics of one manager. `sessions` returns the number of agents with a session at this manager."""

    def __init__(
        self, store: Store, consensus: Consensus, sessions: Callable[[], int], observer: Observer, *, clock: Clock
    ) -> None:
        self._store = store
        self._consensus = consensus
        self._sessions = sessions
        self._observer = observer
        self._clock = clock
        self._counters = TaskCounters(since=clock.wall())

    async def count(self) -> None:
        """Follows the tasks until cancelled."""
        await self._counters.watch(self._store, self._consensus)

    async def serve(self, address: str, token_file: Path | None, tls: TlsFiles) -> None:
        """Serves until cancelled. Raises SwarmError if the address is taken, or if the token cannot be used."""

        async def metrics(_: Mapping[str, str]) -> Document:
            return Document(await self.page(with_reasons=False))  # without a token, every user of the host reads it

        pages = {path: discovery_page(self._store, targets) for path, targets in discovery.PAGES.items()}
        listener = HttpListener(address, {"/metrics": metrics, **pages}, token_file=token_file, tls=tls)
        await listener.start()
        try:
            await asyncio.Event().wait()
        finally:
            await listener.stop()

    async def page(self, *, with_reasons: bool) -> bytes:
        await load()
        findings = await self._observer.findings() if self._consensus.leadership().ready else ()
        return manager_page(
            self._store.snapshot(),
            self._consensus,
            self._sessions(),
            self._counters,
            findings,
            now=self._clock.wall(),
            with_reasons=with_reasons,
        )


def discovery_page(store: Store, targets: discovery.Targets) -> Page:
    async def page(query: Mapping[str, str]) -> Document:
        body = await run_scan_in_thread_if_large(
            store.snapshot(), lambda snapshot: discovery.document(targets(snapshot, query))
        )
        return Document(body, "application/json")

    return page
