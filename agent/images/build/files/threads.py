"""Runs long file operations beside the event loop, and stops them if the caller is cancelled."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

type Checkpoint = Callable[[], None]  # raises if the work must stop


class _Stopped(Exception):
    pass


async def in_thread[T](work: Callable[[Checkpoint], T]) -> T:
    """Runs `work` in a thread of its own.

    `work` must call its checkpoint often. A cancellation waits for that, so the caller can then remove the files."""
    stop = threading.Event()

    def checkpoint() -> None:
        if stop.is_set():
            raise _Stopped

    pool = ThreadPoolExecutor(1, "build-files")  # large copies would occupy all of asyncio's own threads
    result = asyncio.wrap_future(pool.submit(work, checkpoint))
    pool.shutdown(wait=False)
    try:
        await asyncio.wait({result})
    except asyncio.CancelledError:
        stop.set()
        while not result.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait({result})
        result.exception()  # or asyncio logs it
        raise
    return result.result()
