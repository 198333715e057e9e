"""Keeps the work on large messages off the event loop, which also carries heartbeats and all other calls."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextvars import copy_context

from google.protobuf.message import Message

LARGE_BYTES = 8 << 10  # a check of a smaller message takes some milliseconds


def cpu_threads(name: str) -> Executor:
    """Threads for one kind of CPU work. It queues neither behind other kinds, nor behind disks in asyncio's own threads."""
    return ThreadPoolExecutor(2, name)  # more would only compete for the GIL with the event loop


_CHECKERS = cpu_threads("checker")


def is_large(message: Message | None) -> bool:
    """Whether the work on a message may take long. Any template counts, because a short one can have a long loop."""
    data = b"" if message is None else message.SerializeToString()
    return len(data) >= LARGE_BYTES or may_have_template(data)


def may_have_template(data: bytes) -> bool:
    return b"{{" in data


async def off_loop[T](work: Callable[[], T], threads: Executor = _CHECKERS) -> T:
    """Runs `work` on one of the `threads`. It keeps this task's context variables, so it acts for the same caller."""
    return await asyncio.get_running_loop().run_in_executor(threads, copy_context().run, work)


async def off_loop_if_large[T](message: Message | None, work: Callable[[], T], threads: Executor = _CHECKERS) -> T:
    """Runs `work`, whose time grows with the message, on a thread if the message is large."""
    return await off_loop(work, threads) if is_large(message) else work()
