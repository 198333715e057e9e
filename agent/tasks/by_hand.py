"""`docker stop` and `docker kill` of a task's container. To the managers it ends by itself, so its restart policy counts."""

from __future__ import annotations

import asyncio
import signal
from contextlib import suppress

from swarm.errors import DeadlineExceeded
from swarm.signals import parse_signal

from agent.tasks.worker import KILL_TIMEOUT, TaskWorker


async def stop(task: TaskWorker, timeout: float | None, signal_name: str) -> None:
    """The stop signal, then SIGKILL after `timeout` seconds (negative: never). Raises InvalidArgument, DeadlineExceeded."""
    patience = task.grace_period if timeout is None else timeout
    await task.signal(parse_signal(signal_name) if signal_name else task.record.stop_signal)
    if not await _ends(task, patience if patience >= 0 else None):
        await kill(task, "")


async def kill(task: TaskWorker, signal_name: str) -> None:
    """Waits for the end if the signal is SIGKILL. Raises InvalidArgument, DeadlineExceeded."""
    number = parse_signal(signal_name or "SIGKILL")
    await task.signal(number)
    if number == signal.SIGKILL and not await _ends(task, KILL_TIMEOUT):
        raise DeadlineExceeded(f"task {task.name} did not end within {KILL_TIMEOUT:g} s of SIGKILL")


async def _ends(task: TaskWorker, timeout: float | None) -> bool:
    with suppress(TimeoutError):
        await asyncio.wait_for(task.ended.wait(), timeout)
    return task.ended.is_set()
