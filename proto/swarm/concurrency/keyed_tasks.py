"""Runs work for several keys side by side, so that a slow key delays no other."""

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import Any


class KeyedTasks:
    """At most one task of the group runs for each key."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self._group = group
        self._busy: set[Hashable] = set()

    def start_if_idle(self, key: Hashable, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if key not in self._busy:
            self._busy.add(key)
            self._group.create_task(work()).add_done_callback(lambda _: self._busy.discard(key))
