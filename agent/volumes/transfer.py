"""One pass of a copy: connects the rsync of this node with the one of another node, through a gRPC call between the agents."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import IO, Any

import grpc
from swarm.errors import DeadlineExceeded, InternalError, Unavailable, from_rpc
from swarm.rpc.cancellation import cancelled, raise_if_cancelled
from swarm.v1.copies_pb2 import CopyTransfer
from swarm.v1.copies_pb2_grpc import NodeCopiesStub

from agent.volumes import rsync, versions
from agent.volumes.copies import CopyStore

START_TIMEOUT = 60.0  # the peer may have to remove an older copy first
STALLED = 900.0  # seconds without a byte in either direction, after which a pass fails
_CALL_ENDED = (grpc.aio.AioRpcError, grpc.aio.UsageError, asyncio.InvalidStateError)


@dataclass(frozen=True)
class Target:
    """Another node that gets a copy."""

    name: str  # for messages
    connect: Callable[[], grpc.aio.Channel]
    pace: Callable[[int], Awaitable[None]] | None = None  # awaited with the size of each piece, unless containers wait


@dataclass(frozen=True)
class Steps:
    """Synchronizes a pass with the containers that write the files. `ready` and `read` are also set if it fails."""

    listing: IO[bytes]  # the versions of the files; the caller writes them before `go`
    rules: list[str] = field(default_factory=list)  # for rsync; the same
    ready: asyncio.Event = field(default_factory=asyncio.Event)  # the other node is ready
    go: asyncio.Event = field(default_factory=asyncio.Event)  # set by the caller: now read the files
    read: asyncio.Event = field(default_factory=asyncio.Event)  # nobody reads the files any more
    valid: asyncio.Event = field(default_factory=asyncio.Event)  # set by the caller: the files were as they should be


async def send(target: Target, start: CopyTransfer.Start, source: Path, steps: Steps, *, changing: bool = False) -> int:
    """Sends the differences between `source` and the copy of another node. Returns how many bytes that took.

    Returns when the other node has everything on its disk. `changing`: files may change meanwhile. Raises SwarmError."""
    try:
        async with target.connect() as channel:
            call: Any = NodeCopiesStub(channel).Receive()
            try:
                await _begin(call, start, target.name)
                steps.ready.set()
                await steps.go.wait()
                async with asyncio.timeout(STALLED) as deadline:
                    return await _send(_Watched(call, deadline), source, target, steps, changing)
            except TimeoutError as error:
                raise DeadlineExceeded(
                    f"the copy to {target.name} made no progress for {STALLED:g} s; check the disks of both nodes"
                ) from error
            finally:
                call.cancel()
    finally:
        steps.ready.set()
        steps.read.set()


class _Watched:
    """A call whose messages put off a deadline."""

    def __init__(self, call: Any, deadline: asyncio.Timeout) -> None:
        self.done, self.done_writing = call.done, call.done_writing
        self._call, self._deadline = call, deadline

    async def read(self) -> Any:
        answer = await self._call.read()
        self._put_off()
        return answer

    async def write(self, message: CopyTransfer) -> None:
        await self._call.write(message)
        self._put_off()

    def _put_off(self) -> None:
        if not self._deadline.expired():
            self._deadline.reschedule(asyncio.get_running_loop().time() + STALLED)


async def _begin(call: Any, start: CopyTransfer.Start, peer: str) -> None:
    try:
        async with asyncio.timeout(START_TIMEOUT):
            await call.write(CopyTransfer(start=start))
            await call.read()
    except TimeoutError as error:
        raise Unavailable(f"{peer} did not begin to take a copy within {START_TIMEOUT:g} s") from error
    except grpc.aio.AioRpcError as error:
        raise from_rpc(error, peer) from error


async def _send(call: _Watched, source: Path, target: Target, steps: Steps, changing: bool) -> int:
    async with rsync.sender(source, steps.rules) as end:
        answers = asyncio.create_task(_answers(call, end, target.name))
        try:
            size = 0
            with contextlib.suppress(*_CALL_ENDED):  # `answers` says why
                for piece in chain(versions.packed(steps.listing), [b""]):
                    await call.write(CopyTransfer(versions=piece))
                    size += len(piece)
                while data := await end.read():
                    await call.write(CopyTransfer(data=data))
                    size += len(data)
                    if changing and target.pace is not None:
                        await target.pace(len(data))
            raise_if_cancelled()
            try:
                await end.ended(rsync.CHANGED_MEANWHILE if changing else ())
            except InternalError:
                if call.done():
                    await answers  # the peer's reason tells more
                raise
            steps.read.set()
            await steps.valid.wait()
            with contextlib.suppress(*_CALL_ENDED):
                await call.write(CopyTransfer(end=True))
                await call.done_writing()
            await answers
            return size
        finally:
            await cancelled(answers)


async def _answers(call: _Watched, end: rsync.End, peer: str) -> None:
    """Passes the peer's bytes on to rsync until the call ends. Raises the peer's error."""
    try:
        while (answer := await call.read()) is not grpc.aio.EOF:
            if answer.end:
                end.close()
            else:
                await end.write(answer.data)
    except grpc.aio.AioRpcError as error:
        raise from_rpc(error, peer) from error
    finally:
        end.close()


async def receive(
    copies: CopyStore, start: CopyTransfer.Start, requests: AsyncIterator[CopyTransfer]
) -> AsyncGenerator[CopyTransfer, None]:
    """The other side of `send`. Yields the answers. If the last pass succeeds, this node's copy is replaced. Raises
    SwarmError."""
    async with copies.hold(start.volume):
        target = await copies.begin(start)
        huge = await rsync.has_huge_file(target)  # before the answer, upon which the sender may freeze containers
        yield CopyTransfer(start=start)
        await copies.compare(start.volume, _versions(requests))
        async with rsync.receiver(target, huge=huge) as end:
            feeding = asyncio.create_task(_feed(requests, end))
            try:
                while data := await end.read():
                    yield CopyTransfer(data=data)
                await end.ended(rsync.CHANGED_MEANWHILE)  # the sender knows what it accepts
                yield CopyTransfer(end=True)
                if not await feeding:
                    raise Unavailable(f"the sender stopped; the copy of the volume {start.volume} is as it was")
            finally:
                await cancelled(feeding)
        await copies.finish(start)


async def _versions(requests: AsyncIterator[CopyTransfer]) -> AsyncIterator[bytes]:
    async for request in requests:
        if not request.versions:
            return
        yield request.versions
    raise Unavailable("the sender stopped; the copy is as it was")


async def _feed(requests: AsyncIterator[CopyTransfer], end: rsync.End) -> bool:
    """Passes the sender's bytes on to rsync. Returns whether the sender's rsync succeeded."""
    try:
        async for request in requests:
            if request.end:
                return True
            await end.write(request.data)
        return False
    finally:
        end.close()
