"""The gRPC service `NodeUsage`: this node's part of a service's usage history."""

from __future__ import annotations

from typing import Any

from swarm.v1.monitoring_pb2 import UsageHistory, UsageHistoryRequest
from swarm.v1.monitoring_pb2_grpc import NodeUsageServicer

from agent.node.usage_history import UsageRecorder


class NodeUsageService(NodeUsageServicer):
    def __init__(self, recorder: UsageRecorder) -> None:
        self._recorder = recorder

    async def GetUsageHistory(self, request: UsageHistoryRequest, context: Any) -> UsageHistory:
        return self._recorder.history(request.service_id, request.seconds)
