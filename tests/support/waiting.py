"""Waiting for a condition: `eventually` blocks, and `until` lets the event loop run. `idle` waits for the other tasks."""

import asyncio
import http.client
import inspect
import time
from collections.abc import Awaitable, Callable

# Seconds. Only a failing test waits this long, so it can be generous enough for a very busy machine.
TIMEOUT = 60.0


def eventually[T](check: Callable[[], T], *, timeout: float = TIMEOUT, period: float = 0.1) -> T:
    """Repeats `check` until it returns a true value, and returns that. A false value or an exception means "not
    yet". Long waits check less often, because most checks run a command."""
    __tracebackhide__ = True
    began = time.monotonic()
    while True:
        try:
            if last := check():
                return last
        except (AssertionError, OSError, KeyError, IndexError, http.client.HTTPException) as error:
            last = error
        waited = time.monotonic() - began
        if waited > timeout:
            raise _timed_out(check, timeout, last) from (last if isinstance(last, Exception) else None)
        time.sleep(max(period, min(waited / 10, 5 * period)))


async def until[T](check: Callable[[], T | Awaitable[T]], *, timeout: float = TIMEOUT, period: float = 0.005) -> T:
    """Repeats `check`, which may be asynchronous, until it returns a true value, and returns that. An exception
    fails the test at once. The seconds are those of the event loop, so they may be virtual."""
    __tracebackhide__ = True
    clock = asyncio.get_running_loop().time
    began, last = clock(), None
    try:
        async with asyncio.timeout(timeout) as deadline:
            while True:
                found = check()
                if last := await found if inspect.iscoroutine(found) else found:
                    return last
                await asyncio.sleep(max(period, min((clock() - began) / 10, 0.05)))
    except TimeoutError:
        if not deadline.expired():
            raise
    raise _timed_out(check, timeout, last)


async def idle() -> None:
    """Returns when all other tasks wait for something, such as a timer, a socket or a thread.

    Use it before the test disturbs a waiting task, or checks that something has not happened. Otherwise use `until`.
    """
    loop = asyncio.get_running_loop()
    deadline = time.monotonic() + TIMEOUT
    await asyncio.sleep(0)
    while loop._ready:  # asyncio has no public way to ask
        assert time.monotonic() < deadline, f"the event loop does not become idle: {loop._ready}"
        await asyncio.sleep(0)


def _timed_out(check: Callable[[], object], timeout: float, last: object) -> AssertionError:
    try:
        condition = inspect.getsource(check).strip()
    except OSError, TypeError:
        condition = repr(check)
    return AssertionError(f"did not happen within {timeout:g} s; last seen: {last!r}\nwaited for: {condition}")
