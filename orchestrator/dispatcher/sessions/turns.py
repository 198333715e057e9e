"""Lets sessions take turns if many have news at once.

A message costs a manager far more than a task in it. So while a large deployment goes on, few sessions a second get their
news, and each message carries many tasks. When it is over, the others follow quickly, but a few at a time, so that heartbeats
and the API get through. Replacements of tasks, changes of endpoints, leases and settings never wait for a turn.

A changed endpoint may be urgent news for thousands of sessions. Writing to all of them takes a second. So they pass a
`Turnstile`, and the API goes on meanwhile.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Collection
from itertools import islice

from orchestrator.dispatcher.sessions.outbox import Outbox

MANY = 30  # sessions with news at once
AT_ONCE = 10  # sessions in one turn
PAUSE = 0.1  # seconds between two turns while more news keep coming
OVER_AFTER = 0.4  # seconds without news for many
LONGEST_WAIT = 10.0  # seconds
GROUP = 50  # sessions that pass the turnstile together; they take about 20 ms


class Turns:
    """Keep `run` running. `now` is the monotonic clock."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._waiting: dict[Outbox, float] = {}  # since when, oldest first
        self._filled = asyncio.Event()
        self._news_at = -math.inf

    def line_up(self, outboxes: Collection[Outbox], *, more_follows: bool) -> None:
        """Call this before these outboxes get news."""
        now = self._now()
        if len(outboxes) < MANY and (more_follows or now >= self._news_at + OVER_AFTER):
            return
        if more_follows:
            self._news_at = now
        for outbox in outboxes:
            outbox.defer()
            self._waiting.setdefault(outbox, now)
        self._filled.set()

    async def run(self) -> None:
        while True:
            await self._filled.wait()
            while self._waiting:
                for outbox in list(islice(self._waiting, AT_ONCE)):
                    del self._waiting[outbox]
                    outbox.resume()
                oldest = next(iter(self._waiting.values()), -math.inf)
                rest = min(self._news_at + OVER_AFTER, oldest + LONGEST_WAIT) - self._now()
                await asyncio.sleep(min(PAUSE, rest))
            self._filled.clear()


class Turnstile:
    """Lets sessions send in groups, with room for calls between two groups. Keep `run` running."""

    def __init__(self, give_way: Callable[[], Awaitable[None]]) -> None:
        self._give_way = give_way
        self._passed = 0  # in this turn of the event loop
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._filled = asyncio.Event()

    async def enter(self) -> None:
        loop = asyncio.get_running_loop()
        if self._waiting or self._passed >= GROUP:
            self._waiting.append(loop.create_future())
            self._filled.set()
            await self._waiting[-1]
            return
        if not self._passed:
            loop.call_soon(setattr, self, "_passed", 0)
        self._passed += 1

    async def run(self) -> None:
        while True:
            await self._filled.wait()
            await self._give_way()
            for _ in range(min(len(self._waiting), GROUP)):
                if not (waiter := self._waiting.popleft()).done():
                    waiter.set_result(None)
            if not self._waiting:
                self._filled.clear()
