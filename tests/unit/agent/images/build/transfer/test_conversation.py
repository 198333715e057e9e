"""Channels with clients that are slow, silent or gone."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest
from swarm.basics.errors import DeadlineExceeded, InvalidArgument, SwarmError, Unavailable
from swarm.rpc.frames import compressed
from swarm.v1.builds_pb2 import BuildInput, BuildOutput

from agent.images.build.transfer.conversation import Conversation


async def client(asked: asyncio.Event, *responses: BuildInput | None) -> AsyncIterator[BuildInput]:
    """None ends the stream; otherwise the client falls silent."""
    await asked.wait()
    for response in responses:
        if response is None:
            return
        yield response
    await asyncio.Future()


@pytest.mark.parametrize(
    ("responses", "error", "reason"),
    [
        ([BuildInput(channel=7, end=True)], DeadlineExceeded, "sent nothing of the secret for 0.05 s"),
        ([BuildInput(channel=1, data=b"half"), None], Unavailable, "stopped before it had sent the secret"),
        ([BuildInput(channel=1, error="no such file")], InvalidArgument, "no such file"),
        ([BuildInput(channel=1, files={})], InvalidArgument, "files instead of data"),
        ([BuildInput(channel=1, frame=b"no zstd")], InvalidArgument, "a piece of the secret is damaged"),
        ([BuildInput(channel=1, frame=compressed(b"\xff"))], InvalidArgument, "a piece of the secret is damaged"),
        ([BuildInput(channel=1, frame=compressed(bytes(5 << 20)))], InvalidArgument, "at most 4 MiB"),
        ([BuildInput(channel=1, frame=compressed(b"\x4a\0"))], InvalidArgument, "frame instead of data"),
    ],
)
async def test_an_incomplete_response_fails_the_build(
    responses: list[BuildInput | None], error: type[SwarmError], reason: str
) -> None:
    asked = asyncio.Event()
    conversation = Conversation(client(asked, *responses), timeout=0.05 if error is DeadlineExceeded else 60)

    async def work() -> None:
        with conversation.channel("the secret") as channel:
            async for _ in channel.ask(BuildOutput(get_secret="a"), "data"):
                pass

    with pytest.raises(error, match=reason):
        async for _ in conversation.run(work):
            asked.set()


async def test_a_closed_channel_does_not_block_the_others() -> None:
    asked = asyncio.Event()
    flood = [BuildInput(channel=1, data=b"x")] * 100
    conversation = Conversation(client(asked, *flood, BuildInput(channel=2, data=b"y")))

    async def work() -> None:
        with conversation.channel("a flood") as first:
            await first.send(BuildOutput(get_secret="a"))
            await first.receive("data")
        with conversation.channel("the next") as second:
            await conversation.send(BuildOutput(warning=(await second.receive("data")).decode()))

    warnings = []
    async for output in conversation.run(work):
        asked.set()
        warnings.append(output.warning)
    assert "y" in warnings


async def test_a_client_that_does_not_read_holds_the_build_back() -> None:
    conversation, count, failed = Conversation(client(asyncio.Event()), timeout=0.05), 0, asyncio.Event()

    async def work() -> None:
        nonlocal count
        with pytest.raises(DeadlineExceeded, match="read nothing"):
            for count in range(100):
                await conversation.send(BuildOutput(warning=str(count)))
        failed.set()

    async with aclosing(conversation.run(work)) as outputs:
        await anext(outputs)
        await asyncio.wait_for(failed.wait(), 60)
    assert count < 10
