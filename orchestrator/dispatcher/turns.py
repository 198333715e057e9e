"""Lets sessions take turns if many have news at once.

A message costs a manager far more than a task in it. So while a large deployment goes on, few sessions a second get their
news, and each message carries many tasks. When it is over, the others follow quickly, but a few at a time, so that heartbeats
and the API get through. Replacements of tasks, changes of endpoints, leases and settings never wait for a turn.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection
from itertools import islice

from orchestrator.dispatcher.outbox import Outbox

MANY = 30  # sessions with news at once
AT_ONCE = 10  # sessions in one turn
PAUSE = 0.1  # seconds between two turns while more news keep coming
OVER_AFTER = 0.4  # seconds without news for many
LONGEST_WAIT = 10.0  # seconds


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
