"""The node's event feed, for containers, images, networks and volumes. Events have Docker's names."""

import asyncio
import math
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping
from operator import attrgetter

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import ResourceExhausted
from swarm.basics.ids import is_id
from swarm.basics.names import HOST_NETWORK, NO_NETWORK
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer, LocalEvent

# The states that clients see.
CREATED = containers.LOCAL_CONTAINER_STATE_CREATED
RUNNING = containers.LOCAL_CONTAINER_STATE_RUNNING
PAUSED = containers.LOCAL_CONTAINER_STATE_PAUSED
RESTARTING = containers.LOCAL_CONTAINER_STATE_RESTARTING
REMOVING = containers.LOCAL_CONTAINER_STATE_REMOVING
EXITED = containers.LOCAL_CONTAINER_STATE_EXITED
UP = (RUNNING, PAUSED)

KEPT = 256  # past events that a new watcher can ask for, as in Docker
BATCH_BYTES = 1 << 20
MAX_WAITING = 10_000  # events that one watcher may be behind
_DRIVERS = {HOST_NETWORK: "host", NO_NETWORK: "null"}
_HEALTH = {types.HEALTH_STATE_HEALTHY: "healthy", types.HEALTH_STATE_UNHEALTHY: "unhealthy"}


def between(before: LocalContainer, after: LocalContainer) -> Iterator[tuple[str, dict[str, str]]]:
    """The events that lead from one view of a container to the next: each action with its attributes. Pure."""
    if not before.state and after.state in (CREATED, *UP):
        yield "create", {}
    if before.state not in UP and after.state in UP:
        yield "start", {}
    if {before.state, after.state} == {RUNNING, PAUSED}:
        yield "pause" if after.state == PAUSED else "unpause", {}
    if after.state in UP and after.health.state != before.health.state and after.health.state in _HEALTH:
        yield f"health_status: {_HEALTH[after.health.state]}", {}
    if before.state in UP and after.state not in UP:
        if after.out_of_memory:
            yield "oom", {}
        ran = max(0, after.finished_at.seconds - after.started_at.seconds)
        yield "die", {"exitCode": str(after.exit_code), "execDuration": str(ran)}


def uses(before: LocalContainer, after: LocalContainer, container_id: str) -> Iterator[LocalEvent]:
    """The events of its networks and volumes if the container starts or exits between two views. Pure."""
    starts = after.state in UP
    if starts == (before.state in UP):
        return
    view = after if starts else before
    for endpoint in view.endpoints:
        attributes = {"container": container_id, **network_attributes(endpoint.network_id, endpoint.network)}
        action = "connect" if starts else "disconnect"
        yield LocalEvent(type="network", action=action, id=endpoint.network_id, attributes=attributes)
    for mount in filter(attrgetter("name"), view.mounts):
        attributes = {"container": container_id, "driver": mount.driver or "local"}
        if starts:
            attributes |= {"destination": mount.target, "read/write": str(not mount.read_only).lower()}
        yield LocalEvent(type="volume", action="mount" if starts else "unmount", id=mount.name, attributes=attributes)


def network_attributes(network_id: str, name: str) -> dict[str, str]:
    """The name and the type of a network, for its events.

    An id of our own form means an overlay, because only the managers make these."""
    return {"name": name, "type": "overlay" if is_id(network_id) else _DRIVERS.get(name, "bridge")}


def _batched(events: list[LocalEvent]) -> Iterator[LocalEvent]:
    """A message of a stream costs much more than an event in it."""
    message, size = LocalEvent(), 0
    for event in events:
        if message.batch and size + event.ByteSize() > BATCH_BYTES:
            yield message
            message, size = LocalEvent(), 0
        message.batch.append(event)
        size += event.ByteSize()
    if message.batch:
        yield message


class EventFeed:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._past: deque[LocalEvent] = deque(maxlen=KEPT)
        self._watchers: set[asyncio.Queue[LocalEvent]] = set()

    def emit(self, kind: str, action: str, object_id: str, attributes: Mapping[str, str]) -> None:
        event = LocalEvent(
            at=timestamp(self._clock.wall()), type=kind, action=action, id=object_id, attributes=attributes
        )
        self._past.append(event)
        for queue in self._watchers:
            if queue.qsize() <= MAX_WAITING:  # one more than the limit shows that some are missing
                queue.put_nowait(event)

    async def watch(self, since: int | None, until: int | None, *, batches: bool = False) -> AsyncIterator[LocalEvent]:
        """The events from `since` to `until` (nanoseconds since the epoch). Without them: the new ones, forever.

        The first event is empty and comes at once. Raises ResourceExhausted if the watcher is too slow."""
        queue: asyncio.Queue[LocalEvent] = asyncio.Queue()
        last = math.inf if until is None else until
        past = [] if since is None else [each for each in self._past if since <= each.at.ToNanoseconds() <= last]
        self._watchers.add(queue)
        try:
            yield LocalEvent()
            for event in _batched(past) if batches else past:
                yield event
            while True:
                left = None if until is None else until / 1e9 - self._clock.wall()
                if left is not None and left <= 0:
                    return
                try:
                    async with asyncio.timeout(left):
                        event = await queue.get()
                except TimeoutError:
                    return
                if queue.qsize() >= MAX_WAITING:
                    raise ResourceExhausted(f"this client is more than {MAX_WAITING} events behind; watch again")
                yield event
        finally:
            self._watchers.discard(queue)
