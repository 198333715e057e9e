"""Fetches an image from a peer: its documents, then the layers that this node lacks. Nothing that the peer says is trusted.

The archives wait in a temporary directory until all are complete and match their digests. Only then does the store change.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

import grpc
from swarm.errors import Busy, ResourceExhausted, Unavailable, from_rpc
from swarm.rpc.cancellation import carried_through, raise_if_cancelled
from swarm.rpc.frames import decompressed
from swarm.v1.image_peers_pb2 import FetchImageRequest, FetchImageResponse
from swarm.v1.image_peers_pb2_grpc import ImagePeersStub

from agent.host.disk import check_room, disk_error
from agent.images.peers.acquisition import TooSlow
from agent.images.peers.documents import Chain, follow

# No document states the size of an uncompressed layer. A peer that announces much more than is usual is probably lying.
USUAL_EXPANSION = 20  # of the size in the registry
SIZE_ALLOWANCE = 256 << 20


@dataclass(frozen=True)
class Limits:
    silence: float  # seconds without a message
    rate: float  # bytes a second on average, at least


USUAL = Limits(silence=10.0, rate=1 << 20)
PATIENT = Limits(silence=60.0, rate=16 << 10)


@dataclass(eq=False)
class Download:
    """The download of one image into `directory`. Complete layers stay there if a peer fails, and the next peer skips them.

    `stored` returns the diff ids of the layers in the store."""

    digest: str
    directory: Path
    stored: Callable[[], Mapping[str, int]]
    usual: Limits = USUAL
    machine: str = field(default_factory=lambda: os.uname().machine)
    known: tuple[bytes, ...] = ()  # documents from the leader
    size_bytes: int = 0  # of all layers, if the leader knows it
    archives: dict[str, Path] = field(default_factory=dict)

    async def run(self, channel: grpc.aio.Channel, *, patient: bool) -> Chain:
        """Returns the image's documents when `archives` is complete. Raises TooSlow and other SwarmErrors."""
        call: Any = ImagePeersStub(channel).Fetch()
        try:
            return await self._converse(call, patient)
        except TimeoutError:
            raise TooSlow("it is too slow") from None
        except asyncio.InvalidStateError:  # a write to a call that has ended
            raise Unavailable("it ended the transfer") from None
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            found = from_rpc(error, "its agent")
            # Not the peer's own kind of error, which would be taken for one of this node.
            raise (TooSlow if isinstance(found, Busy) else Unavailable)(str(found)[:300]) from error
        finally:
            call.cancel()

    async def _converse(self, call: Any, patient: bool) -> Chain:
        limits = PATIENT if patient else self.usual
        async with asyncio.timeout(limits.silence):
            wanted = follow(self.digest, self.known, self.machine).missing
            await _write(call, FetchImageRequest(digest=wanted, machine=self.machine))
            offer = await _read(call)
            chain = follow(self.digest, [*self.known, *offer.documents], self.machine)
            if chain.missing:
                raise Unavailable("its documents do not match the digest")
            present = {*self.stored(), *self.archives}
            sizes = {layer: offer.layer_sizes.get(layer, -1) for layer in chain.layers if layer not in present}
            self._check_sizes(sizes, chain, patient)
            await _write(call, FetchImageRequest(layers=sizes))
        now = asyncio.get_running_loop().time
        deadline = now() + limits.silence
        for layer, size in sizes.items():
            archive = _Archive(self.directory / layer.removeprefix("sha256:"), size)
            try:
                while archive.missing:
                    async with asyncio.timeout_at(min(deadline, now() + limits.silence)):
                        response = await _read(call)
                    began = now()  # the time of this node's disk does not count
                    written = await carried_through(asyncio.to_thread(archive.add, response.piece))
                    deadline += written / limits.rate + now() - began
                if f"sha256:{archive.checksum.hexdigest()}" != layer:
                    raise Unavailable(f"its layer {layer[7:19]} does not match the digest")
                self.archives[layer] = archive.path
            finally:
                if layer not in self.archives:
                    await carried_through(asyncio.to_thread(archive.path.unlink, missing_ok=True))
        return chain

    def _check_sizes(self, sizes: Mapping[str, int], chain: Chain, patient: bool) -> None:
        total = sum(sizes.values())
        if any(size <= 0 for size in sizes.values()):
            raise Unavailable("it lacks a layer")
        if not patient and total > (self.size_bytes or USUAL_EXPANSION * chain.registry_bytes) + SIZE_ALLOWANCE:
            raise TooSlow(f"it announces {total >> 20} MiB, which is implausible")
        try:
            check_room(self.directory, 2 * total)  # the archives and their unpacked files
        except ResourceExhausted as error:
            if self.size_bytes and total > self.size_bytes:
                raise Unavailable(f"it announces {total >> 20} MiB, which is more than the image has") from error
            raise


class _Archive:
    def __init__(self, path: Path, size: int) -> None:
        self.path = path
        self.missing = size
        self.checksum = sha256()

    def add(self, piece: bytes) -> int:
        """Returns the uncompressed size of the piece. Blocks."""
        data = decompressed(piece)
        if not 0 < len(data) <= self.missing:
            raise Unavailable("it sent other sizes than it announced")
        check_room(self.path.parent, len(data))
        try:
            with self.path.open("ab") as file:
                file.write(data)
        except OSError as error:
            raise disk_error(error, self.path.parent) from error
        self.checksum.update(data)
        self.missing -= len(data)
        return len(data)


async def _write(call: Any, request: FetchImageRequest) -> None:
    try:
        await call.write(request)
    except asyncio.InvalidStateError:
        await call.read()  # raises the reason why the call has ended
        raise


async def _read(call: Any) -> FetchImageResponse:
    response: FetchImageResponse = await call.read()
    if not isinstance(response, FetchImageResponse):
        raise Unavailable("it ended the transfer early")
    return response
