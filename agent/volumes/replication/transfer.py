"""Runs one *pass*, which is one run of rsync between this node and another, through a gRPC call between the agents.

A *round* of replication has one or more passes, and its last pass completes the copy.

The call's connection has long timeouts (`patient`), so a pass continues after a short network outage. But a dead node must
not block other work until those timeouts expire. So the sender aborts a stalled pass if `CopyTarget.why_not_wait` returns a
reason, and the receiver aborts a pass if another operation needs the lock of the copy (`CopyStore.locked`).
"""

import asyncio
import contextlib
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import IO, Any, Protocol

import grpc
from swarm.basics.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InternalError,
    InvalidArgument,
    ResourceExhausted,
    SwarmError,
    Unavailable,
    from_rpc,
    sent_kind,
)
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled, run_shielded
from swarm.v1.copies_pb2 import ComparisonRecord, CopyTransfer, FilePatch
from swarm.v1.copies_pb2_grpc import NodeCopiesStub

from agent.volumes import file_lists
from agent.volumes.blocks.patches import BlockPatches
from agent.volumes.copies import CopyStore
from agent.volumes.inventory import is_empty
from agent.volumes.replication import rsync
from agent.volumes.replication.patching import apply_patches

START_TIMEOUT = 60.0  # the peer may have to remove an older copy first
STALL_TIMEOUT = 900.0  # seconds without a byte in either direction, after which a pass fails
QUIET_INTERVAL = 0.5  # the same, after which the sender checks whether it should wait
FASTEST_DISK = 4e9  # bytes per second; with the free space, this gives the time until the next check
SPACE_CHECK_INTERVALS = 0.002, 0.25  # the shortest and longest such time, in seconds
STOP_TIMEOUT = 10.0  # seconds in which the sender stops writing after the receiver has failed
_CALL_CLOSED = (grpc.aio.AioRpcError, grpc.aio.UsageError, asyncio.InvalidStateError)


class Connect(Protocol):
    def __call__(self, *, patient: bool = False) -> grpc.aio.Channel: ...


async def _no_reason_to_abort() -> str:
    return ""


@dataclass(frozen=True)
class CopyTarget:
    """Another node that gets a copy."""

    name: str  # for messages
    connect: Connect
    pace: Callable[[int], Awaitable[None]] | None = None  # awaited with the size of each chunk, unless containers wait
    stall_timeout: float = STALL_TIMEOUT
    why_not_wait: Callable[[], Awaitable[str]] = _no_reason_to_abort  # "" if a quiet pass should continue


@dataclass
class PassState:
    """The inputs and results of one rsync pass, and the events that synchronize it with the freeze of the containers.

    The events `ready` and `read` are also set if the pass fails."""

    listing: IO[bytes]  # the versions of the files; the caller writes them before `go`
    partial: bool = False  # the source has only what changed since the pass with the same `moment`
    patches: BlockPatches | None = None  # only in a partial pass
    base: str = ""  # rsync skips the files `patched` if the other node has completed the round with this `moment`
    patched: Sequence[bytes] = ()
    left_out: Sequence[bytes] = ()  # a result
    comparison: ComparisonRecord = field(default_factory=ComparisonRecord)  # a result
    missed_files: bool = False  # a result, only of a pass that does not complete the copy
    ready: asyncio.Event = field(default_factory=asyncio.Event)  # the other node is ready
    go: asyncio.Event = field(default_factory=asyncio.Event)  # set by the caller: now read the files
    read: asyncio.Event = field(default_factory=asyncio.Event)  # this pass has read the files
    valid: asyncio.Event = field(default_factory=asyncio.Event)  # set by the caller: the files were as they should be


async def send(
    target: CopyTarget, start: CopyTransfer.Start, source: Path, steps: PassState, *, changing: bool = False
) -> int:
    """Runs one pass, which updates another node's copy from the directory `source`. Returns the number of bytes sent.

    It returns when the other node has written all the data to its disk. `changing` says that the files in `source` may
    change during the pass. Raises SwarmError."""
    try:
        async with (
            target.connect(patient=True) as channel,
            _watch_call_for_stalls(NodeCopiesStub(channel).Receive(), target) as call,
        ):
            try:
                response = await _begin_pass(call, start, target.name)
                steps.left_out = steps.patched if steps.base and response.patch_base == steps.base else ()
                steps.comparison = response.comparison
                steps.ready.set()
                await steps.go.wait()
                async with call.stall_deadline(target.stall_timeout):
                    return await _run_sending_rsync(call, start, source, target, steps, changing=changing)
            except TimeoutError as error:
                raise DeadlineExceeded(
                    f"the copy to {target.name} made no progress for {target.stall_timeout:g} s; check the disks of both nodes"
                ) from error
            except ResourceExhausted as error:
                raise ResourceExhausted(
                    f"{target.name} has no space for the copy: {error}; free some space there"
                ) from error
    finally:
        steps.ready.set()
        steps.read.set()


class _WatchedCall:
    """A gRPC stream that counts its messages, so that a stall can be detected."""

    def __init__(self, call: Any) -> None:
        self.done_writing = call.done_writing
        self.messages = 0
        self._call, self._timeout = call, 0.0
        self._deadline: asyncio.Timeout | None = None

    @contextlib.asynccontextmanager
    async def stall_deadline(self, timeout: float) -> AsyncIterator[None]:
        """Raises TimeoutError if no message is read or written for `timeout` seconds while the block runs."""
        self._timeout = timeout
        async with asyncio.timeout(timeout) as self._deadline:
            yield

    async def read(self) -> Any:
        response = await self._call.read()
        self._count_message_and_extend_deadline()
        return response

    async def write(self, message: CopyTransfer) -> None:
        await self._call.write(message)
        self._count_message_and_extend_deadline()

    def _count_message_and_extend_deadline(self) -> None:
        self.messages += 1
        if self._deadline is not None and not self._deadline.expired():
            self._deadline.reschedule(asyncio.get_running_loop().time() + self._timeout)


@contextlib.asynccontextmanager
async def _watch_call_for_stalls(call: Any, target: CopyTarget) -> AsyncIterator[_WatchedCall]:
    """Watches a gRPC call for stalls, and cancels it when the block ends.

    Raises Unavailable if no message passes for a while, and `target.why_not_wait` gives a reason to abort."""
    watched, reason = _WatchedCall(call), ""

    async def watch() -> None:
        nonlocal reason
        while not reason:
            seen = watched.messages
            await asyncio.sleep(QUIET_INTERVAL)
            if watched.messages == seen and (found := await target.why_not_wait()) and watched.messages == seen:
                reason = found
        deadline.reschedule(0)

    try:
        async with asyncio.timeout(None) as deadline:
            watching = asyncio.create_task(watch())
            try:
                yield watched
            finally:
                await cancel_and_wait(watching)
    except TimeoutError:
        raise Unavailable(f"{target.name} {reason}") from None
    finally:
        call.cancel()


async def _begin_pass(call: _WatchedCall, start: CopyTransfer.Start, peer: str) -> CopyTransfer:
    """Sends the message that starts a pass, and returns the peer's first response."""
    try:
        async with asyncio.timeout(START_TIMEOUT):
            await call.write(CopyTransfer(start=start))
            response = await call.read()
            return response if isinstance(response, CopyTransfer) else CopyTransfer()
    except TimeoutError as error:
        raise Unavailable(
            f"{peer} did not start to receive the copy within {START_TIMEOUT:g} s; "
            "check that it is reachable, and see the log of swarmd there"
        ) from error
    except grpc.aio.AioRpcError as error:
        raise _convert_peer_error(error, peer) from error


def _convert_peer_error(error: grpc.aio.AioRpcError, peer: str) -> SwarmError:
    """Converts the peer's gRPC error, and adds the peer's name if the error concerns its programs or files.

    Users read the error in the status of this node, and must see which node it is about."""
    found = from_rpc(error, peer)
    if sent_kind(error) and isinstance(found, (FailedPrecondition, InternalError, InvalidArgument)):
        return type(found)(f"{peer}: {found}")
    return found


async def _run_sending_rsync(
    call: _WatchedCall, start: CopyTransfer.Start, source: Path, target: CopyTarget, steps: PassState, *, changing: bool
) -> int:
    async with rsync.sender(source, partial=steps.partial, left_out=steps.left_out) as end:
        responses = asyncio.create_task(_forward_responses_to_rsync(call, end, target.name))
        sending = asyncio.create_task(_forward_to_peer(end, call, steps, target.pace if changing else None))
        try:
            await asyncio.wait([responses, sending], return_when=asyncio.FIRST_COMPLETED)
            if responses.done() or (size := await sending) is None:
                await responses
                raise Unavailable(
                    f"{target.name} ended the copy early, without giving a reason; see the log of swarmd there"
                )
            try:
                steps.missed_files = (
                    await end.wait(_accepted_exit_codes(start) if changing else ()) == rsync.FILES_FAILED
                )
            except SwarmError:
                steps.read.set()
                await _raise_if_peer_failed(call, responses)
                raise
            steps.read.set()
            await steps.valid.wait()
            with contextlib.suppress(*_CALL_CLOSED):
                await call.write(CopyTransfer(end=True))
                await call.done_writing()
            await responses
            return size
        finally:
            await cancel_and_wait(responses, sending)


async def _raise_if_peer_failed(call: _WatchedCall, responses: asyncio.Task[None]) -> None:
    """Raises the other node's error, if that is why this node's rsync has failed. Otherwise it returns."""
    with contextlib.suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(START_TIMEOUT):
            with contextlib.suppress(*_CALL_CLOSED):
                await call.done_writing()
            await responses


def _accepted_exit_codes(start: CopyTransfer.Start) -> tuple[int, ...]:
    """The nonzero exit codes of rsync that are harmless while files change.

    The code for vanished files is always accepted. The code for files that could not be copied is not accepted in the last
    pass of a round, because a complete copy must have every file that still exists."""
    return (rsync.FILES_VANISHED,) if start.HasField("contents_at") else (rsync.FILES_VANISHED, rsync.FILES_FAILED)


async def _forward_to_peer(
    end: rsync.RsyncProcess, call: _WatchedCall, steps: PassState, pace: Callable[[int], Awaitable[None]] | None
) -> int | None:
    """Sends the file list, the patches and then rsync's output. Returns the bytes sent, or None if the call is
    closed."""
    size = 0
    with contextlib.suppress(*_CALL_CLOSED):
        for chunk in file_lists.compress_list(steps.listing):
            await call.write(CopyTransfer(versions=chunk))
            size += len(chunk)
        await call.write(CopyTransfer(versions=b"", partial=steps.partial, patches=len(steps.patches or ())))
        for patch in steps.patches or ():
            await call.write(CopyTransfer(patch=patch))
            size += patch.ByteSize()
        while data := await end.read():
            message = _compress_if_sparse(data)
            await call.write(message)
            size += (length := message.ByteSize())
            if pace is not None:
                await pace(length)
        return size
    raise_if_cancelled()
    return None


def _compress_if_sparse(data: bytes) -> CopyTransfer:
    """A message with the data, compressed if a sample of it is mostly zeros. rsync sends holes as zeros."""
    sample = data[::251]
    if 2 * sample.count(0) < len(sample):
        return CopyTransfer(data=data)
    return CopyTransfer(packed=zlib.compress(data, 1))


def _decompress_message(message: CopyTransfer) -> bytes:
    """The data of a message, decompressed if necessary. Raises InvalidArgument."""
    try:
        return message.data or zlib.decompressobj().decompress(message.packed, 2 * rsync.CHUNK_BYTES)
    except zlib.error as error:
        raise InvalidArgument(f"data was damaged in transfer, so the copy was not updated: {error}") from error


async def _forward_responses_to_rsync(call: _WatchedCall, end: rsync.RsyncProcess, peer: str) -> None:
    """Passes the peer's bytes on to rsync until the call is closed. Raises the peer's error."""
    try:
        while (response := await call.read()) is not grpc.aio.EOF:
            if response.end:
                end.close()
            else:
                await end.write(response.data)
    except grpc.aio.AioRpcError as error:
        raise _convert_peer_error(error, peer) from error
    finally:
        end.close()


async def receive(
    copies: CopyStore, start: CopyTransfer.Start, requests: AsyncIterator[CopyTransfer]
) -> AsyncGenerator[CopyTransfer]:
    """Receives one rsync pass from another node's `send`, and yields the responses. Raises SwarmError.

    If it is the last pass of a round and succeeds, the new copy replaces this node's previous one."""
    async with copies.locked(start.volume, interrupt_after=0, is_pass=True):
        try:
            target = await copies.begin_pass(start)
            # The search takes long, and the sender may freeze containers when it gets the response. So search now,
            # except in the first pass of a round, which freezes nothing and gets the old copy's files only below.
            is_first_pass = False
            with contextlib.suppress(OSError):  # rsync reports an unreadable directory
                is_first_pass = is_empty(target)
            huge = not is_first_pass and await rsync.has_huge_file(target)
            spares = copies.spare_files(start.volume)
            comparison = copies.comparison_record(start.volume)
            yield CopyTransfer(start=start, patch_base=spares.moment, comparison=comparison)
            listing = _ListAndPatchReader(requests)
            receiving = contextlib.AsyncExitStack()
            try:
                await copies.receive_file_list(start.volume, listing.chunks())
                if is_first_pass:
                    huge = await rsync.has_huge_file(target)
                async with contextlib.aclosing(apply_patches(copies, start.volume, target, listing.patches())) as signs:
                    async for sign in signs:
                        yield sign
                end = await receiving.enter_async_context(rsync.receiver(target, huge=huge, partial=listing.partial))
            except SwarmError:
                yield CopyTransfer(end=True)
                await _wait_for_sender_to_stop_writing(_discard_requests(requests))
                raise
            async with receiving, contextlib.aclosing(_relay_to_rsync(copies, start, requests, end)) as responses:
                async for response in responses:
                    yield response
            await copies.finish_pass(start, partial=listing.partial)
            if listing.partial:
                spares.moment = start.moment
        except ResourceExhausted:
            await run_shielded(copies.drop_incoming(start.volume))
            raise


async def _relay_to_rsync(
    copies: CopyStore, start: CopyTransfer.Start, requests: AsyncIterator[CopyTransfer], end: rsync.RsyncProcess
) -> AsyncGenerator[CopyTransfer]:
    """Connects the receiving rsync with the sender, until both ends have succeeded."""
    feed = _RsyncFeeder(end, partial(copies.writable_bytes, start.volume))
    feeding, watching = asyncio.create_task(feed.run(requests)), asyncio.create_task(feed.watch_free_space())
    try:
        while data := await end.read():
            yield CopyTransfer(data=data)
        stopped = Unavailable(
            f"the sending node stopped the transfer; the previous copy of the volume {start.volume} is unchanged"
        )
        if feeding.done() and not feeding.result():
            raise stopped
        yield CopyTransfer(end=True)
        try:
            if feed.problem is not None:
                raise feed.problem
            code = await end.wait((rsync.FILES_VANISHED, rsync.FILES_FAILED))  # the sender knows which files failed
        except SwarmError:
            await _wait_for_sender_to_stop_writing(feeding)
            raise
        if not await feeding or code not in (0, *_accepted_exit_codes(start)):
            raise stopped
    finally:
        await cancel_and_wait(feeding, watching)


async def _wait_for_sender_to_stop_writing(reading: Awaitable[object]) -> None:
    """Waits at most STOP_TIMEOUT seconds for `reading`, which ends when the sender stops writing.

    Call this before raising an error, because gRPC does not deliver the error while the sender still writes."""
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(reading, STOP_TIMEOUT)


async def _discard_requests(requests: AsyncIterator[CopyTransfer]) -> None:
    async for _ in requests:
        pass


class _ListAndPatchReader:
    """Reads the sender's file list, and then its patches, from the stream of requests."""

    def __init__(self, requests: AsyncIterator[CopyTransfer]) -> None:
        self.partial = False  # known after the last chunk
        self._requests, self._patches = requests, 0

    async def chunks(self) -> AsyncIterator[bytes]:
        async for request in self._requests:
            if not request.versions:
                self.partial, self._patches = request.partial, request.patches
                return
            yield request.versions
        raise Unavailable("the sending node stopped the transfer; the previous copy is unchanged")

    async def patches(self) -> AsyncGenerator[FilePatch]:
        """Yields the patches, which follow the last chunk."""
        for _ in range(self._patches):
            if (request := await anext(self._requests, None)) is None:
                raise Unavailable("the sending node stopped the transfer; the previous copy is unchanged")
            yield request.patch


class _RsyncFeeder:
    """Passes the sender's bytes on to the receiving rsync. It kills rsync when the disk is nearly full, so that space
    is left for the containers."""

    def __init__(self, end: rsync.RsyncProcess, free_space: Callable[[], Awaitable[float]]) -> None:
        self.problem: SwarmError | None = None  # why rsync was killed
        self._end, self._free_space = end, free_space
        self._checking = asyncio.Lock()

    async def run(self, requests: AsyncIterator[CopyTransfer]) -> bool:
        """Feeds the sender's data to our rsync, and returns whether the sender's rsync succeeded."""
        try:
            async for request in requests:
                if request.end:
                    self._end.close()
                    return True
                await self._measure_room_or_kill_rsync()
                try:
                    await self._end.write(_decompress_message(request))
                except InvalidArgument as error:
                    self._kill_rsync(error)
        except BaseException:
            self._end.kill()
            raise
        self._end.kill()  # after an EOF, rsync would delete the file that it was writing
        return False

    async def watch_free_space(self) -> None:
        """Checks the free space regularly, and kills rsync if the disk is nearly full.

        A check for each message is not enough, because rsync also writes when it copies blocks from a file's old version."""
        shortest, longest = SPACE_CHECK_INTERVALS
        while self.problem is None:
            room = await self._measure_room_or_kill_rsync()
            await asyncio.sleep(min(max(room / FASTEST_DISK, shortest), longest))

    async def _measure_room_or_kill_rsync(self) -> float:
        """Returns how many more bytes rsync may write. If the disk is full, it kills rsync and returns 0."""
        async with self._checking:
            try:
                return await self._free_space()
            except ResourceExhausted as error:
                self._kill_rsync(error)
                return 0

    def _kill_rsync(self, problem: SwarmError) -> None:
        self.problem = problem
        self._end.kill()
