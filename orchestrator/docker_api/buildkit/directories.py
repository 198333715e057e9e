"""Receives a directory of a client, and makes a tar archive of it on the way.

The client first lists all files, and numbers them. It sends the contents that we ask for, those of several files at once. An
archive needs one after the other. So we ask for as many small files in advance as fit into memory, but for large ones alone.
"""

from __future__ import annotations

import tarfile
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from typing import Any

import grpc
from swarm.buildkit.session_pb2 import Packet, Stat
from swarm.errors import FailedPrecondition, InternalError, ResourceExhausted, from_rpc

MAX_FILES = 500_000  # as `swarmd` takes them
PREFETCH_BYTES = 4 << 20  # bytes
PIECE = 256 << 10  # bytes of the archive that are sent together
# Modes as Go has them.
_DIRECTORY, _LINK = 1 << 31, 1 << 27
_OTHER_KINDS = 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21 | 1 << 19  # devices, pipes, sockets
_BITS = {1 << 23: 0o4000, 1 << 22: 0o2000, 1 << 20: 0o1000}

Call = Any  # a call of `FileSync.DiffCopy`


async def archive(call: Call) -> AsyncGenerator[bytes, None]:
    """Raises SwarmError if the client cannot send the directory."""
    held = bytearray()
    try:
        async for part in _parts(call, await _listed(call)):
            held += part
            if len(held) >= PIECE:
                yield bytes(held)
                held.clear()
        yield bytes(held) + bytes(2 * tarfile.BLOCKSIZE)
        await call.write(Packet(type=Packet.FIN))
        while (await _next(call)).type != Packet.FIN:
            pass
        await call.done_writing()
    except grpc.aio.AioRpcError as error:
        raise from_rpc(error, "the client of the build") from error
    finally:
        call.cancel()


async def _next(call: Call) -> Packet:
    packet = await call.read()
    if packet is grpc.aio.EOF:
        raise InternalError("the client of the build stopped sending files")
    if packet.type == Packet.ERR:
        raise FailedPrecondition(f"the client cannot send its files: {packet.data.decode(errors='replace')}")
    return packet  # type: ignore[no-any-return]


async def _listed(call: Call) -> list[Stat]:
    found: list[Stat] = []
    while (packet := await _next(call)).HasField("stat"):
        found.append(packet.stat)
        if len(found) > MAX_FILES:
            raise ResourceExhausted(
                f"the build context has more than {MAX_FILES} files; name what is not needed in .dockerignore"
            )
    return found


async def _parts(call: Call, files: Sequence[Stat]) -> AsyncGenerator[bytes, None]:
    contents = _Contents(call, files)
    for number, file in enumerate(files):
        if file.mode & _OTHER_KINDS:
            continue
        yield _header(file)
        if _has_content(file):
            async for part in contents.of(number):
                yield part
            yield bytes(-file.size % tarfile.BLOCKSIZE)


class _Contents:
    """The contents of the files. They must be taken in the order of the list."""

    def __init__(self, call: Call, files: Sequence[Stat]) -> None:
        self._call, self._files = call, files
        self._later = deque(number for number, file in enumerate(files) if _has_content(file))  # not requested yet
        self._arrived: dict[int, bytearray] = {}  # buffered bytes of the requested files
        self._missing: dict[int, int] = {}  # bytes that the client must still send of them
        self._expected = 0  # size of these files

    async def of(self, number: int) -> AsyncGenerator[bytes, None]:
        await self._ask()
        while number in self._missing or self._arrived[number]:
            if not self._arrived[number]:
                await self._receive()
                continue
            yield bytes(self._arrived[number])
            self._arrived[number].clear()
        del self._arrived[number]
        self._expected -= self._files[number].size

    async def _ask(self) -> None:
        while self._later:
            size = self._files[self._later[0]].size
            if self._expected and self._expected + size > PREFETCH_BYTES:
                return
            number = self._later.popleft()
            self._arrived[number], self._missing[number] = bytearray(), size
            self._expected += size
            await self._call.write(Packet(type=Packet.REQ, ID=number))

    async def _receive(self) -> None:
        packet = await _next(self._call)
        missing = self._missing.get(packet.ID, 0) - len(packet.data)
        if missing < 0 or (missing and not packet.data):
            raise FailedPrecondition("a file changed while the client sent it; build again")
        if packet.data:
            self._missing[packet.ID] = missing
            self._arrived[packet.ID] += packet.data
        else:  # the end of the file
            self._missing.pop(packet.ID, None)


def _has_content(file: Stat) -> bool:
    return file.size > 0 and not file.linkname and not file.mode & (_DIRECTORY | _LINK | _OTHER_KINDS)


def _header(file: Stat) -> bytes:
    entry = tarfile.TarInfo(file.path)
    entry.mode = file.mode & 0o777 | sum(ours for theirs, ours in _BITS.items() if file.mode & theirs)
    entry.mtime = file.modTime // 10**9
    entry.linkname = file.linkname
    if file.mode & _DIRECTORY:
        entry.type = tarfile.DIRTYPE
    elif file.mode & _LINK:
        entry.type = tarfile.SYMTYPE
    elif file.linkname:
        entry.type = tarfile.LNKTYPE
    else:
        entry.size = file.size
    return entry.tobuf(tarfile.PAX_FORMAT)
