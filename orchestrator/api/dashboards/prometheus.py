"""Asks the Prometheus of `monitoring enable`. It publishes no port, so the agent of its node makes each request."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlencode

from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.basics.names import PROMETHEUS_SERVICE
from swarm.v1 import types_pb2 as types
from swarm.v1.dashboards_pb2 import PrometheusRequest
from swarm.v1.monitoring_pb2_grpc import NodeUsageStub

from orchestrator.api.nodes.agents import AgentChannel, call_agent
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live

TIMEOUT = 15  # seconds for one request
MAX_CONCURRENT = 4  # requests of one manager, so that many open pages cannot overload Prometheus

type Ask = Callable[[str, dict[str, str | int]], Awaitable[Any]]  # a path below /api/v1 and its parameters → `data`


class QueryRefused(SwarmError):
    """Prometheus works, but cannot evaluate this query."""

    is_timeout = False


class Prometheus:
    def __init__(self, agent_channel: AgentChannel, max_concurrent: int = MAX_CONCURRENT) -> None:
        self._agent_channel = agent_channel
        self._slots = asyncio.Semaphore(max_concurrent)

    def find(self, snapshot: Snapshot) -> Ask:
        """Returns a function that asks the swarm's Prometheus.

        Raises FailedPrecondition if it does not run. The returned function raises SwarmError."""
        task = _running_task(snapshot)

        async def ask(path: str, parameters: dict[str, str | int]) -> Any:
            target = f"/api/v1/{path}?{urlencode({'timeout': TIMEOUT - 1, **parameters})}"
            request = PrometheusRequest(task_id=task.id, target=target)
            async with self._slots:
                response = await call_agent(
                    snapshot.nodes[task.node_id],
                    lambda node: NodeUsageStub(self._agent_channel(node)).GetFromPrometheus(request, timeout=TIMEOUT),
                )
            return await asyncio.to_thread(_data, response.body)

        return ask


def _running_task(snapshot: Snapshot) -> types.Task:
    service = snapshot.services.by_name(PROMETHEUS_SERVICE)
    if service is None:
        raise FailedPrecondition(
            "Charts and alerts need Prometheus. An administrator starts it with `swarmctl monitoring enable`."
        )
    for task in snapshot.tasks_except_on_silent_nodes(service.id):
        if is_live(task) and task.status.state == types.TASK_STATE_RUNNING and task.node_id in snapshot.nodes:
            return task
    raise FailedPrecondition(
        f"Prometheus does not run. `swarmctl service ps {PROMETHEUS_SERVICE}` tells an administrator why."
    )


def _data(body: bytes) -> Any:
    try:
        document = json.loads(body)
        if document["status"] == "success":
            return document["data"]
        cause = document["errorType"]  # the message may quote other teams' labels
        if cause not in ("bad_data", "execution", "timeout"):
            raise SwarmError(f"it refused a query ({cause})")
        error = QueryRefused(f"it refused a query ({cause})")
        error.is_timeout = cause == "timeout"
        raise error
    except ValueError, KeyError, TypeError:
        raise SwarmError("it is not ready yet, or serves its API at another path") from None
