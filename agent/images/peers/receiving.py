"""Fetches an image from a peer: its documents, then the layers that this node lacks. Nothing that the peer says is trusted.

A layer comes file by file (`assembly`). It comes as a whole archive if that fails, or if the store has no overlays.

The layers wait in a temporary directory until all are complete and match their digests. Only then does the store change.
If a transfer is interrupted, the next one continues with the files in that directory, also inside a file. Only a whole archive
starts again.
"""

import asyncio
import logging
import os
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

import grpc
from swarm.basics.errors import Busy, ResourceExhausted, Unavailable, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled, run_shielded
from swarm.rpc.frames import decompressed
from swarm.v1.image_peers_pb2 import FetchImageRequest, FetchImageResponse
from swarm.v1.image_peers_pb2_grpc import ImagePeersStub

from agent.host.disk import check_room, disk_error, make_room, remove_tree, tree_sizes
from agent.images.peers.acquisition import TooSlow
from agent.images.peers.assembly import Assembly, Mismatch
from agent.images.peers.documents import Chain, follow
from agent.images.peers.earlier import EarlierFiles, replaced_layers
from agent.images.peers.progress import FetchProgress
from agent.images.storage.layers import Layers
from agent.images.storage.placing import UnpackedLayer

log = logging.getLogger(__name__)


# No document states the size of an uncompressed layer. A peer that announces much more than is usual is probably lying.
USUAL_EXPANSION = 20  # of the size in the registry
SIZE_ALLOWANCE = 256 << 20
_KEPT = ".kept"  # the suffix of a layer's directory from an interrupted attempt


@dataclass(frozen=True)
class Limits:
    silence: float  # seconds without a message
    rate: float  # bytes a second on average, at least


USUAL = Limits(silence=10.0, rate=1 << 20)
PATIENT = Limits(silence=60.0, rate=16 << 10)


@dataclass(eq=False)
class Download:
    """The download of one image into `directory`. What has arrived stays there if a peer fails, for the next peer or download.

    `store` is this node's. Its last image of the `repository` supplies the files that have not changed."""

    digest: str
    directory: Path
    store: Layers
    repository: str = ""
    usual: Limits = USUAL
    machine: str = field(default_factory=lambda: os.uname().machine)
    known: tuple[bytes, ...] = ()  # documents from the leader
    size_bytes: int = 0  # of all layers, if the leader knows it
    progress: FetchProgress = field(default_factory=lambda: FetchProgress(lambda _: None, time.monotonic))
    for_team: bool = False  # this and the next are as in `Origin`
    team: str = ""
    layers: dict[str, Path | UnpackedLayer] = field(default_factory=dict)
    has_advanced: bool = False  # whether a peer has sent new files before it became too slow
    _new_bytes: int = 0  # of the files in this call

    async def run(self, channel: grpc.aio.Channel, *, patient: bool) -> Chain:
        """Returns the image's documents when `layers` is complete. Raises TooSlow and other SwarmErrors."""
        whole: set[str] = set()
        while True:
            try:
                return await self._call(channel, patient, whole)
            except (Mismatch, ResourceExhausted) as error:
                had_kept = any(self.directory.glob(f"*{_KEPT}"))
                await self._remove_incomplete()
                if had_kept:  # these files may be damaged, or take the room
                    log.info("a download starts again: %s", error)
                elif isinstance(error, Mismatch):
                    log.info("asking for the whole layer %s: %s", error.diff_id[7:19], error)
                    whole.add(error.diff_id)
                else:
                    raise

    async def _set_aside(self) -> None:
        """Gives the files of each interrupted layer the name for kept ones, unless an earlier attempt came further."""
        for path in self._incomplete():
            kept = path.with_suffix(_KEPT)
            if path == kept:
                continue
            if kept.exists():
                size, kept_size = await tree_sizes([path, kept])
                await run_shielded(remove_tree(kept if size > kept_size else path))
            try:
                if not kept.exists():
                    path.rename(kept)
            except OSError as error:
                raise disk_error(error, self.directory) from error

    async def _remove_incomplete(self) -> None:
        for path in self._incomplete():
            await run_shielded(remove_tree(path))

    def _incomplete(self) -> list[Path]:
        return [path for path in self.directory.glob("*") if f"sha256:{path.name}" not in self.layers]

    async def _call(self, channel: grpc.aio.Channel, patient: bool, whole: Collection[str]) -> Chain:
        await self._set_aside()
        self._new_bytes = 0
        call: Any = ImagePeersStub(channel).Fetch()
        try:
            return await self._converse(call, patient, whole)
        except TimeoutError:
            self.has_advanced |= self._new_bytes > 0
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

    async def _converse(self, call: Any, patient: bool, whole: Collection[str]) -> Chain:
        limits = PATIENT if patient else self.usual
        async with asyncio.timeout(limits.silence):
            wanted = follow(self.digest, self.known, self.machine).missing
            request = FetchImageRequest(digest=wanted, machine=self.machine, repository=self.repository, team=self.team)
            await _write(call, request)
            offer = await _read(call)
            if self.for_team and not offer.is_for_team:
                raise Unavailable("it got the image from another repository, or with the credentials of another team")
            chain = follow(self.digest, [*self.known, *offer.documents], self.machine)
            if chain.missing:
                raise Unavailable("its documents do not match the digest")
            present = {*self.store.sizes_by_digest(), *self.layers}
            sizes = {layer: offer.layer_sizes.get(layer, -1) for layer in chain.layers if layer not in present}
            can_unpack = self.store.driver == "overlay"
            by_files = [layer for layer in sizes if can_unpack and layer not in whole]
            await self._check_sizes(sizes, by_files, chain, patient)
            await _write(call, FetchImageRequest(layers=sizes, by_files=by_files))
        self.progress.done, self.progress.total = 0, sum(sizes.values())
        stream = _Stream(call, limits, self.progress)
        replaced = replaced_layers(self.store, self.repository, chain.layers) if by_files else []
        earlier = await stream.work(EarlierFiles, self.store, replaced)
        for layer, size in sizes.items():
            directory = self.directory / layer.removeprefix("sha256:")
            try:
                directory.mkdir()
            except OSError as error:
                raise disk_error(error, self.directory) from error
            kept = found if (found := directory.with_suffix(_KEPT)).exists() else None
            if layer in by_files:
                assembly = Assembly(layer, size, directory, earlier, kept)
                self.layers[layer] = await self._receive_files(stream, assembly, size)
            else:
                try:
                    self.layers[layer] = await _receive_archive(stream, _Archive(directory / "layer.tar", size), layer)
                finally:
                    if layer not in self.layers:
                        await run_shielded(remove_tree(directory))
        return chain

    async def _receive_files(self, stream: _Stream, assembly: Assembly, size: int) -> UnpackedLayer:
        with closing(assembly):
            needs_piece = False
            while (before := assembly.position) < size:
                response = await stream.read()
                if needs_piece:
                    needs_piece = await stream.work(assembly.advance, response.piece)
                    self._new_bytes += len(response.piece)
                else:
                    lacking = await stream.work(assembly.choose, response.batch)
                    await stream.write(FetchImageRequest(lacking=lacking, skipped_bytes=assembly.skipped))
                    needs_piece = await stream.work(assembly.advance)
                stream.advance(assembly.position - before)
            return await stream.work(assembly.finish)

    async def _check_sizes(
        self, sizes: Mapping[str, int], by_files: Collection[str], chain: Chain, patient: bool
    ) -> None:
        total = sum(sizes.values())
        if any(size <= 0 for size in sizes.values()):
            raise Unavailable("it lacks a layer")
        if not patient and total > (self.size_bytes or USUAL_EXPANSION * chain.registry_bytes) + SIZE_ALLOWANCE:
            raise TooSlow(f"it announces {total >> 20} MiB, which is implausible")
        try:
            archives = sum(size for layer, size in sizes.items() if layer not in by_files)
            await make_room(self.directory, total + archives)
        except ResourceExhausted as error:
            if self.size_bytes and total > self.size_bytes:
                raise Unavailable(f"it announces {total >> 20} MiB, which is more than the image has") from error
            raise


class _Stream:
    """The part of a call that carries layers. Raises TimeoutError if the peer is slower than the limits."""

    def __init__(self, call: Any, limits: Limits, progress: FetchProgress) -> None:
        self._call, self._limits, self._progress = call, limits, progress
        self._now = asyncio.get_running_loop().time
        self._deadline = self._now() + limits.silence

    async def read(self) -> FetchImageResponse:
        async with asyncio.timeout_at(min(self._deadline, self._now() + self._limits.silence)):
            response = await _read(self._call)
        self._progress.transferred += len(response.piece) + len(response.batch)
        return response

    async def write(self, request: FetchImageRequest) -> None:
        async with asyncio.timeout(self._limits.silence):
            await _write(self._call, request)

    async def work[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Runs a function that blocks. The time of this node's disk does not count against the peer."""
        began = self._now()
        result = await run_shielded(asyncio.to_thread(function, *arguments))
        self._deadline += self._now() - began
        return result

    def advance(self, size: int) -> None:
        """Counts bytes of a layer that are now here."""
        self._deadline += size / self._limits.rate
        self._progress.advance(size)


async def _receive_archive(stream: _Stream, archive: _Archive, diff_id: str) -> Path:
    while archive.missing:
        stream.advance(await stream.work(archive.add, (await stream.read()).piece))
    if f"sha256:{archive.checksum.hexdigest()}" != diff_id:
        raise Unavailable(f"its layer {diff_id[7:19]} does not match the digest")
    return archive.path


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
