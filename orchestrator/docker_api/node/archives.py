"""`docker cp`, `export` and `commit`: the files of containers."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from swarm.basics.errors import InvalidArgument, NoSuchContainer, NotFound
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import Document
from swarm.text.decoding import decoded
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker.files import path_stat
from orchestrator.docker.parts import Json
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.node import lookup
from orchestrator.docker_api.node.images import TAR, new_name
from orchestrator.docker_api.node.pipes import Pipe
from orchestrator.docker_api.router import HttpRoutes, streamed

routes = HttpRoutes()
COMMIT_TIMEOUT = 1800.0  # seconds


def _path(call: Call) -> str:
    if not call.query.get("path"):
        raise InvalidArgument("the path is missing: ?path=PATH")
    return call.query["path"]


@contextmanager
def _naming_missing_file(call: Call) -> Iterator[None]:
    """Reports a missing file in the words that clients match."""
    try:
        yield
    except NoSuchContainer:
        raise
    except NotFound as error:
        raise NotFound(f"Could not find the file {_path(call)} in container {call.name}") from error


@routes.add("HEAD", "/containers/{name}/archive")
@routes.add("GET", "/containers/{name}/archive")
async def read(call: Call) -> Document:
    """Responds with a tar archive of the path, and its status in a header."""
    request = containers.FilesRequest(path=_path(call), only_status=call.request.method == "HEAD")
    with _naming_missing_file(call):
        return await lookup.on_container(call, partial(_archive, call), request)


async def _archive(call: Call, request: containers.FilesRequest) -> Document:
    headers: dict[str, str] = {}

    async def parts() -> AsyncGenerator[bytes]:
        with Pipe() as pipe:
            request.pipe = pipe.path
            responses: Any = call.node.containers.ReadFiles(request)
            async with aclosing(responses):
                headers["X-Docker-Container-Path-Stat"] = path_stat((await anext(responses)).status)
                yield b""
                while part := await pipe.read():
                    yield part
                await anext(responses, None)  # raises if the archive is not complete

    archive = parts()
    await anext(archive)
    if request.only_status:
        await archive.aclose()
    return Document(b"" if request.only_status else archive, TAR, headers=headers)


@routes.add("PUT", "/containers/{name}/archive")
async def write(call: Call) -> None:
    options = containers.WriteFilesRequest.Options(
        path=_path(call),
        keep_kinds=call.flag("noOverwriteDirNonDir"),
        keep_owner=call.flag("copyUIDGID"),
    )

    async def requests() -> AsyncIterator[containers.WriteFilesRequest]:
        yield containers.WriteFilesRequest(options=options)

    async def unpack(_: object) -> None:
        await call.node.containers.WriteFiles(requests(), timeout=COMMIT_TIMEOUT)

    with Pipe() as pipe, _naming_missing_file(call):
        options.pipe = pipe.path
        sending = asyncio.create_task(pipe.write_all(call.archive()))
        writing = asyncio.create_task(lookup.on_container(call, unpack, options))
        try:
            await asyncio.wait([sending, writing], return_when=asyncio.FIRST_COMPLETED)
            if sending.done():
                sending.result()  # the client may have disconnected
            await writing
        finally:
            await cancel_and_wait(sending, writing)


@routes.add("GET", "/containers/{name}/export")
async def export(call: Call) -> Document:
    request = containers.ContainerRequest(reference=await lookup.reference(call))

    async def parts() -> AsyncGenerator[bytes]:
        with Pipe() as pipe:
            request.pipe = pipe.path
            responses: Any = call.node.containers.Export(request)
            async with aclosing(responses):
                await anext(responses)
                while part := await pipe.read():
                    yield part
                await anext(responses, None)  # raises if the archive is not complete

    return await streamed(parts(), TAR)


@routes.add("POST", "/commit", status=201)
async def commit(call: Call) -> Json:
    body = await call.request.content()
    request = containers.CommitRequest(
        image=new_name(call),
        changes=[line for text in call.query.every("changes") for line in text.splitlines() if line.strip()],
        message=call.query.get("comment", ""),
        author=call.query.get("author", ""),
        pause=call.flag("pause", default=True),
        config=decoded(body, "the request") if body.strip() not in (b"", b"null", b"{}") else "",
    )
    named = replace(call, name=call.query.get("container", ""))
    made = await lookup.on_container(named, call.node.containers.Commit, request, timeout=COMMIT_TIMEOUT)
    return {"Id": made.image_id}
