"""Keeps long scans of a large snapshot off the event loop, which also carries heartbeats, relays and the API."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from orchestrator.store.snapshot import Snapshot

T = TypeVar("T")

LARGE = 1000  # objects; a scan of fewer takes some milliseconds at most
# More threads would only compete for the GIL with the event loop.
_READERS = ThreadPoolExecutor(2, "reader")


async def in_thread(snapshot: Snapshot, scan: Callable[[Snapshot], T]) -> T:
    """Calls `scan`, on another thread if the snapshot is large."""
    if snapshot.size() < LARGE:
        return scan(snapshot)
    return await asyncio.get_running_loop().run_in_executor(_READERS, scan, snapshot)
