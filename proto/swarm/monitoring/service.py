"""The gRPC service `Metrics` of agents and managers."""

import asyncio
import gzip
from collections.abc import Awaitable, Callable
from typing import Any

from swarm.v1.monitoring_pb2 import ScrapeRequest, ScrapeResponse
from swarm.v1.monitoring_pb2_grpc import MetricsServicer


class MetricsService(MetricsServicer):
    def __init__(self, page: Callable[[], Awaitable[bytes]]) -> None:
        self._page = page

    async def Scrape(self, request: ScrapeRequest, context: Any) -> ScrapeResponse:
        return ScrapeResponse(page=await asyncio.to_thread(gzip.compress, await self._page(), compresslevel=1))
