"""When the drift watch calls its keepers, on a clock that its own sleeps move."""

from collections.abc import Callable

import pytest
from swarm.basics.errors import InternalError

from agent.network import drift
from agent.network.host.notifications import HostChange
from tests.support.clock import ManualClock


class Over(Exception):
    pass


async def watched(seconds: float, changes: Callable[[], HostChange], *keepers: drift.Keeper) -> list[str]:
    """The reports of so many seconds."""
    clock, reports = ManualClock(0.0), []

    async def sleep(duration: float) -> None:
        clock.advance(duration)
        if clock.now > seconds:
            raise Over

    class Changes(drift.HostChanges):
        def __init__(self) -> None:
            self.unread = HostChange.NONE

        async def wait(self, timeout: float) -> None:
            self.unread = changes()
            await sleep(0 if self.unread else timeout)

        def take(self) -> HostChange:
            found, self.unread = self.unread, HostChange.NONE
            return found

    with pytest.raises(Over):
        await drift.watch(Changes(), lambda _: keepers, reports.append, clock, sleep)
    return reports


def once() -> Callable[[], HostChange]:
    changes = iter([HostChange.OURS])
    return lambda: next(changes, HostChange.NONE)


async def gone() -> list[str]:
    return ["a table is gone"]


async def test_an_untouched_host_is_compared_only_now_and_then() -> None:
    assert await watched(drift.FULL_INTERVAL - 1, lambda: HostChange.NONE, gone) == []
    assert len(await watched(2.5 * drift.FULL_INTERVAL, lambda: HostChange.NONE, gone)) == 2


async def test_one_change_is_one_report_and_a_false_alarm_none() -> None:
    async def nothing() -> list[str]:
        return []

    assert await watched(60, once(), gone, nothing, gone) == ["a table is gone; a table is gone"]
    assert await watched(60, once(), nothing) == []


async def test_a_failed_repair_is_repeated_without_another_change() -> None:
    errors = [InternalError("busy")] * 2

    async def failing() -> list[str]:
        if errors:
            raise errors.pop()
        return await gone()

    assert await watched(60, once(), failing) == ["a table is gone"]


async def test_a_program_that_keeps_undoing_repairs_causes_few() -> None:
    reports = await watched(3600, lambda: HostChange.ANY, gone)
    assert 3600 / drift.PAUSE / 2 < len(reports) <= drift.BURST + 3600 / drift.PAUSE
