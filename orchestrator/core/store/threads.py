"""Keeps long scans of a large snapshot off the event loop, which also carries heartbeats, relays and the API."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar

from google.protobuf.message import Message
from swarm.rpc.large import cpu_threads, is_large, off_loop

from orchestrator.core.store.snapshot import Snapshot

T = TypeVar("T")

LARGE = 1000  # objects; a scan of fewer takes some milliseconds at most
_READERS = cpu_threads("reader")


async def in_thread(snapshot: Snapshot, scan: Callable[[Snapshot], T], *, about: Message | None = None) -> T:
    """Calls `scan`, on another thread if the snapshot is large, or the message that the scan is `about`."""
    if snapshot.size() < LARGE and not is_large(about):
        return scan(snapshot)
    return await off_loop(partial(scan, snapshot), _READERS)
