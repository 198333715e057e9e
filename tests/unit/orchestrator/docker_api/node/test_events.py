"""Events of a node and of its swarm in one stream."""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator
from types import SimpleNamespace

import pytest
from swarm.basics.errors import Unavailable
from swarm.identity.peers import Peer, Role
from swarm.identity.redaction import redacted
from swarm.v1.containers_pb2 import LocalEvent, LocalEventsRequest

from agent.containers import events
from orchestrator.docker_api.node.events import merged, routes
from tests.support.clock import ManualClock
from tests.support.docker_api.calls import api_with, document
from tests.support.waiting import idle


@pytest.mark.parametrize(
    ("knows_batches", "batch_bytes", "expected"), [(True, 1 << 20, 2), (True, 1, 51), (False, 1, 51)]
)
async def test_past_events_come_in_few_messages(
    monkeypatch: pytest.MonkeyPatch, knows_batches: bool, batch_bytes: int, expected: int
) -> None:
    monkeypatch.setattr(events, "BATCH_BYTES", batch_bytes)
    feed, sent = events.EventFeed(ManualClock(100.0)), []
    for number in range(50):
        feed.emit("container", "start" if number % 10 else "die", f"c{number}", {})

    async def watch(request: LocalEventsRequest) -> AsyncIterator[LocalEvent]:
        times = request.since.ToNanoseconds(), request.until.ToNanoseconds()
        async for message in feed.watch(*times, batches=request.batches and knows_batches):
            sent.append(message)
            yield message

    api = api_with(routes, SimpleNamespace(containers=SimpleNamespace(Events=watch)))
    filters = json.dumps({"scope": ["local"], "event": ["die"]})
    body = (await document(api, "GET", "/events", since="1", until="100", filters=filters)).body

    assert not isinstance(body, bytes)
    lines = b"".join([part async for part in body]).splitlines()
    assert [json.loads(line)["id"] for line in lines] == ["c0", "c10", "c20", "c30", "c40"]
    assert len(sent) == expected


def test_a_viewer_sees_no_arguments_in_a_batch() -> None:
    message = LocalEvent(batch=[LocalEvent(type="container", action="exec_start: psql --password x")])

    assert redacted(Peer("ann", Role.VIEWER, ""), "", message).batch[0].action == "exec_start: psql"


async def test_a_client_gets_nothing_before_every_source_has_subscribed() -> None:
    watching = asyncio.Event()

    async def early() -> AsyncGenerator[bytes]:
        yield b""
        yield b"early"

    async def late() -> AsyncGenerator[bytes]:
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
    async def broken() -> AsyncGenerator[bytes]:
        yield b""
        raise Unavailable("swarmd ended")

    with pytest.raises(Unavailable):
        assert [part async for part in merged([broken()])]
