"""Events of a node and of its swarm in one stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

import pytest
from swarm.basics.errors import Unavailable

from orchestrator.docker_api.node.events import merged
from tests.support.waiting import idle


async def test_a_client_gets_nothing_before_every_source_has_subscribed() -> None:
    watching = asyncio.Event()

    async def early() -> AsyncGenerator[bytes, None]:
        yield b""
        yield b"early"

    async def late() -> AsyncGenerator[bytes, None]:
        await watching.wait()
        yield b""
        yield b"late"

    parts = merged([early(), late()])
    first = asyncio.ensure_future(anext(parts))
    await idle()
    assert not first.done()
    watching.set()
    assert await first == b""
    assert {part async for part in parts} == {b"early", b"late"}


async def test_a_source_that_breaks_ends_the_stream() -> None:
    async def broken() -> AsyncGenerator[bytes, None]:
        yield b""
        raise Unavailable("swarmd ended")

    with pytest.raises(Unavailable):
        assert [part async for part in merged([broken()])]
