"""What the managers say about events: which ones, in which order, and how a client resumes after a lost connection."""

import asyncio
import random
from contextlib import aclosing

import pytest
import pytest_asyncio
from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument
from swarm.v1 import types_pb2
from swarm.v1.control_pb2 import Filter
from swarm.v1.overview_pb2 import ListEventsRequest

from orchestrator.api.overview import DEDUPLICATION_WINDOW, EventRecorder
from orchestrator.core.store import Create, Remove, kinds
from tests.support.managers.api import CONTEXT, Api, first, web


@pytest_asyncio.fixture
async def api() -> Api:
    return await Api().start()


async def add(api: Api, *names: str) -> None:
    await api.transactions.commit([Create(types_pb2.Service(id=f"id-{name}", spec=web(name))) for name in names])


async def names(api: Api, request: ListEventsRequest) -> list[str]:
    answers = [answer async for answer in api.overview.ListEvents(request, CONTEXT)]
    return [event.attributes["name"] for answer in answers for event in answer.events if event.type == "service"]


async def test_events_are_filtered_by_time_and_object(api: Api) -> None:
    began = api.clock.wall()
    await add(api, "a", "b")
    api.clock.advance(60)
    await add(api, "c")
    assert await names(api, ListEventsRequest()) == ["a", "b", "c"]
    assert await names(api, ListEventsRequest(since=timestamp(began + 1))) == ["c"]
    assert await names(api, ListEventsRequest(until=timestamp(began + 1))) == ["a", "b"]
    assert await names(api, ListEventsRequest(filters=[Filter(key="service", value="b")])) == ["b"]
    assert await names(api, ListEventsRequest(filters=[Filter(key="type", value="network")])) == []
    with pytest.raises(InvalidArgument, match="colour"):
        await names(api, ListEventsRequest(filters=[Filter(key="colour", value="red")]))


async def test_who_follows_loses_no_event_when_the_connection_breaks(api: Api) -> None:
    await add(api, "before")
    request = ListEventsRequest(follow=True, only_new=True)
    seen: list[str] = []
    async with aclosing(api.overview.ListEvents(request, CONTEXT)) as answers:
        request.after = (await first(answers)).index
        await add(api, "a")
        answer = await first(answers)
        seen += [event.attributes["name"] for event in answer.events]
        request.after = answer.index
    await add(api, "b")
    await api.transactions.commit([Remove(kinds.SERVICE, "id-a")])
    async with aclosing(api.overview.ListEvents(request, CONTEXT)) as answers:
        seen += [f"{event.action} {event.attributes['name']}" for event in (await first(answers)).events]
    assert seen == ["a", "create b", "remove a"]


async def test_a_used_port_is_one_event_and_not_one_for_each_connection(api: Api) -> None:
    recorder = EventRecorder(
        api.log, api.transactions, tuple, lambda _: pytest.fail(), clock=api.clock, ids=api.ids, rng=random.Random(1)
    )
    event = types_pb2.Event(type="task", action="port-forward", id="t1", attributes={"port": "80"})
    before = api.log.index
    await asyncio.gather(*(recorder.record(types_pb2.Event.FromString(event.SerializeToString())) for _ in range(5)))
    assert api.log.index == before + 1
    api.clock.advance(DEDUPLICATION_WINDOW + 1)
    await recorder.record(event)
    assert api.log.index == before + 2
