"""The manager's HTTP server for Prometheus: metrics and service discovery."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from swarm.http.listener import HttpListener
from swarm.http.messages import Document
from swarm.identity.peers import TlsFiles
from swarm.monitoring.exposition import load

from orchestrator.consensus import Consensus
from orchestrator.findings.observer import Observer
from orchestrator.store import Store
from orchestrator.store.threads import in_thread
from orchestrator.web import discovery
from orchestrator.web.counters import TaskCounters


class MonitoringServer:
    """`sessions` returns the number of agents with a session at this manager. `now` is the wall clock's time."""

    def __init__(
        self,
        address: str,
        store: Store,
        consensus: Consensus,
        sessions: Callable[[], int],
        observer: Observer,
        *,
        now: float,
        token_file: Path | None,
        tls: TlsFiles,
    ) -> None:
        self._store = store
        self._consensus = consensus
        self._sessions = sessions
        self._observer = observer
        self._counters = TaskCounters(since=now)
        pages = {path: self._discovery(path) for path in discovery.PAGES}
        self._listener = HttpListener(address, {"/metrics": self._metrics, **pages}, token_file=token_file, tls=tls)

    async def run(self) -> None:
        """Serves until cancelled. Raises InternalError if the address is taken."""
        await self._listener.start()
        try:
            await self._counters.watch(self._store)
        finally:
            await self._listener.stop()

    async def _metrics(self, _: Mapping[str, str]) -> Document:
        from orchestrator.web.metrics import manager_page

        await load()
        findings = await self._observer.findings() if self._consensus.leadership().ready else ()
        return Document(
            manager_page(self._store.snapshot(), self._consensus, self._sessions(), self._counters, findings)
        )

    def _discovery(self, path: str) -> Callable[[Mapping[str, str]], Awaitable[Document]]:
        async def page(query: Mapping[str, str]) -> Document:
            targets = await in_thread(self._store.snapshot(), lambda snapshot: discovery.PAGES[path](snapshot, query))
            return Document(discovery.document(targets), "application/json")

        return page
