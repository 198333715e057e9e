"""Runs an asynchronous generator in its own task.

Task groups and timeouts inside an asynchronous generator belong to the task that entered them. They break if several
tasks step the generator, or if each step runs under a new timeout. `CancellableStream` runs the generator in one task from
start to end while other tasks take its values. Like a plain generator, it continues after a `yield` only when the next
value is requested.
"""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass

from swarm.basics.errors import Unavailable
from swarm.concurrency.cancellation import cancel_and_wait


@dataclass(frozen=True)
class _Value[T]:
    value: T


@dataclass(frozen=True)
class _End:
    error: Exception | None


class CancellableStream[T]:
    """An asynchronous iterator over `values`. Cancelling a wait for the next value loses no value. `close` (or
    `async with`) cancels the generator and waits for its cleanup."""

    def __init__(self, values: AsyncIterator[T]) -> None:
        self._queue: asyncio.Queue[_Value[T] | _End] = asyncio.Queue()
        self._wanted = asyncio.Event()
        self._task = asyncio.create_task(self._run(values))
        self._end: _End | None = None

    async def _run(self, values: AsyncIterator[T]) -> None:
        error: Exception | None = None
        try:
            await self._wanted.wait()
            async for value in values:
                self._wanted.clear()
                self._queue.put_nowait(_Value(value))
                await self._wanted.wait()
        except asyncio.CancelledError:
            # Unless `close` has done this, the generator or a call inside was cancelled, and the consumer must know.
            error = Unavailable("the stream was interrupted; try again")
        except Exception as failure:  # noqa: BLE001 – raised again in the consumer
            error = failure
        finally:
            closing = getattr(values, "aclose", None)
            if closing is not None:
                await closing()
        self._queue.put_nowait(_End(error))

    def __aiter__(self) -> CancellableStream[T]:
        return self

    async def __anext__(self) -> T:
        """The next value. Raises the generator's exception, or StopAsyncIteration at its end."""
        if self._end is None:
            if self._queue.empty():
                self._wanted.set()
            item = await self._queue.get()
            if isinstance(item, _Value):
                return item.value
            self._end = item
        if self._end.error is not None:
            raise self._end.error
        raise StopAsyncIteration

    async def close(self) -> None:
        await cancel_and_wait(self._task)

    async def __aenter__(self) -> CancellableStream[T]:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()
