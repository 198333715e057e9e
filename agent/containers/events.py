"""What happens to the containers, images, networks and volumes of this node, for everybody who watches."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Mapping

from swarm.clock import Clock, seconds_of, timestamp
from swarm.errors import ResourceExhausted
from swarm.v1.containers_pb2 import LocalEvent

KEPT = 256  # events that late watchers still get, as in Docker
MAX_WAITING = 10_000  # events that one watcher may be behind


class Feed:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._past: deque[LocalEvent] = deque(maxlen=KEPT)
        self._watchers: set[asyncio.Queue[LocalEvent]] = set()

    def tell(self, kind: str, action: str, object_id: str, attributes: Mapping[str, str]) -> None:
        event = LocalEvent(
            at=timestamp(self._clock.wall()), type=kind, action=action, id=object_id, attributes=attributes
        )
        self._past.append(event)
        for queue in self._watchers:
            if queue.qsize() <= MAX_WAITING:  # one more than the limit shows that some are missing
                queue.put_nowait(event)

    async def watch(self, since: float | None, until: float | None) -> AsyncIterator[LocalEvent]:
        """The events from `since` to `until` (seconds since the epoch). Without them: the new ones, for ever.

        The first event is empty and comes at once. Raises ResourceExhausted if the watcher is too slow."""
        queue: asyncio.Queue[LocalEvent] = asyncio.Queue()
        past = [event for event in self._past if since is not None and seconds_of(event.at) >= since]
        self._watchers.add(queue)
        try:
            yield LocalEvent()
            for event in past:
                if until is None or seconds_of(event.at) <= until:
                    yield event
            while True:
                left = None if until is None else until - self._clock.wall()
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
