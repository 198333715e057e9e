"""Resolves images through this host's agent, which has the tools, the credentials and the registry mirrors."""

from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

import grpc
from swarm.basics.errors import from_rpc
from swarm.rpc.channels import open_local
from swarm.v1 import node_pb2
from swarm.v1.node_pb2_grpc import ImagesStub

if TYPE_CHECKING:
    from swarm.v1.node_pb2_grpc import ImagesAsyncStub

RESOLVE_TIMEOUT = 15.0  # seconds; the API waits for a shorter time and then continues with a warning


class AgentImages:
    """Calls the image service of this host's agent at its `socket`."""

    def __init__(self, socket: Path) -> None:
        self._socket = socket
        self._channel: grpc.aio.Channel | None = None

    @cached_property
    def _images(self) -> ImagesAsyncStub:
        """A new stub costs more than a call."""
        self._channel = open_local(self._socket)
        return ImagesStub(self._channel)

    async def resolve(self, reference: str, auth: str) -> node_pb2.ResolveImageResponse:
        """Asks an image's registry. Raises NotFound, Unavailable and other SwarmErrors."""
        try:
            response: node_pb2.ResolveImageResponse = await self._images.Resolve(
                node_pb2.ImageRequest(reference=reference, registry_auth=auth), timeout=RESOLVE_TIMEOUT
            )
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error, "the agent of this manager's host") from error
        return response

    async def close(self) -> None:
        if self._channel is not None:
            await self._channel.close()
