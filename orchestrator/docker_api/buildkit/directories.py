"""Reads a directory of a client.

The client first lists the files that we chose, and numbers them. Then it sends the contents that we ask for, those of several
files at once.
"""

import asyncio
import os
import posixpath
import stat
from collections.abc import AsyncGenerator, Sequence
from typing import Any

import grpc
from swarm.basics.errors import FailedPrecondition, ResourceExhausted, Unavailable
from swarm.buildkit.session_pb2 import Packet
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.builds_pb2 import FileContents, FileEntry, FileList

from orchestrator.docker.buildkit.files import entry_of

MAX_FILES = 1_000_000  # more than `swarmd` takes
MAX_LINKS = 40  # in a row, as in Linux
MESSAGE_BYTES = 256 << 10  # of a list or of contents that are passed on together


class Listing:
    """One call of `FileSync.DiffCopy`. Its methods raise SwarmError and AioRpcError."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._files: list[tuple[int, bytes, int]] = []  # by position in our list: the client's number, path and size

    async def entries(self) -> AsyncGenerator[FileList]:
        batch, size, number = FileList(), 0, 0
        while (packet := await received(self._call)).HasField("stat"):
            if number >= MAX_FILES:
                raise ResourceExhausted(
                    f"the build context has more than {MAX_FILES} files; name what is not needed in .dockerignore"
                )
            if (entry := entry_of(packet.stat)) is not None:
                self._files.append((number, entry.path, entry.size))
                batch.entries.append(entry)
                size += entry.ByteSize()
            number += 1
            if size >= MESSAGE_BYTES:
                yield batch
                batch, size = FileList(), 0
        yield batch

    async def contents(self, positions: Sequence[int]) -> AsyncGenerator[FileContents]:
        """The contents of regular files of the list, whatever their size is by now."""
        missing = {self._files[position][0]: position for position in positions}
        begun: set[int] = set()
        asking = asyncio.create_task(self._ask(list(missing)))  # the client stops reading while we do not read
        try:
            batch, size = FileContents(), 0
            while missing:
                packet = await received(self._call)
                if packet.ID not in missing:
                    raise FailedPrecondition("the client of the build sent a file that was not requested")
                batch.parts.add(file=missing[packet.ID], data=packet.data, last=not packet.data)
                size += packet.ByteSize()
                if packet.data:
                    begun.add(packet.ID)
                else:
                    self._check_read(missing.pop(packet.ID), has_data=packet.ID in begun)
                if size >= MESSAGE_BYTES or not missing:
                    yield batch
                    batch, size = FileContents(), 0
        finally:
            await cancel_and_wait(asking)

    async def _ask(self, numbers: Sequence[int]) -> None:
        for number in numbers:
            await self._call.write(Packet(type=Packet.REQ, ID=number))

    def _check_read(self, position: int, *, has_data: bool) -> None:
        """Raises FailedPrecondition if a file with a size came without data.

        Clients send a file that they cannot open as an empty one."""
        _, path, size = self._files[position]
        if size and not has_data:
            raise FailedPrecondition(
                f"the client cannot read {path.decode(errors='replace')}, or it was just removed or emptied; "
                "check its permissions, or name it in .dockerignore"
            )

    async def first_of(self, names: Sequence[Sequence[str]], max_bytes: int) -> list[bytes | None]:
        """Reads the first existing file of each group of names. The list must have the targets of links."""
        entries = [entry async for batch in self.entries() for entry in batch.entries]
        chosen = [next((at for name in group if (at := _find(entries, name)) is not None), None) for group in names]
        found = {position: bytearray() for position in chosen if position is not None}
        async for batch in self.contents(list(found)):
            for part in batch.parts:
                found[part.file] += part.data
                if len(found[part.file]) > max_bytes:
                    name = entries[part.file].path.decode(errors="replace")
                    raise ResourceExhausted(f"{name} is longer than {max_bytes} bytes; shorten it")
        return [None if position is None else bytes(found[position]) for position in chosen]


def _find(entries: Sequence[FileEntry], name: str) -> int | None:
    """The position of the regular file that `name` leads to."""
    positions = {entry.path: position for position, entry in enumerate(entries)}
    path = os.fsencode(name)
    for _ in range(MAX_LINKS):
        path = posixpath.normpath(b"/" + path).lstrip(b"/")
        position = positions.get(path)
        if position is None or stat.S_ISREG(entries[position].mode):
            return position
        if not entries[position].link:
            break
        path = posixpath.join(posixpath.dirname(path), entries[position].link)
    return None


async def received(call: Any) -> Packet:
    """The next packet of a transfer in either direction. Raises SwarmError and AioRpcError."""
    packet = await call.read()
    if packet is grpc.aio.EOF:
        raise Unavailable("the client of the build stopped the transfer of files")
    if packet.type == Packet.ERR:
        raise FailedPrecondition(f"the client cannot transfer the files: {packet.data.decode(errors='replace')}")
    return packet  # type: ignore[no-any-return]
