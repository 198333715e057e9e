"""The gRPC service `NodeUsage`: this node's part of a service's usage history, and the way to its exporters and Prometheus."""

from collections.abc import Callable
from typing import Any

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import PROMETHEUS_PORT
from swarm.v1.dashboards_pb2 import PrometheusRequest, PrometheusResponse
from swarm.v1.monitoring_pb2 import ScrapeTaskRequest, ScrapeTaskResponse, UsageHistory, UsageHistoryRequest
from swarm.v1.monitoring_pb2_grpc import NodeUsageServicer

from agent.containers.exporters import scrape
from agent.containers.url_checks import get_body
from agent.node.usage_history import UsageRecorder
from agent.runtime.interface import ContainerPhase, Runtime

MAX_BODY = 3 << 20  # bytes; fits into one message of gRPC


class NodeUsageService(NodeUsageServicer):
    def __init__(self, recorder: UsageRecorder, runtime: Runtime, pid_of: Callable[[str], int | None]) -> None:
        """`pid_of` returns the process of a task that runs here."""
        self._pid_of = pid_of
        self._recorder = recorder
        self._runtime = runtime

    async def GetUsageHistory(self, request: UsageHistoryRequest, context: Any) -> UsageHistory:
        return self._recorder.history(request.service_id, request.seconds)

    async def GetFromPrometheus(self, request: PrometheusRequest, context: Any) -> PrometheusResponse:
        """Fetches a page from the Prometheus that runs in a task. The caller's deadline ends the wait."""
        state = await self._runtime.state(request.task_id)
        if state is None or state.phase is not ContainerPhase.RUNNING or not state.pid:
            raise FailedPrecondition(f"task {request.task_id} does not run on this node")
        return PrometheusResponse(body=await get_body(state.pid, PROMETHEUS_PORT, request.target, MAX_BODY))

    async def ScrapeTask(self, request: ScrapeTaskRequest, context: Any) -> ScrapeTaskResponse:
        pid = self._pid_of(request.task_id)
        if not pid:
            return ScrapeTaskResponse(problem="the task does not run")
        return await scrape(pid, request.port, request.path)
