"""Divides the two streams of a `Solve` call into channels.

Both directions have short queues. So a slow disk slows the client down, and a slow client slows the build down.
"""

import asyncio
import itertools
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from google.protobuf.message import DecodeError
from swarm.basics.errors import DeadlineExceeded, InvalidArgument, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.builds_pb2 import BuildInput, BuildOutput

TIMEOUT = 300.0  # seconds for the client to send or read one message; it may wait for a pipe or a password
_MAX_MESSAGE_BYTES = 4 << 20  # in a frame; gRPC has the same limit for the others
_QUEUED = 4  # messages, of each channel and of the output
_CLEANUP_TIMEOUT = 120.0  # seconds for a cancelled build to remove what it made
_SILENCE = 0.2  # seconds without a message after which a client has stopped sending
_SILENCE_TIMEOUT = 10.0


class Channel:
    """One request of the node, and the client's responses. `subject` names it in errors."""

    def __init__(self, conversation: Conversation, number: int, subject: str) -> None:
        self._conversation, self._number, self._subject = conversation, number, subject
        self.inbox: asyncio.Queue[BuildInput | None] = asyncio.Queue(_QUEUED)  # None: the client has gone
        self.is_responding = False

    async def send(self, output: BuildOutput) -> None:
        output.channel = self._number
        self.is_responding = True
        await self._conversation.send(output)

    async def receive(self, part: str, *, may_idle: bool = False) -> Any:
        """The value of the next message, which must be a `part`. None at the end of the response. Raises SwarmError."""
        timeout = self._conversation.timeout
        try:
            async with asyncio.timeout(None if may_idle else timeout):
                is_over = self._conversation.has_ended and self.inbox.empty()
                message = None if is_over else await self.inbox.get()
        except TimeoutError:
            raise DeadlineExceeded(f"the client sent nothing of {self._subject} for {timeout:g} s") from None
        if message is None:
            raise Unavailable(f"the client stopped before it had sent {self._subject}")
        if message.HasField("frame"):
            message = await asyncio.to_thread(_unframed, message.frame, self._subject)
        found = message.WhichOneof("part")
        if found == part:
            return getattr(message, part)
        if found not in ("end", "error"):
            raise InvalidArgument(f"the client sent {found} instead of {part} for {self._subject}")
        self.is_responding = False
        if found == "error":
            raise InvalidArgument(message.error)
        return None

    async def ask(self, request: BuildOutput, part: str) -> AsyncIterator[Any]:
        """Sends a request and yields the values of its response."""
        await self.send(request)
        while (value := await self.receive(part)) is not None:
            yield value


def _unframed(frame: bytes, subject: str) -> BuildInput:
    from swarm.rpc.frames import decompressed  # loads zstd

    try:
        return BuildInput.FromString(decompressed(frame, subject, _MAX_MESSAGE_BYTES))
    except DecodeError as error:
        raise InvalidArgument(f"a piece of {subject} is damaged: {error}") from error


class Conversation:
    """The node's side of one call."""

    def __init__(self, requests: AsyncIterator[BuildInput], timeout: float = TIMEOUT) -> None:
        self.timeout = timeout
        self.has_ended = False  # the client sends nothing more
        self._requests = requests
        self._numbers = itertools.count(1)
        self._channels: dict[int, Channel] = {}
        self._outputs: asyncio.Queue[BuildOutput | None] = asyncio.Queue()  # None: the work is done
        self._output_taken = asyncio.Event()
        self._may_be_sending = asyncio.Event()

    async def run(self, work: Callable[[], Coroutine[Any, Any, None]]) -> AsyncGenerator[BuildOutput]:
        """Runs `work`, yields everything that it sends, and then raises its error. Closing the generator cancels it."""
        reading, working = asyncio.create_task(self._read()), asyncio.create_task(work())
        working.add_done_callback(lambda _: self._outputs.put_nowait(None))
        try:
            while (output := await self._outputs.get()) is not None:
                self._output_taken.set()
                yield output
            if working.exception():
                await self._wait_for_silence()
            working.result()
        finally:
            await cancel_and_wait(working, reading, grace_period=_CLEANUP_TIMEOUT)

    async def send(self, output: BuildOutput) -> None:
        """Waits while the client is behind. Raises DeadlineExceeded."""
        while self._outputs.qsize() >= _QUEUED:
            self._output_taken.clear()
            try:
                await asyncio.wait_for(self._output_taken.wait(), self.timeout)
            except TimeoutError:
                raise DeadlineExceeded(f"the client read nothing for {self.timeout:g} s") from None
        self._outputs.put_nowait(output)

    @contextmanager
    def channel(self, subject: str) -> Iterator[Channel]:
        number = next(self._numbers)
        channel = self._channels[number] = Channel(self, number, subject)
        try:
            yield channel
        finally:
            del self._channels[number]
            while not channel.inbox.empty():  # the reader may be waiting for room
                channel.inbox.get_nowait()
            if channel.is_responding:
                self._may_be_sending.set()
            self._outputs.put_nowait(BuildOutput(channel=number, close=True))

    async def _read(self) -> None:
        try:
            async for message in self._requests:
                if channel := self._channels.get(message.channel):
                    await channel.inbox.put(message)
                else:
                    self._may_be_sending.set()
        finally:
            self.has_ended = True
            for channel in self._channels.values():
                if channel.inbox.empty():
                    channel.inbox.put_nowait(None)

    async def _wait_for_silence(self) -> None:
        """A manager that relays the call would report a broken connection instead of our error while it still sends."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_SILENCE_TIMEOUT):
                while self._may_be_sending.is_set() and not self.has_ended:
                    self._may_be_sending.clear()
                    await asyncio.sleep(_SILENCE)
