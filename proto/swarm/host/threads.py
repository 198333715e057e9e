"""Runs system calls that may never return, such as those on a disk or a file server that hangs."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future


async def in_own_thread[T](call: Callable[[], T], timeout: float) -> T:
    """Returns what `call` returns, or raises what it raises. Raises TimeoutError after `timeout` seconds.

    A timeout or a cancellation abandons the thread. It occupies none of asyncio's, and Python exits without waiting for it."""
    result: Future[T] = Future()
    result.set_running_or_notify_cancel()

    def work() -> None:
        try:
            result.set_result(call())
        except Exception as error:  # noqa: BLE001 – the caller gets it
            result.set_exception(error)

    threading.Thread(target=work, daemon=True).start()
    async with asyncio.timeout(timeout):
        return await asyncio.wrap_future(result)
