"""Saves the swarm's own images that services and their revisions use, as one archive in the format of `docker save`.

The manager fetches each layer once from a node that holds it, checks its digest and passes it on. If the node fails, another
holder sends the rest.

Saved images are a second file beside the snapshot. So the snapshot's format stays the same, the secrets stay in a small
file, and other tools can read the images.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from hashlib import sha256

import grpc
from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.images import archive as tar
from swarm.images.documents import blob_path, digest_of
from swarm.specs.images.platforms import show_platform
from swarm.specs.images.uploads import parse_configuration
from swarm.v1.image_peers_pb2 import FetchImageRequest, FetchImageResponse
from swarm.v1.image_peers_pb2_grpc import ImagePeersStub
from swarm.v1.types_pb2 import Image, Node

from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.core.images import catalog
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name

IDLE_TIMEOUT = 60.0  # seconds for a holder to send its next message


def used_images(snapshot: Snapshot) -> list[Image]:
    used = (image for image in catalog.table(snapshot) if catalog.is_used(snapshot, image))
    return sorted(used, key=lambda image: image.id)


def label(snapshot: Snapshot, image: Image) -> str:
    """Names an image for users: its name in a service, and its digest if that name now means another image."""
    name = catalog.name_used_by_revision_or_release(snapshot, image)
    return name if any(each.name == name for each in image.names) else f"{name}@{image.id[:19]}"


class ImageArchive:
    """The archive for one state of the swarm. `left_out` has a sentence for each image that no node could send.

    A lost image that only a rollback needs does not count, because no new build can bring it back."""

    def __init__(self, snapshot: Snapshot, agent_channel: AgentChannel) -> None:
        self._snapshot, self._agent_channel = snapshot, agent_channel
        self._variants = [
            (image, variant)
            for image in used_images(snapshot)
            for variant in image.variants
            if catalog.nodes_that_can_send_image(snapshot, variant.image_id)
            or not catalog.is_only_for_rollbacks(snapshot, image)
        ]
        self.left_out: list[str] = []

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yields the bytes of the archive, or nothing if no image can be saved.

        Raises FailedPrecondition if a layer cannot be completed."""
        listed: list[dict[str, object]] = []
        written: set[str] = set()
        for image, variant in self._variants:
            subject = f"image {label(self._snapshot, image)} ({show_platform(variant.platform)})"
            try:
                holders, config, sizes = await self._describe(variant.image_id)
            except SwarmError as error:
                self.left_out.append(f"{subject} was not saved: {error}")
                continue
            if variant.image_id not in written:
                yield tar.file(blob_path(variant.image_id), config)
            for diff_id in sizes:
                if diff_id in written:
                    continue
                yield tar.header(blob_path(diff_id), sizes[diff_id])
                async for piece in self._layer(holders, variant.image_id, diff_id, sizes[diff_id], subject):
                    yield piece
                yield tar.padding(sizes[diff_id])
            written |= {variant.image_id, *sizes}
            listed.append(_entry(image, variant.image_id, config))
        if listed:
            yield tar.file("manifest.json", json.dumps(listed).encode()) + tar.END

    async def _describe(self, image_id: str) -> tuple[Sequence[Node], bytes, dict[str, int]]:
        """The holders, beginning with one that responds; the configuration; and the size of each layer."""
        holders, reason = catalog.nodes_that_can_send_image(self._snapshot, image_id), "no node that holds it is ready"
        for place, node in enumerate(holders):
            try:
                async with aclosing(self._fetch(node, image_id, ())) as responses:
                    first = await anext(responses, FetchImageResponse())
                config = next((each for each in first.documents if digest_of(each) == image_id), b"")
                sizes = {each: first.layer_sizes.get(each, -1) for each in parse_configuration(config).diff_ids}
                if min(sizes.values(), default=0) < 0:
                    raise FailedPrecondition("it lacks a layer")
                return holders[place:], config, sizes
            except SwarmError as error:
                reason = f'node "{node_name(node)}": {error}'
        raise FailedPrecondition(reason)

    async def _layer(
        self, holders: Sequence[Node], image_id: str, diff_id: str, size: int, subject: str
    ) -> AsyncIterator[bytes]:
        from swarm.rpc.frames import decompressed

        checksum, passed, reason = sha256(), 0, ""
        for node in holders:
            received = 0
            try:
                async with aclosing(self._fetch(node, image_id, [diff_id])) as responses:
                    async for frame in (response.piece async for response in responses if response.piece):
                        piece = await asyncio.to_thread(decompressed, frame)
                        new, received = piece[passed - received :], received + len(piece)
                        if received > size:
                            break
                        checksum.update(new)
                        passed += len(new)
                        yield new
                if passed == size and f"sha256:{checksum.hexdigest()}" == diff_id:
                    return
                reason = f'node "{node_name(node)}" sent other content than its digest says'
            except SwarmError as error:
                reason = f'node "{node_name(node)}": {error}'
        raise FailedPrecondition(f"the layer {diff_id[7:19]} of {subject} cannot be saved: {reason}")

    async def _fetch(self, node: Node, image_id: str, layers: Sequence[str]) -> AsyncGenerator[FetchImageResponse]:
        requests = (FetchImageRequest(digest=image_id), FetchImageRequest(layers=layers))
        call = ImagePeersStub(self._agent_channel(node)).Fetch(iter(requests))
        try:
            while True:
                async with asyncio.timeout(IDLE_TIMEOUT):
                    response = await call.read()
                if not isinstance(response, FetchImageResponse):
                    return
                yield response
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            raise from_rpc(error, "its agent") from error
        except TimeoutError, asyncio.CancelledError:  # or the channel was closed
            raise_if_cancelled()
            raise Unavailable("it stopped responding") from None
        finally:
            call.cancel()


def _entry(image: Image, image_id: str, config: bytes) -> dict[str, object]:
    layers = [blob_path(diff_id) for diff_id in parse_configuration(config).diff_ids]
    return {"Config": blob_path(image_id), "RepoTags": [each.name for each in image.names], "Layers": layers}
