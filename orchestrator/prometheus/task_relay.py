"""Fetches the metrics of a task from its agent, for the monitoring port.

The caller names a task and one of its labelled ports. The address and the path are never the caller's choice.
"""

import re
from collections.abc import Mapping
from contextlib import suppress

from swarm.basics.errors import Busy, InvalidArgument, SwarmError
from swarm.http.messages import Document, plain
from swarm.monitoring.scrapes import EXPORTER_TIMEOUT, TASK_TARGETS
from swarm.rpc.limits import Slots
from swarm.v1.monitoring_pb2 import ScrapeTaskRequest
from swarm.v1.monitoring_pb2_grpc import NodeUsageStub
from swarm.v1.types_pb2 import Task

from orchestrator.api.nodes.agents import AgentChannel, call_agent
from orchestrator.core.queries.scraping import scrape_settings_of
from orchestrator.core.store import Snapshot, Store
from orchestrator.core.store.states import is_live

# Concurrent scrapes. Exporters that hang leave connections for other services, and for the metrics of nodes.
MAX_PER_SERVICE, MAX_TOGETHER = 32, 160
MAX_REASON = 300  # characters
FAILED = "502 "  # begins the status of a failed scrape; the reason follows
_OPEN_METRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"


class TaskRelay:
    def __init__(self, store: Store, to_agent: AgentChannel) -> None:
        self._store = store
        self._to_agent = to_agent
        self._slots = Slots(MAX_PER_SERVICE, MAX_TOGETHER)

    async def page(self, query: Mapping[str, str]) -> Document:
        """Scrapes the task that the query names, through its agent.

        The page always has a valid content type, because Prometheus 3 refuses pages without one."""
        snapshot = self._store.snapshot()
        task = snapshot.tasks.get(query.get("task", ""))
        request = None if task is None else _request(snapshot, task, query.get("port", ""))
        if task is None or request is None:
            return plain("404 Not Found", f"no such target; {TASK_TARGETS} lists the tasks and their ports")
        node = snapshot.nodes[task.node_id]
        try:
            with self._slots.hold(task.service_id):
                response = await call_agent(
                    node,
                    lambda _: NodeUsageStub(self._to_agent(node)).ScrapeTask(request, timeout=EXPORTER_TIMEOUT + 1),
                )
        except Busy:
            return _failure("too many scrapes are waiting for slow exporters")
        except SwarmError as error:
            return _failure(str(error))
        if response.problem:
            return _failure(response.problem)
        content_type = _OPEN_METRICS if response.is_open_metrics else Document.content_type
        return Document(response.page, content_type, headers={"Content-Encoding": "gzip"})


def _request(snapshot: Snapshot, task: Task, port: str) -> ScrapeTaskRequest | None:
    """The request that scrapes a task's port. None unless the task is live, and the label of its service names the port."""
    service = snapshot.services.get(task.service_id)
    if service is not None and is_live(task) and task.node_id in snapshot.nodes:
        with suppress(InvalidArgument):
            if (scraping := scrape_settings_of(service)) and port in map(str, scraping.ports):
                return ScrapeTaskRequest(task_id=task.id, port=int(port), path=scraping.path)
    return None


def _failure(reason: str) -> Document:
    """The response for a failed scrape. Prometheus keeps only the status line of a failed scrape, so the reason is there."""
    line = re.sub("[^ -~]", "?", reason[:MAX_REASON]).strip()
    return plain(FAILED + line, line)
