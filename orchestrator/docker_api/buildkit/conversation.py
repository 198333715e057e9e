"""The client's side of `Images.Solve`: sends the options, and has each request of the node served by a task of its own."""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from typing import Any, cast

from swarm.basics.errors import SwarmError, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.builds_pb2 import BuildInput, BuildOptions, BuildOutput

from orchestrator.docker_api.remote import LocalDaemon

log = logging.getLogger(__name__)

MAX_UNSENT = 8  # messages
_SHOWN = ("step", "warning", "files", "result")
_FOLLOWING = ("read_files", "data")  # on a channel that is open


class Channel:
    """One request of the node."""

    def __init__(self, request: BuildOutput, unsent: asyncio.Queue[BuildInput | None]) -> None:
        self.request, self.kind = request, request.WhichOneof("part")
        self.received: asyncio.Queue[BuildOutput] = asyncio.Queue()
        self._unsent = unsent

    async def send(self, **part: Any) -> None:
        """Sends a `BuildInput` with this part."""
        await self._unsent.put(BuildInput(channel=self.request.channel, **part))


type Serve = Callable[[Channel], Awaitable[None]]  # sends the response with its `end`. Raises SwarmError


async def converse(node: LocalDaemon, options: BuildOptions, serve: Serve) -> AsyncGenerator[BuildOutput]:
    """Yields steps, warnings, files and at last the result. Closing it cancels the build. Raises SwarmError."""
    unsent: asyncio.Queue[BuildInput | None] = asyncio.Queue(MAX_UNSENT)
    channels: dict[int, tuple[Channel, asyncio.Task[None]]] = {}

    async def inputs() -> AsyncIterator[BuildInput]:
        yield BuildInput(options=options)
        while (message := await unsent.get()) is not None:
            yield message

    try:
        async with aclosing(cast("AsyncGenerator[BuildOutput]", node.images.Solve(inputs()))) as outputs:
            async for output in outputs:
                kind = output.WhichOneof("part")
                if kind in _SHOWN:
                    yield output
                    if kind == "result":
                        return
                elif output.channel not in channels:
                    if kind not in ("close", *_FOLLOWING):
                        channel = Channel(output, unsent)
                        channels[output.channel] = channel, asyncio.create_task(_served(serve, channel))
                elif kind == "close":
                    await cancel_and_wait(channels.pop(output.channel)[1])
                else:
                    channels[output.channel][0].received.put_nowait(output)
        raise Unavailable("the build was cut off; build again")
    finally:
        await cancel_and_wait(*(task for _, task in channels.values()))
        if unsent.empty():  # gRPC keeps waiting for the next input if the node ended the call
            unsent.put_nowait(None)


async def _served(serve: Serve, channel: Channel) -> None:
    try:
        await serve(channel)
    except SwarmError as error:
        await channel.send(error=str(error))
    except Exception as error:
        log.exception("the request %s of a build failed", channel.kind)
        await channel.send(error=f"the request {channel.kind} failed unexpectedly ({type(error).__name__})")
