"""The endpoints of images."""

import base64
import os
import time
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError
from swarm.http.messages import Document
from swarm.images.limits import check_archive_size
from swarm.rules.filters import is_true
from swarm.specs.images.platforms import check_image_platform, is_platform
from swarm.specs.images.references import split_reference
from swarm.v1 import node_pb2 as node
from swarm.v1.image_catalog_pb2 import ImageSource, PublishImageRequest

from orchestrator.docker.credentials import credentials_for_image
from orchestrator.docker.images import (
    FILTERS,
    LayerProgress,
    as_typed,
    chosen,
    failure,
    history,
    inspected,
    line_of,
    listed,
    names_of,
    short_name,
    tagged,
)
from orchestrator.docker.parts import Json
from orchestrator.docker.times import moment
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes, streamed

routes = HttpRoutes()
TAR = "application/x-tar"
CHANGE_TIMEOUT = 300.0  # seconds for changes of the store, which may wait for pulls
MESSAGE_BYTES = 512 << 10  # of an uploaded archive, at least
_PRUNED = ("dangling", "label", "label!", "until")


@contextmanager
def known(name: str) -> Iterator[None]:
    """Gives a NotFound of the block the words by which clients recognise a missing image."""
    try:
        yield
    except NotFound as error:
        raise NotFound(f"No such image: {name}") from error


async def default_registry(call: Call) -> str:
    """The registry that short image names refer to. Empty for Docker Hub."""
    return (await call.node.summary()).default_registry


def _registry_auth(call: Call, image: str) -> str:
    """The client's credentials for the image's registry, in the node's format."""
    login = credentials_for_image(call.request.headers.get("x-registry-auth", ""), image)
    return base64.b64encode(f"{login.username}:{login.password}".encode()).decode() if login is not None else ""


@routes.add("GET", "/images/json")
async def list_images(call: Call) -> list[Json]:
    registry, filters = await default_registry(call), call.filters(FILTERS)
    if call.query.get("filter"):
        filters["reference"] = [call.query["filter"]]  # of old clients
    found = (await call.node.images.List(node.ListImagesRequest(nameless=True))).images
    return [listed(each, registry, call.api) for each in chosen(found, filters, registry, time.time())]


@routes.add("GET", "/images/search")
async def search(call: Call) -> list[Json]:
    raise FailedPrecondition("this host cannot search registries; look for images on the web page of the registry")


@routes.add("GET", "/images/{image}/json")
async def inspect(call: Call) -> Json:
    return inspected(await _found(call), await default_registry(call), call.api)


@routes.add("GET", "/images/{image}/history")
async def show_history(call: Call) -> list[Json]:
    return history(await _found(call), await default_registry(call))


async def _found(call: Call) -> node.InspectImageResponse:
    with known(call.name):
        return await call.node.images.Inspect(node.InspectImageRequest(reference=as_typed(call.name)))


# ------------------------------------------------------------------------------------------------------- from and to registries


@routes.add("POST", "/images/create")
async def create(call: Call) -> Document:
    if call.query.get("fromSrc"):
        refuse_other_platform(call)
        return await streamed(_imported(call))
    if not call.query.get("fromImage"):
        raise InvalidArgument("name an image: ?fromImage=NAME&tag=TAG")
    name = tagged(call.query["fromImage"], call.query.get("tag", ""))
    if _wants_other_platform(call):
        # A host pulls the variant for its own platform if there is one. Only the result shows what it got.
        async for _ in _pulled(call, name):
            pass
        with known(name):
            found = await call.node.images.Inspect(node.InspectImageRequest(reference=name))
        check_image_platform(call.query["platform"], name, found.os, found.architecture)
    return await streamed(_pulled(call, name))


def _wants_other_platform(call: Call) -> bool:
    return not is_platform(call.query.get("platform", ""), "linux", os.uname().machine)


async def check_platform(call: Call, name: str) -> None:
    """Raises NotFound if this host lacks the image for the request's platform. Clients match the words, and pull then."""
    if wanted := call.query.get("platform"):
        found = await _found(replace(call, name=name))
        if not is_platform(wanted, found.os, found.architecture):
            raise NotFound(
                f"image with reference {name} was found but does not match the specified platform: "
                f"wanted {wanted[:80]}, actual: {found.os or 'linux'}/{found.architecture}"
            )


def refuse_other_platform(call: Call) -> None:
    """Raises InvalidArgument if a request would make an image for another platform."""
    if _wants_other_platform(call):
        raise InvalidArgument(
            f"this host makes images for its own platform only, not for {call.query['platform'][:80]}"
        )


async def _pulled(call: Call, name: str) -> AsyncGenerator[bytes]:
    before = ""
    with suppress(NotFound):
        before = (await call.node.images.Inspect(node.InspectImageRequest(reference=name))).image.id
    request = node.ImageRequest(reference=name, registry_auth=_registry_auth(call, call.query["fromImage"]))
    image = split_reference(name)
    heading, begun = line_of({"status": f"Pulling from {image.name}", "id": image.digest or image.tag}), False
    layers = LayerProgress()
    try:
        last = node.ImageProgress()
        async for last in call.node.images.Pull(request):
            if last.line and (document := layers.translate(last.line)):
                if not begun:
                    yield heading
                begun = True
                yield line_of(document)
    except SwarmError as error:
        if not begun and isinstance(error, NotFound):
            raise NotFound(f"No such image: {error}") from error  # clients look for these words
        if not begun:
            raise
        yield failure(str(error))
        return
    if not begun:
        yield heading
    for document in layers.completions():
        yield line_of(document)
    if last.digest:
        yield line_of({"status": f"Digest: {last.digest}"})
    outcome = "Image is up to date" if last.image_id == before else "Downloaded newer image"
    yield line_of({"status": f"Status: {outcome} for {name}"})


@routes.add("POST", "/images/{image}/push")
async def push(call: Call) -> Document:
    tag, registry = call.query.get("tag", ""), await default_registry(call)
    name = short_name(as_typed(call.name), registry)
    found = (await call.node.images.List(node.ListImagesRequest())).images
    names = [each for image in found for each in names_of(image, registry)[0] if split_reference(each).name == name]
    wanted = [each for each in names if not tag or each == f"{name}:{tag}"]
    if not wanted:
        raise NotFound(f"An image does not exist locally with the tag: {name}")
    # Users cannot push a name of one word to Docker Hub, so it can only mean the swarm.
    if "/" not in name and not registry and (await call.node.summary()).node_id:
        return await streamed(_published(call, name, wanted))
    return await streamed(_pushed(call, name, wanted))


async def _published(call: Call, repository: str, names: list[str]) -> AsyncGenerator[bytes]:
    yield line_of({"status": f"The push refers to the swarm's own repository [{repository}]"})
    for name in names:
        try:
            found = await call.node.images.Inspect(node.InspectImageRequest(reference=name))
            source = ImageSource(node=found.node_id, image_id=found.image.id)
            published = await call.managers.control.PublishImage(PublishImageRequest(names=[name], sources=[source]))
        except SwarmError as error:
            yield failure(str(error))
            return
        for warning in published.warnings:
            yield line_of({"status": f"Warning: {warning}"})
        for line in _push_result(name, published.image.id, len(published.image.index) or found.document_bytes):
            yield line


def _push_result(name: str, digest: str, size: int) -> Iterator[bytes]:
    """The last lines of a push. `size` is that of the document with this digest."""
    tag = split_reference(name).tag
    yield line_of({"status": f"{tag}: digest: {digest} size: {size}"})
    yield line_of({"progressDetail": {}, "aux": {"Tag": tag, "Digest": digest, "Size": size}})


async def _pushed(call: Call, repository: str, names: list[str]) -> AsyncGenerator[bytes]:
    yield line_of({"status": f"The push refers to repository [{repository}]"})
    for name in names:
        request = node.ImageRequest(reference=name, registry_auth=_registry_auth(call, name), with_manifest_size=True)
        last, layers = node.ImageProgress(), LayerProgress(push=True)
        try:
            async for last in call.node.images.Push(request):
                if not last.digest and (document := layers.translate(last.line)):
                    yield line_of(document)
        except SwarmError as error:
            yield failure(str(error))
            return
        for line in (*map(line_of, layers.completions()), *_push_result(name, last.digest, last.manifest_bytes)):
            yield line


# ------------------------------------------------------------------------------------------------------------------- archives


def new_name(call: Call) -> str:
    """The name that a request gives to an image; empty if it gives none. Raises InvalidArgument."""
    if (name := tagged(call.query.get("repo", ""), call.query.get("tag", ""))).partition(":")[0] == "sha256":
        raise InvalidArgument("the name sha256 would look like an image's id; choose another")
    if not call.query.get("repo"):
        return ""
    return name if split_reference(name).digest else split_reference(name).tagged


def _check_size(call: Call) -> None:
    """Refuses an archive whose announced length is too large. The node counts the bytes of a body without a length."""
    check_archive_size(int(call.request.headers.get("content-length") or 0))


async def _in_messages(parts: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
    """Joins the parts into larger messages. Clients send small parts, and each message costs time in both processes."""
    waiting = bytearray()
    async for part in parts:
        waiting += part
        if len(waiting) >= MESSAGE_BYTES:
            yield bytes(waiting)
            waiting.clear()
    yield bytes(waiting)


async def _imported(call: Call) -> AsyncGenerator[bytes]:
    if call.query["fromSrc"] != "-":
        raise InvalidArgument("this host fetches no files; download the archive and send it with the request")
    _check_size(call)
    options = node.ImportRequest.Options(
        reference=new_name(call),
        changes=call.query.every("changes"),
        nameless=True,
        comment=call.query.get("message", ""),
    )

    async def requests() -> AsyncIterator[node.ImportRequest]:
        yield node.ImportRequest(options=options)
        async for part in _in_messages(call.archive()):
            yield node.ImportRequest(archive=part)

    responses = [response async for response in call.node.images.Import(requests())]
    yield line_of({"status": responses[-1].image_id})


@routes.add("POST", "/images/load")
async def load(call: Call) -> Document:
    _check_size(call)
    registry = await default_registry(call)

    async def requests() -> AsyncIterator[node.ImageChunk]:
        async for part in _in_messages(call.request.body):
            yield node.ImageChunk(data=part)

    async def parts() -> AsyncGenerator[bytes]:
        try:
            async for response in call.node.images.Load(requests()):
                kind = "image ID" if response.reference.startswith("sha256:") else "image"
                yield line_of({"stream": f"Loaded {kind}: {short_name(response.reference, registry)}\n"})
        except InvalidArgument as error:  # clients expect that the upload succeeds
            yield failure(str(error))

    return await streamed(parts())


@routes.add("GET", "/images/get")
@routes.add("GET", "/images/{image}/get")
async def save(call: Call) -> Document:
    names = [call.name] if call.name else [name for text in call.query.every("names") for name in text.split(",")]

    async def parts() -> AsyncGenerator[bytes]:
        with known(", ".join(names)):
            async for chunk in call.node.images.Save(node.SaveImageRequest(references=map(as_typed, names))):
                yield chunk.data

    return await streamed(parts(), TAR)


# -------------------------------------------------------------------------------------------------------------------- changes


@routes.add("POST", "/images/{image}/tag", status=201)
async def tag(call: Call) -> None:
    if not (target := new_name(call)):
        raise InvalidArgument("the new name is missing: ?repo=NAME&tag=TAG")
    with known(call.name):
        await call.node.images.Tag(
            node.TagImageRequest(source=as_typed(call.name), target=target), timeout=CHANGE_TIMEOUT
        )


@routes.add("DELETE", "/images/{image}")
async def remove(call: Call) -> list[Json]:
    request = node.RemoveImageRequest(reference=as_typed(call.name), force=call.flag("force"))
    registry = await default_registry(call)
    with known(call.name):
        removed = await call.node.images.Remove(request, timeout=CHANGE_TIMEOUT)
    gone = [{"Untagged": short_name(name, registry)} for name in removed.untagged]
    return [*gone, *([{"Deleted": removed.image_id}] if removed.is_deleted else [])]


@routes.add("POST", "/images/prune")
async def prune(call: Call) -> Json:
    filters, registry = call.filters(_PRUNED), await default_registry(call)
    request = node.PruneImagesRequest(
        all=False in [is_true(word) for word in filters.get("dangling", ())],
        labels=filters.get("label", ()),
        without_labels=filters.get("label!", ()),
    )
    if limits := [moment(text, time.time()).ToNanoseconds() for text in filters.get("until", ())]:
        request.until.FromNanoseconds(min(limits))
    found = await call.node.images.Prune(request, timeout=CHANGE_TIMEOUT)
    gone: list[Json] = []
    for image in found.removed:
        gone += [{"Untagged": short_name(name, registry)} for name in image.names]
        gone.append({"Deleted": image.id})
    await call.report("image", "prune", reclaimed=str(found.reclaimed_bytes))
    return {"ImagesDeleted": gone or None, "SpaceReclaimed": found.reclaimed_bytes}
