"""Handles cancellations that gRPC loses.

grpc.aio loses a cancellation while it opens a stream, for example to a host that does not answer. The first read then
fails as if the call had broken.

A loop that retries after errors would then run forever. So each of these loops calls `raise_if_cancelled` after an
error. `cancel_and_wait` cancels a task again until it is done.
"""

import asyncio
import signal
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

_CLEANUP_GRACE_PERIOD = 5.0  # seconds until a task that still runs is cancelled again; enough for its cleanup


def raise_if_cancelled() -> None:
    """Raises CancelledError if the current task was cancelled but the cancellation was lost."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError


async def cancel_and_wait(*tasks: asyncio.Future[Any], grace_period: float = _CLEANUP_GRACE_PERIOD) -> list[Any]:
    """Cancels the tasks until all have ended. Returns their results or exceptions."""
    pending = {task for task in tasks if not task.done()}
    while pending:
        for task in pending:
            task.cancel()
        _, pending = await asyncio.wait(pending, timeout=grace_period)
    return await asyncio.gather(*tasks, return_exceptions=True)


async def run_shielded[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs work that must not stop half-way. If the caller is cancelled meanwhile, the cancellation waits for the
    work to end, and its error is dropped."""
    task = asyncio.create_task(work)
    try:
        return await asyncio.shield(task)
    finally:
        await asyncio.wait({task})
        if not task.cancelled():
            task.exception()


async def stopped(task: asyncio.Task[Any]) -> None:
    """Cancels the task once, and waits for its clean-up even if the caller is cancelled meanwhile. Drops its error."""
    task.cancel()
    try:
        await asyncio.wait({task})
    finally:
        await asyncio.wait({task})
        if not task.cancelled():
            task.exception()


def wake_on_signals() -> None:
    """Makes every signal wake the event loop, for commands that wait long.

    `asyncio.run` misses a Ctrl-C that another thread gets, or that comes just before the loop sleeps, until something wakes
    the loop. All signals wake a loop that has any handler; SIGURG is ignored anyway."""
    with suppress(RuntimeError):  # only the main thread handles signals
        asyncio.get_running_loop().add_signal_handler(signal.SIGURG, lambda: None)
