"""Waits for the clean-up of the calls that a stopping server has cancelled, which gRPC does not."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any
from weakref import WeakSet

import grpc

CLEAN_UP_TIMEOUT = 1.0  # seconds


class OpenCalls(grpc.aio.ServerInterceptor):
    """Notes the task of each call."""

    def __init__(self) -> None:
        self._tasks: WeakSet[asyncio.Task[Any]] = WeakSet()

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[grpc.RpcMethodHandler[Any, Any] | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        if task := asyncio.current_task():
            self._tasks.add(task)
        return await continuation(handler_call_details)

    async def ended(self) -> None:
        """Waits briefly for the handlers to clean up. Call this after the server has stopped."""
        if tasks := set(self._tasks):
            await asyncio.wait(tasks, timeout=CLEAN_UP_TIMEOUT)
