"""Asks the managers what would happen without a node."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarm.v1.overview_pb2 import ForecastRequest, ForecastResponse
    from swarm.v1.overview_pb2_grpc import OverviewStub

    from orchestrator.client.caller import Caller

TIMEOUT = 60.0  # seconds
BRIEF_TIMEOUT = 3.0


def get_forecast(managers: Caller[OverviewStub], request: ForecastRequest) -> ForecastResponse:
    timeout = BRIEF_TIMEOUT if request.brief else TIMEOUT
    return managers.call(lambda stub: stub.GetForecast, request, timeout=timeout)
