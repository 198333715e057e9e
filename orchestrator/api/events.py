"""Lists events. `orchestrator.core.store.history` keeps them."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of
from swarm.v1 import overview_pb2
from swarm.v1.types_pb2 import Event

from orchestrator.api.listing import MAX_PAGE_BYTES, Predicate, matcher
from orchestrator.core.store import kinds
from orchestrator.core.store.history import EventHistory


async def list_events(
    history: EventHistory,
    request: overview_pb2.ListEventsRequest,
    now: Callable[[], float],
    is_seen: Callable[[Event], bool] = lambda _: True,
) -> AsyncGenerator[overview_pb2.ListEventsResponse]:
    """The events that match the request. If it has `follow` set, also all later ones, until the time `until`.

    The first response comes at once, even if it has no events. Then the client knows where to resume after a lost
    connection."""
    position = history.newest_index if request.only_new and not request.after else request.after
    matches = matcher(request.filters, _predicates())
    with history.watch_for_events() as updates:
        first = True
        while True:
            updates.clear()
            found = history.serialized_after(position)
            for response in _responses(found, request, position, lambda event: matches(event) and is_seen(event)):
                position = response.index
                if response.events or first:
                    yield response
                first = False
            left = seconds_of(request.until) - now() if request.HasField("until") else None
            if not request.follow or (left is not None and left <= 0):
                return
            try:
                async with asyncio.timeout(left):
                    await updates.wait()
            except TimeoutError:
                return


def _responses(
    found: Iterable[bytes], request: overview_pb2.ListEventsRequest, position: int, is_wanted: Callable[[Event], bool]
) -> Iterator[overview_pb2.ListEventsResponse]:
    """Splits the events into responses. The events of one entry stay together."""
    response, size = overview_pb2.ListEventsResponse(index=position), 0
    for data in found:
        event = Event.FromString(data)
        if size > MAX_PAGE_BYTES / 4 and event.index != response.index:
            yield response
            response, size = overview_pb2.ListEventsResponse(), 0
        response.index = event.index
        if is_in_time(event.at, request) and is_wanted(event):
            response.events.append(event)
            size += len(data)
    yield response


def is_in_time(time: Timestamp, request: overview_pb2.ListEventsRequest | overview_pb2.ListAuditRequest) -> bool:
    at = time.ToNanoseconds()
    return request.since.ToNanoseconds() <= at and (
        not request.HasField("until") or at <= request.until.ToNanoseconds()
    )


def _predicates() -> Mapping[str, Predicate[Event]]:
    """The filters for events, by their keys.

    The filter `service=web` also matches the events of the service's tasks, and `node=w1` those of tasks on the node."""
    return {
        "type": lambda event, value: event.type == value,
        "event": lambda event, value: value in (event.action, event.action.partition(":")[0]),
        "scope": lambda _, value: value == "swarm",
        "id": lambda event, value: event.id.startswith(value),
        **{kind: _of_object(kind) for kind in kinds.KINDS},
    }


def _of_object(kind: str) -> Predicate[Event]:
    def matches(event: Event, value: str) -> bool:
        own = event.type == kind and (event.attributes.get("name") == value or event.id.startswith(value))
        return own or event.attributes.get(kind) == value

    return matches
