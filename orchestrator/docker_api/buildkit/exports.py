"""Sends the files of a build's result to the client: `--output type=tar` and `type=local`. The node sends them as tar."""

import asyncio
import tarfile
import tempfile
from collections.abc import AsyncIterator, Sequence
from typing import IO, Any

import grpc
from swarm.basics.errors import FailedPrecondition, ResourceExhausted
from swarm.buildkit.session_pb2 import BytesMessage, Packet, Stat
from swarm.concurrency.cancellation import cancel_and_wait

from orchestrator.docker.buildkit.files import stat_of
from orchestrator.docker_api.buildkit.directories import received

PIECE = 1 << 20  # bytes; clients take messages of up to 4 MiB
SPOOL_DIRECTORY = "/var/tmp"  # /tmp may be in memory

type Member = tuple[Stat, tarfile.TarInfo]


async def send_archive(call: Any, archive: AsyncIterator[bytes]) -> None:
    """Sends an archive to the client as one file.

    `call` is a `FileSend.DiffCopy` with `BytesMessage`s. Raises SwarmError and AioRpcError."""
    async for part in archive:
        for start in range(0, len(part), PIECE):
            await _write(call, BytesMessage(data=part[start : start + PIECE]))
    await call.done_writing()
    await call.read()  # returns when the client has closed the file


async def send_directory(call: Any, archive: AsyncIterator[bytes]) -> None:
    """Sends the files of an archive to the client's directory.

    `call` is a `FileSend.DiffCopy`. Raises SwarmError and AioRpcError.

    The client wants a sorted list first and then chooses the order of the contents, so the archive is kept in a file."""
    try:
        with tempfile.TemporaryFile(dir=SPOOL_DIRECTORY) as spool:
            async for part in archive:
                await asyncio.to_thread(spool.write, part)
            await _offer(call, spool, await asyncio.to_thread(_members, spool))
    except OSError as error:
        raise ResourceExhausted(f"the build's result cannot be kept in {SPOOL_DIRECTORY}: {error.strerror}") from error


def _members(spool: IO[bytes]) -> list[Member]:
    """The files in the order of a walk, each with the member that has its content."""
    spool.seek(0)
    with tarfile.open(fileobj=spool, mode="r:") as archive:
        members = {member.name: member for member in archive}
    found = []
    for member in members.values():
        if (file := stat_of(member)) is not None:
            content = members[member.linkname] if member.islnk() else member
            file.size = content.size
            found.append((file, content))
    return sorted(found, key=lambda each: each[0].path.split(b"/"))


async def _offer(call: Any, spool: IO[bytes], members: Sequence[Member]) -> None:
    requests: asyncio.Queue[Packet | None] = asyncio.Queue()

    async def listen() -> None:
        try:
            while (packet := await received(call)).type != Packet.FIN:
                requests.put_nowait(packet)
        finally:
            requests.put_nowait(None)

    listening = asyncio.create_task(listen())  # the client stops reading while we do not read
    try:
        for file, _ in members:
            await _write(call, Packet(stat=file))
        await _write(call, Packet())
        while (request := await requests.get()) is not None:
            member = members[request.ID][1]
            spool.seek(member.offset_data)
            for start in range(0, member.size, PIECE):
                data = spool.read(min(PIECE, member.size - start))
                await _write(call, Packet(type=Packet.DATA, ID=request.ID, data=data))
            await _write(call, Packet(type=Packet.DATA, ID=request.ID))
        await listening
    finally:
        await cancel_and_wait(listening)
    await _write(call, Packet(type=Packet.FIN))
    await call.done_writing()
    await call.read()


async def _write(call: Any, message: Packet | BytesMessage) -> None:
    try:
        await call.write(message)
    except (asyncio.InvalidStateError, grpc.aio.AioRpcError) as error:  # gRPC loses the client's own message
        raise FailedPrecondition(
            "the client cannot write the result; check the free space and rights at --output"
        ) from error
