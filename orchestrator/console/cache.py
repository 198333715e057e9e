"""Caches values that are too slow for a page to wait for, and refreshes them in the background."""

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from swarm.basics.errors import SwarmError

log = logging.getLogger(__name__)


# The next read waits at least this many times the last one's duration. Querying thousands of nodes keeps a manager busy.
BACKOFF_FACTOR = 10
LONGEST_READ = 30.0  # seconds; a longer one has only waited


@dataclass(frozen=True)
class Aged[T]:
    value: T
    age: float  # seconds


class BackgroundCache[T]:
    """A value that all pages share. It is read again if a page asks for it and it is older than `period` seconds.

    `start` runs a function in another thread. If the managers do not respond, the last value stays."""

    def __init__(
        self,
        read: Callable[[], T],
        start: Callable[[Callable[[], None]], object],
        period: float,
        clock: Callable[[], float] = time.monotonic,
        *,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        self._read, self._start, self._period, self._clock = read, start, period, clock
        self._lock = threading.Lock()
        self._due = float("-inf")
        self._value: T | None = None
        self._read_at = 0.0
        self._on_change = on_change

    def latest(self) -> T | None:
        """The last value, at once. None until the first one is known."""
        with self._lock:
            is_due = self._clock() >= self._due
            if is_due:
                self._due = float("inf")  # until it was read
        if is_due:
            self._start(self._refresh)
        return self._value

    def aged(self) -> Aged[T] | None:
        """The `latest` value with its age."""
        value = self.latest()
        return None if value is None else Aged(value, self._clock() - self._read_at)

    def _refresh(self) -> None:
        began = self._clock()
        try:
            before, value = self._value, self._read()
            self._read_at, self._value = began, value
            if self._value != before:
                self._on_change()
        except SwarmError as error:
            log.info("a part of the console is not up to date: %s", error)
        finally:
            now = self._clock()
            self._due = now + max(self._period, BACKOFF_FACTOR * min(now - began, LONGEST_READ))
