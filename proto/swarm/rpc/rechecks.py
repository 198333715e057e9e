"""Repeats the checks of all open streams of a server with one timer."""

import asyncio
from collections.abc import Callable

from swarm.concurrency.timers import Alarm, aligned


class Rechecks:
    """Calls each check every `period` seconds, and rests while there is none."""

    def __init__(self, period: float) -> None:
        self._period = period
        self._checks: dict[asyncio.Future[None], Callable[[], None]] = {}  # by the future that gets its error
        self._alarm = Alarm(self._check_all)

    async def until_failed(self, check: Callable[[], None]) -> None:
        """Waits until `check` raises, and raises its error."""
        if not self._checks:
            self._alarm.set(aligned(self._period))
        failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._checks[failure] = check
        try:
            await failure
        finally:
            del self._checks[failure]
            if not self._checks:
                self._alarm.cancel()

    def _check_all(self) -> None:
        self._alarm.set(aligned(self._period))
        for failure, check in self._checks.items():
            try:
                check()
            except Exception as error:  # noqa: BLE001 – raised again by `until_failed`
                if not failure.done():
                    failure.set_exception(error)
