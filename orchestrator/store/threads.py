"""Keeps long looks at a large snapshot away from the event loop, which also carries heartbeats, relays and the API."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from orchestrator.store.snapshot import Snapshot

T = TypeVar("T")

LARGE = 1000  # objects; a look at fewer takes some milliseconds at most
# More threads would only take the interpreter away from the event loop.
_READERS = ThreadPoolExecutor(2, "reader")


async def in_thread(snapshot: Snapshot, look: Callable[[Snapshot], T]) -> T:
    """Calls `look`, on another thread if the snapshot is large."""
    if snapshot.size() < LARGE:
        return look(snapshot)
    return await asyncio.get_running_loop().run_in_executor(_READERS, look, snapshot)
