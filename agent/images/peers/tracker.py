"""Calls the leader's `ImageTracker`, through the manager with which this node has its session."""

import asyncio
from collections.abc import Callable
from typing import Any

import grpc
from swarm.basics.errors import Unavailable, from_rpc
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.identity.peers import TlsMaterial
from swarm.rpc.channels import open_channel
from swarm.v1 import image_peers_pb2 as messages
from swarm.v1.image_peers_pb2_grpc import ImageTrackerStub

CALL_TIMEOUT = 4.0  # seconds; enough for an election
SESSION_TIMEOUT = 2.0  # seconds; a node reopens its session whenever its description changes
_SESSION_POLL = 0.05  # seconds
_OPTIONS = {"grpc.client_idle_timeout_ms": 5000, "grpc.keepalive_permit_without_calls": 0}


class TrackerClient:
    """Calls the leader's tracker of images.

    `manager` returns the address of the session's manager, or "". All calls raise SwarmErrors."""

    def __init__(self, manager: Callable[[], str], tls: Callable[[], TlsMaterial]) -> None:
        self._manager = manager
        self._tls = tls
        self._channel: tuple[str, TlsMaterial, grpc.aio.Channel] | None = None
        self._closing: set[asyncio.Task[None]] = set()

    async def locate(self, request: messages.LocateImageRequest, wait: float = 0.0) -> messages.ImageAdvice:
        """Asks where to get an image. `wait` is for how many seconds the leader may hold back its response."""
        advice: messages.ImageAdvice = await self._call("Locate", request, wait + CALL_TIMEOUT)
        return advice

    async def resolve(self, reference: str, *, for_team: bool = False) -> messages.ResolveImageNameResponse:
        """Waits a moment for a session, because without an answer the name means an image of Docker Hub."""
        for _ in range(round(SESSION_TIMEOUT / _SESSION_POLL)):
            if self._manager():
                break
            await asyncio.sleep(_SESSION_POLL)
        request = messages.ResolveImageNameRequest(reference=reference, for_team=for_team)
        response: messages.ResolveImageNameResponse = await self._call("ResolveName", request)
        return response

    async def authorize(self, receiver_id: str, digest: str) -> None:
        await self._call("AuthorizeTransfer", messages.AuthorizeTransferRequest(receiver_id=receiver_id, digest=digest))

    async def close(self) -> None:
        self._retire(None)
        await asyncio.gather(*self._closing)

    async def _call(self, method: str, request: Any, timeout: float = CALL_TIMEOUT) -> Any:
        address, tls = self._manager(), self._tls()
        if not address:
            raise Unavailable("this node has no session with a manager")
        if self._channel is None or self._channel[:2] != (address, tls):
            self._retire(CALL_TIMEOUT)
            self._channel = address, tls, open_channel(address, tls, MANAGER_TLS_NAME, _OPTIONS)
        try:
            return await getattr(ImageTrackerStub(self._channel[2]), method)(request, timeout=timeout)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            raise from_rpc(error, f"manager {address}") from error
        except asyncio.CancelledError:
            raise_if_cancelled()
            raise Unavailable(f"the connection to manager {address} was replaced") from None

    def _retire(self, grace: float | None) -> None:
        if self._channel is not None:
            closing = asyncio.create_task(self._channel[2].close(grace))
            self._closing.add(closing)
            closing.add_done_callback(self._closing.discard)
            self._channel = None
