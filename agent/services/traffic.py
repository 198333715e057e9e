"""The gRPC service `NodeProxy`: what this node's proxy has counted."""

from typing import Any

from swarm.rules.traffic import WINDOW
from swarm.v1.traffic_pb2 import Traffic, TrafficRequest
from swarm.v1.traffic_pb2_grpc import NodeProxyServicer

from agent.proxy.traffic.meter import Meter


class NodeProxyService(NodeProxyServicer):
    def __init__(self, meter: Meter) -> None:
        self._meter = meter

    async def GetTraffic(self, request: TrafficRequest, context: Any) -> Traffic:
        return await self._meter.traffic(request.seconds if request.seconds > 0 else WINDOW, request.service_ids)
