"""Lets short calls go ahead of work that comes in many slices, such as a large deployment.

A call takes about ten iterations of the event loop. If each also has a slice of 30 ms, the caller waits for ten slices. So the
work yields between two slices, and the call waits for one or two.

An event loop with priorities would do this too, but would have to know gRPC's inner tasks.
"""

import asyncio
import contextlib
from collections.abc import Iterator

SHORT = 0.2  # seconds; work does not yield to older calls
ARRIVAL_DELAY = 0.001  # seconds in which a call that has just arrived shows up


class CallPriority:
    def __init__(self, short: float = SHORT) -> None:
        self._short = short
        self._calls: dict[asyncio.Future[None], float] = {}  # the end of each call, and until when it counts

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Wraps the handling of one call."""
        loop = asyncio.get_running_loop()
        end: asyncio.Future[None] = loop.create_future()
        self._calls[end] = loop.time() + self._short
        try:
            yield
        finally:
            del self._calls[end]
            end.set_result(None)

    async def yield_to_calls(self) -> None:
        """Waits for the short calls that are being served. It ignores later ones, so no flood of calls stops the work."""
        await asyncio.sleep(ARRIVAL_DELAY)
        now = asyncio.get_running_loop().time()
        if short := {end: until for end, until in self._calls.items() if until > now}:
            await asyncio.wait(short, timeout=max(short.values()) - now)
