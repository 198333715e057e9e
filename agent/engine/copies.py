"""`docker cp`: files of a container go in and out, whether it runs or not."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing

from swarm.v1 import containers_pb2 as containers
from swarm.v1.containers_pb2 import LocalContainer

from agent.engine.parts import Parts
from agent.exec import files
from agent.runtime.users import identity
from agent.standalone.launch import file_view, image_config


async def read(
    record: LocalContainer, request: containers.FilesRequest, parts: Parts
) -> AsyncGenerator[containers.FileChunk, None]:
    view = await file_view(record, parts)
    async with aclosing(files.read(view, request.path, only_status=request.only_status, pipe=request.pipe)) as chunks:
        async for chunk in chunks:
            yield chunk


async def write(
    record: LocalContainer, options: containers.WriteFilesRequest.Options, pieces: AsyncIterator[bytes], parts: Parts
) -> None:
    """`keep_owner` gives the files to the container's user, if it has one. That is Docker's rule."""
    view = await file_view(record, parts)
    user = record.spec.task.container.user or image_config(record).user
    who = identity(view.rootfs, user) if options.keep_owner and user else None
    owner = (who.uid, who.gid) if who is not None else None
    await files.write(view, options.path, pieces, replace=not options.keep_kinds, pipe=options.pipe, owner=owner)
