"""The gRPC service `ImagePeers`: sends images of this node to other nodes, if the leader allows it."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import aclosing
from typing import Any

import grpc
from swarm.basics.errors import DeadlineExceeded, InternalError, InvalidArgument, NotFound, SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.rpc.limits import Slots
from swarm.rpc.servers import RpcServer, current_peer, first_request
from swarm.v1.image_peers_pb2 import FetchImageRequest, FetchImageResponse, FindImageRequest, FindImageResponse

from agent.images.peers import sending
from agent.images.peers.documents import Chain, follow
from agent.images.peers.peers import Peers
from agent.images.storage import layer_archives, lookup
from agent.images.storage.layers import Layers

# The leader assigns fewer. These limits hold against nodes that ignore it.
MAX_UPLOADS = 6
MAX_UPLOADS_TO_ONE = 3
WRITE_TIMEOUT = 60.0  # seconds for the receiver to take one piece
ANSWER_TIMEOUT = 600.0  # for its answer to a batch; it first reads its own files of the batch before
UPLOAD_TIMEOUT = 3600.0

type _Send = Callable[[FetchImageResponse], Awaitable[None]]


class ImagePeersService:
    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._slots = Slots(MAX_UPLOADS_TO_ONE, MAX_UPLOADS)

    def register(self, server: RpcServer) -> None:
        """Adds the handlers to the server.

        `fetch` writes its responses itself, so that it can give up on a receiver that does not read."""
        handlers: dict[str, Any] = {
            "Fetch": grpc.stream_stream_rpc_method_handler(
                self.fetch, FetchImageRequest.FromString, FetchImageResponse.SerializeToString
            ),
            "Find": grpc.unary_unary_rpc_method_handler(
                self.find, FindImageRequest.FromString, FindImageResponse.SerializeToString
            ),
        }
        server.server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("swarm.v1.ImagePeers", handlers),))

    async def find(self, request: FindImageRequest, context: Any) -> FindImageResponse:
        layers, _ = await self._peers.storage.open()
        try:
            _chain(layers, request.digest, os.uname().machine)
        except SwarmError:
            return FindImageResponse(found=False)
        return FindImageResponse(found=True)

    async def fetch(
        self, requests: AsyncIterator[FetchImageRequest], context: Any, check_caller: Callable[[], None]
    ) -> None:
        async def send(response: FetchImageResponse) -> None:
            check_caller()
            async with asyncio.timeout(WRITE_TIMEOUT):
                await context.write(response)

        async def send_layer(diff_id: str, *, by_files: bool) -> None:
            try:
                if by_files:
                    await _send_files(layers, diff_id, send, requests)
                else:
                    await _send_pieces(layer_archives.read_layer(layers, diff_id), send)
            except InternalError:
                integrity = await storage.integrity()
                await run_shielded(integrity.check_layer(diff_id))  # the receiver may give up meanwhile
                raise

        receiver, storage, wanted = current_peer().name, self._peers.storage, await first_request(requests)
        await self._peers.tracker.authorize(receiver, wanted.digest)
        layers, _ = await storage.open()
        try:
            with self._slots.hold(f"node {receiver}"):
                async with asyncio.timeout(UPLOAD_TIMEOUT), storage.prune_lock.shared():
                    chain, stored = _chain(layers, wanted.digest, wanted.machine), layers.sizes_by_digest()
                    sizes = {layer: stored[layer] for layer in chain.layers if layer in stored}
                    offer = FetchImageResponse(documents=chain.documents, layer_sizes=sizes)
                    if storage.private.admits(wanted.repository, wanted.team):
                        offer.is_for_team = bool(lookup.in_repository(layers, wanted.repository, wanted.digest))
                    await send(offer)
                    chosen = await first_request(requests)
                    for layer in chosen.layers:
                        if sizes.pop(layer, None) is None:
                            raise InvalidArgument("a requested layer is not one of this image, or was sent already")
                        await send_layer(layer, by_files=layer in chosen.by_files)
        except TimeoutError:
            raise DeadlineExceeded("the receiver reads too slowly") from None


async def _send_files(layers: Layers, diff_id: str, send: _Send, requests: AsyncIterator[FetchImageRequest]) -> None:
    batches = layer_archives.on_threads(sending.batches(layers, diff_id), lambda batch: (_frame(batch[0]), batch[1]))
    async with aclosing(batches):
        async for frame, members in batches:
            await send(FetchImageResponse(batch=frame))
            answer = await first_request(requests, ANSWER_TIMEOUT)
            lacking = set(answer.lacking)
            if files := [member for position, member in enumerate(members) if position in lacking]:
                await _send_pieces(sending.contents(layers, diff_id, files, answer.skipped_bytes), send)


async def _send_pieces(pieces: Generator[bytes], send: _Send) -> None:
    async with aclosing(layer_archives.on_threads(pieces, _frame)) as frames:
        async for frame in frames:
            await send(FetchImageResponse(piece=frame))


def _frame(data: bytes) -> bytes:
    from swarm.rpc.frames import compressed  # loads zstd

    return compressed(data, level=1)  # the fastest, because nodes have fast links


def _chain(layers: Layers, digest: str, machine: str) -> Chain:
    """The stored documents from the digest down to the configuration. Raises NotFound and other SwarmErrors."""
    for record in layers.records():
        if record.has_digest(digest):
            chain = follow(digest, layer_archives.documents(layers, record).values(), machine)
            if not chain.missing:
                return chain
    raise NotFound("it does not have the image")
