"""Keeps long scans of a large snapshot off the event loop, which also carries heartbeats, relays and the API."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import TypeVar

from google.protobuf.message import Message
from swarm.rpc.large import is_large

from orchestrator.store.snapshot import Snapshot

T = TypeVar("T")

LARGE = 1000  # objects; a scan of fewer takes some milliseconds at most
# More threads would only compete for the GIL with the event loop.
_READERS = ThreadPoolExecutor(2, "reader")


async def in_thread(snapshot: Snapshot, scan: Callable[[Snapshot], T], *, about: Message | None = None) -> T:
    """Calls `scan`, on another thread if the snapshot is large, or the message that the scan is `about`."""
    if snapshot.size() < LARGE and not (about is not None and is_large(about)):
        return scan(snapshot)
    return await asyncio.get_running_loop().run_in_executor(_READERS, copy_context().run, scan, snapshot)
