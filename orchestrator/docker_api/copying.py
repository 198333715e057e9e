"""`docker cp`, `export` and `commit`: the files of containers."""

from __future__ import annotations

import base64
import json
import stat
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any

from swarm.docker.images import tagged
from swarm.docker.parts import Json
from swarm.docker.wording import when
from swarm.errors import InvalidArgument, NotFound
from swarm.host.http_messages import Document
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker_api.call import Call
from orchestrator.docker_api.images import TAR
from orchestrator.docker_api.router import Routes, streamed

routes = Routes()
COMMITTING = 1800.0  # seconds
# Modes of files as Go has them.
_KINDS = {
    stat.S_IFDIR: 1 << 31,
    stat.S_IFLNK: 1 << 27,
    stat.S_IFBLK: 1 << 26,
    stat.S_IFIFO: 1 << 25,
    stat.S_IFSOCK: 1 << 24,
    stat.S_IFCHR: 1 << 26 | 1 << 21,
}
_BITS = {stat.S_ISUID: 1 << 23, stat.S_ISGID: 1 << 22, stat.S_ISVTX: 1 << 20}


def go_mode(mode: int) -> int:
    bits = sum(theirs for ours, theirs in _BITS.items() if mode & ours)
    return mode & 0o777 | bits | _KINDS.get(stat.S_IFMT(mode), 0)


def _status(found: containers.FileStatus) -> dict[str, str]:
    shown = {
        "name": found.name,
        "size": found.size,
        "mode": go_mode(found.mode),
        "mtime": when(found.modified_at),
        "linkTarget": found.link_target,
    }
    return {"X-Docker-Container-Path-Stat": base64.b64encode(json.dumps(shown).encode()).decode()}


def _path(call: Call) -> str:
    if not call.query.get("path"):
        raise InvalidArgument("the path is missing: ?path=PATH")
    return call.query["path"]


async def _id(call: Call) -> str:
    """The node knows a task only by its id."""
    return (await call.node.containers.Get(containers.ContainerRequest(reference=call.name))).id


async def _reading(call: Call, *, only_status: bool) -> tuple[dict[str, str], AsyncGenerator[bytes, None]]:
    """The status of what is at the path as a header, and its archive."""
    request = containers.FilesRequest(path=_path(call), reference=await _id(call), only_status=only_status)
    answers: Any = call.node.containers.ReadFiles(request)
    try:
        first = await anext(answers)
    except NotFound as error:
        if str(error).startswith("No such container"):
            raise
        raise NotFound(f"Could not find the file {request.path} in container {call.name}") from error

    async def parts() -> AsyncGenerator[bytes, None]:
        async for answer in answers:
            yield answer.data

    return _status(first.status), parts()


@routes.add("HEAD", "/containers/{name}/archive")
async def status(call: Call) -> Document:
    headers, parts = await _reading(call, only_status=True)
    await parts.aclose()
    return Document(b"", TAR, headers=headers)


@routes.add("GET", "/containers/{name}/archive")
async def read(call: Call) -> Document:
    headers, parts = await _reading(call, only_status=False)
    return Document(parts, TAR, headers=headers)


@routes.add("PUT", "/containers/{name}/archive")
async def write(call: Call) -> None:
    options = containers.WriteFilesRequest.Options(
        path=_path(call),
        reference=await _id(call),
        keep_kinds=call.says("noOverwriteDirNonDir"),
        keep_owner=call.says("copyUIDGID"),
    )

    async def requests() -> AsyncIterator[containers.WriteFilesRequest]:
        yield containers.WriteFilesRequest(options=options)
        async for part in call.request.body:
            yield containers.WriteFilesRequest(data=part)

    await call.node.containers.WriteFiles(requests(), timeout=COMMITTING)


@routes.add("GET", "/containers/{name}/export")
async def export(call: Call) -> Document:
    async def parts() -> AsyncGenerator[bytes, None]:
        async for chunk in call.node.containers.Export(containers.ContainerRequest(reference=call.name)):
            yield chunk.data

    return await streamed(parts(), TAR)


@routes.add("POST", "/commit", status=201)
async def commit(call: Call) -> Json:
    repository = call.query.get("repo", "")
    body = await call.request.content()
    request = containers.CommitRequest(
        reference=call.query.get("container", ""),
        image=tagged(repository, call.query.get("tag", "")) if repository else "",
        changes=[line for text in call.query.every("changes") for line in text.splitlines() if line.strip()],
        message=call.query.get("comment", ""),
        author=call.query.get("author", ""),
        pause=call.says("pause", default=True),
        config=body.decode(errors="replace") if body.strip() not in (b"", b"null", b"{}") else "",
    )
    made = await call.node.containers.Commit(request, timeout=COMMITTING)
    return {"Id": made.image_id}
