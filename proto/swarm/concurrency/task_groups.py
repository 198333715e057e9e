"""A task group that fails with one plain error. Importing this module loads asyncio, which most commands avoid."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any


class _Group(asyncio.TaskGroup):
    """A task group that shows which of its tasks have not ended."""

    def __init__(self) -> None:
        super().__init__()
        self.unfinished: set[asyncio.Task[Any]] = set()

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = super().create_task(coro, **options)
        self.unfinished.add(task)
        task.add_done_callback(self.unfinished.discard)
        return task


@asynccontextmanager
async def first_failure() -> AsyncIterator[asyncio.TaskGroup]:
    """A task group that raises the first error of its tasks instead of a group of errors."""
    try:
        async with _Group() as group:
            yield group
            # Before Python 3.13, a failure while the group itself waits would leave the caller marked as cancelled.
            while group.unfinished:
                await asyncio.wait(group.unfinished)
    except ExceptionGroup as failures:
        first = failures.exceptions[0]
        raise first from first.__cause__
