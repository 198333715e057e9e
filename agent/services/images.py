"""The gRPC service `Images`: builds, pulls, pushes and moves images on this node. Local users and managers call it."""

import asyncio
import json
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.rpc.streams import first_of
from swarm.rules.filters import matches
from swarm.specs.images.uploads import parse_configuration
from swarm.v1 import build_cache_pb2 as cache
from swarm.v1 import node_pb2 as node
from swarm.v1.builds_pb2 import BuildInput, BuildOutput
from swarm.v1.control_pb2 import CheckLoginResponse
from swarm.v1.image_uploads_pb2 import FindLayersRequest, FindLayersResponse, PushIndexRequest, UploadRequest
from swarm.v1.node_pb2_grpc import ImagesServicer
from swarm.v1.trust_pb2 import Verification, VerifySignaturesRequest
from swarm.v1.types_pb2 import LoginSpec

from agent.host.disk import scratch
from agent.host.trash import TRASH
from agent.images.build.interface import BuildingStore
from agent.images.interface import CacheRecord, PushResult, StoredImage
from agent.images.reference import is_image_id
from agent.images.storage.usage import sharing
from agent.services import archives

if TYPE_CHECKING:
    from agent.services.builds import Builds


class ImagesService(ImagesServicer):
    """Serves the calls about this node's images.

    `users` counts the containers by the digest or the id of their image. `emit` gets the events of images: an action, an id
    or reference, and a name. `network` provides the network that a build asks for. `node_id` is empty outside a swarm."""

    def __init__(
        self,
        images: BuildingStore,
        state: Path,
        users: Callable[[], Mapping[str, int]],
        emit: Callable[[str, str, str], Awaitable[None]] = lambda _action, _subject, _name: asyncio.sleep(0),
        network: Callable[[str], AbstractAsyncContextManager[Path | None]] = lambda _: nullcontext(),
        *,
        node_id: Callable[[], str] = lambda: "",
        now: Callable[[], float] = time.time,
    ) -> None:
        self._node_id, self._now = node_id, now
        self._emit = emit
        self._images = images
        self._uploads = state / "uploads"
        self._users = users
        self._network = network

    @cached_property
    def _builds(self) -> Builds:
        from agent.services.builds import Builds  # most hosts never build

        return Builds(self._images, self._uploads, self._emit, self._network, self._pushed)

    async def Solve(self, requests: AsyncIterator[BuildInput], context: Any) -> AsyncIterator[BuildOutput]:
        async with aclosing(self._builds.solve(requests)) as outputs:
            async for output in outputs:
                if output.HasField("result"):
                    output.result.node_id = self._node_id()
                yield output

    async def _pushed(self, reference: str, auth: str = "") -> AsyncIterator[node.ImageProgress]:
        """Pushes one image and yields its progress. The last message contains the digest in the registry.

        That digest differs from the local one, because pushing compresses the layers.
        """
        digest = ""
        async for line in self._images.push(reference, auth):
            if isinstance(line, PushResult):
                digest = str(line)
            else:
                yield node.ImageProgress(line=line)
        image = await self._images.require(reference)
        await self._emit("push", reference, reference)
        yield node.ImageProgress(
            line=f"pushed {image.reference}@{digest}", image_id=image.id, digest=digest, reference=image.reference
        )

    async def _named(self, reference: str) -> node.ImageProgress:
        if is_image_id(reference):
            return node.ImageProgress(image_id=reference)
        image = await self._images.ensure(reference)
        return node.ImageProgress(image_id=image.id, digest=image.digest, reference=image.reference)

    async def Pull(self, request: node.ImageRequest, context: Any) -> AsyncIterator[node.ImageProgress]:
        async for line in self._images.pull(request.reference, request.registry_auth, verify=request.verify):
            yield node.ImageProgress(line=line)
        await self._emit("pull", request.reference, request.reference)
        yield await self._named(request.reference)

    async def Push(self, request: node.ImageRequest, context: Any) -> AsyncIterator[node.ImageProgress]:
        reference, auth = request.reference, request.registry_auth
        async for message in self._pushed(reference, auth):
            if message.digest and request.with_manifest_size:
                message.manifest_bytes = await self._images.manifest_size(reference, message.digest, auth)
            yield message

    async def PushIndex(self, request: PushIndexRequest, context: Any) -> node.ImageProgress:
        digest = await self._images.push_index(request.reference, request.digests, request.registry_auth)
        await self._emit("push", request.reference, request.reference)
        return node.ImageProgress(reference=request.reference, digest=digest)

    async def List(self, request: node.ListImagesRequest, context: Any) -> node.ListImagesResponse:
        found = await self._images.images(nameless=request.nameless)
        users = self._users()
        total, shared = sharing(found) if request.sharing else (0, {})
        listed = [_information(image, users) for image in found]
        return node.ListImagesResponse(images=listed, total_bytes=total, shared_bytes=shared)

    async def Inspect(self, request: node.InspectImageRequest, context: Any) -> node.InspectImageResponse:
        if request.HasField("rights"):
            await self._images.teams.require_image(request.rights, request.reference)
        details = await self._images.inspect(request.reference)
        image = _information(details.image, self._users())
        if details.built_here:
            image.digest = ""  # no registry has this digest, so a service pinned to it could run only here
        named_at = self._images.named_at(request.reference, image.id)
        return node.InspectImageResponse(
            node_id=self._node_id(),
            named_ago=max(0.0, self._now() - named_at) if named_at else None,
            is_private=self._images.is_private(request.reference),
            image=image,
            architecture=details.architecture,
            os=details.system,
            layers=details.layers,
            config=json.dumps(details.config),
            document=json.dumps(details.document),
            document_bytes=details.document_bytes,
            layer_sizes=details.layer_sizes,
        )

    async def Tag(self, request: node.TagImageRequest, context: Any) -> node.TagImageResponse:
        if request.HasField("rights"):
            await self._images.teams.require_image(request.rights, request.source)
        image_id, reference = await self._images.tag(request.source, request.target)
        await self._emit("tag", image_id, request.target)
        return node.TagImageResponse(image_id=image_id, reference=reference)

    async def Remove(self, request: node.RemoveImageRequest, context: Any) -> node.RemoveImageResponse:
        removed = await self._images.remove(request.reference, force=request.force)
        await self._emit("untag", removed.id, request.reference)
        if removed.is_deleted:
            await self._emit("delete", removed.id, removed.id)
        return node.RemoveImageResponse(image_id=removed.id, untagged=removed.names, is_deleted=removed.is_deleted)

    async def Prune(self, request: node.PruneImagesRequest, context: Any) -> node.PruneImagesResponse:
        until = seconds_of(request.until) if request.HasField("until") else math.inf

        def allowed(created_at: float, labels: Mapping[str, str]) -> bool:
            return created_at <= until and matches(
                {"label": request.labels, "label!": request.without_labels}, {}, labels
            )

        pruned = await self._images.prune(every=request.all, allowed=allowed)
        for image in pruned.images:
            for name in image.names:
                await self._emit("untag", image.id, name)
            await self._emit("delete", image.id, image.id)
        removed = [_information(image, {}) for image in pruned.images]
        reclaimed = pruned.reclaimed_bytes + sum(record.size_bytes for record in pruned.cache)
        return node.PruneImagesResponse(removed=removed, reclaimed_bytes=reclaimed)

    async def ListBuildCache(self, request: cache.ListBuildCacheRequest, context: Any) -> cache.BuildCacheRecords:
        return _cache_records(await self._images.builder.records())

    async def PruneBuildCache(self, request: cache.PruneBuildCacheRequest, context: Any) -> cache.BuildCacheRecords:
        until = seconds_of(request.until) if request.HasField("until") else math.inf

        def allowed(record: CacheRecord) -> bool:
            named = record.id.startswith(tuple(request.ids) or "") and record.type in (request.types or [record.type])
            return named and record.used_at < until and (request.all or not record.shared)

        await TRASH.until_empty()
        return _cache_records(await self._images.builder.prune(allowed, keep_bytes=request.keep_bytes))

    async def Import(
        self, requests: AsyncIterator[node.ImportRequest], context: Any
    ) -> AsyncIterator[node.ImageProgress]:
        options = (await first_of(requests, "options")).options
        if not options.reference and not options.nameless:
            raise InvalidArgument("the imported image needs a name")
        async with archives.drain_on_error(requests), scratch(self._uploads) as directory:
            archive = directory / "rootfs.tar"
            if options.busybox:
                from agent.images.busybox import pack_busybox  # loads tarfile

                await pack_busybox(archive)
            else:
                await archives.receive(_pieces(requests, "archive"), archive)
            yield node.ImageProgress(line=f"importing {options.reference}")
            async with self._images.holding():
                changes = list(options.changes)
                image_id = await self._images.import_archive(archive, options.reference, changes, options.comment)
                if options.reference:
                    await self._emit("tag", image_id, options.reference)
                await self._emit("import", image_id, options.reference)
                reference = options.reference or image_id
                if options.push:
                    async for message in self._pushed(reference, options.registry_auth):
                        yield message
                yield await self._named(reference)

    async def Load(self, requests: AsyncIterator[node.ImageChunk], context: Any) -> AsyncIterator[node.ImageProgress]:
        async with archives.drain_on_error(requests), scratch(self._uploads) as directory:
            archive = directory / "images.tar"
            await archives.receive(_pieces(requests, "data"), archive)
            loaded = [(await self._id_of(reference), reference) for reference in await self._images.load(archive)]
            await asyncio.gather(*(self._emit("load", *each) for each in loaded))  # so their notes share a write
            for _, reference in loaded:
                yield node.ImageProgress(line=f"loaded {reference}", reference=reference)

    async def FindLayers(self, request: FindLayersRequest, context: Any) -> FindLayersResponse:
        from agent.services.image_uploads import kept_bytes

        diff_ids = parse_configuration(request.config).diff_ids
        if request.HasField("rights"):
            usable = await self._images.teams.usable_layers(request.rights)
            missing = [each for each in dict.fromkeys(diff_ids) if each not in usable]
        else:
            missing = list(await self._images.missing_layers(diff_ids))
        return FindLayersResponse(missing=missing, kept_bytes=kept_bytes(self._images.partial, request, missing))

    async def Upload(self, requests: AsyncIterator[UploadRequest], context: Any) -> AsyncIterator[node.ImageProgress]:
        from agent.services.image_uploads import receive_image  # loads zstd, which few nodes need

        image_id = await receive_image(requests, self._images)
        await self._emit("load", image_id, image_id)
        yield node.ImageProgress(image_id=image_id)

    async def Save(self, request: node.SaveImageRequest, context: Any) -> AsyncIterator[node.ImageChunk]:
        async with aclosing(self._images.save(request.references)) as pieces:
            async for piece in pieces:
                yield node.ImageChunk(data=piece)
        for reference in request.references:
            await self._emit("save", await self._id_of(reference), reference)

    async def _id_of(self, reference: str) -> str:
        """The reference itself if it names no single image now."""
        try:
            return (await self._images.inspect(reference)).image.id
        except NotFound:
            return reference

    async def Resolve(self, request: node.ImageRequest, context: Any) -> node.ResolveImageResponse:
        found = await self._images.resolve(request.reference, request.registry_auth, with_config=request.with_config)
        config = json.dumps(found.config) if request.with_config else ""
        return node.ResolveImageResponse(
            reference=found.reference,
            digest=found.digest,
            platforms=found.platforms,
            config=config,
            variants=dict(found.variants),
        )

    async def VerifySignatures(self, request: VerifySignaturesRequest, context: Any) -> Verification:
        return await self._images.verifier.verify(request.reference, request.registry_auth, request.rule)

    async def CheckLogin(self, request: LoginSpec, context: Any) -> CheckLoginResponse:
        await self._images.check_login(request)
        return CheckLoginResponse()


def _cache_records(records: list[CacheRecord]) -> cache.BuildCacheRecords:
    return cache.BuildCacheRecords(
        records=[
            cache.BuildCacheRecord(
                id=record.id,
                type=record.type,
                description=record.description,
                size_bytes=record.size_bytes,
                created_at=timestamp(record.created_at),
                last_used_at=timestamp(record.used_at),
                in_use=record.in_use,
                shared=record.shared,
            )
            for record in records
        ]
    )


def _information(image: StoredImage, users: Mapping[str, int]) -> node.ImageInfo:
    names = {image.digest, image.id} - {""}  # services pin the swarm's own images by their id
    return node.ImageInfo(
        id=image.id,
        names=image.names,
        digest=image.digest,
        size_bytes=image.size_bytes,
        created_at=timestamp(image.created_at),
        containers=sum(users.get(name, 0) for name in names),
        labels=image.labels,
    )


async def _pieces(requests: AsyncIterator[Any], field: str) -> AsyncIterator[bytes]:
    async for request in requests:
        yield getattr(request, field)
