"""Keeps the work on large messages off the event loop, which also carries heartbeats and all other calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import TypeVar

from google.protobuf.message import Message

T = TypeVar("T")

LARGE_BYTES = 8 << 10  # a check of a smaller message takes some milliseconds
# More threads would only compete for the GIL with the event loop.
_CHECKERS = ThreadPoolExecutor(2, "checker")


def is_large(message: Message) -> bool:
    return message.ByteSize() >= LARGE_BYTES


async def off_loop(work: Callable[[], T]) -> T:
    """Calls `work` on another thread, where it has the same current call and caller."""
    return await asyncio.get_running_loop().run_in_executor(_CHECKERS, copy_context().run, work)


async def off_loop_if_large(message: Message, work: Callable[[], T]) -> T:
    """For `work` whose time grows with the message."""
    return await off_loop(work) if is_large(message) else work()
