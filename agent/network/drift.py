"""Restores the host's network after another program changed it: a firewall reload, a deleted interface, a sysctl.

The watch waits for the kernel's notifications, and reads two files in /proc whose changes the kernel does not announce. Only
after a change does it call the keepers, which compare the kernel with what they programmed and repair it. All that one round
repaired is one report.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterable

from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.task_groups import first_of
from swarm.concurrency.timers import sleep_about

from agent.host.kernel_files import PROC, KernelFiles
from agent.host.kernel_limits import sysctl_file
from agent.network.host.devices import BRIDGE_FILTER
from agent.network.host.notifications import HostChange, Notifications
from agent.network.layout import LEGACY_TABLES

log = logging.getLogger(__name__)

type Keeper = Callable[
    [], Awaitable[list[str]]
]  # repairs, and returns a sentence for each difference; raises SwarmError

INTERVAL = 1.0  # seconds between two rounds at least, and between two looks at the files
SETTLING = 0.3  # seconds for the other program to finish: a reload has several steps
FULL_INTERVAL = 300.0  # seconds after which the keepers run anyway, because the watch does not see every change
# After this many repairs or failures within the window, another program is undoing them. The watch then pauses after each.
BURST, WINDOW, PAUSE = 10, 300.0, 30.0
MAX_REPORT = 500  # characters
_POLLED = str(LEGACY_TABLES.relative_to(PROC)), sysctl_file(BRIDGE_FILTER)


class HostChanges:
    """The changes of the calling thread's namespace."""

    def __init__(self) -> None:
        self._notifications: Notifications | None = None
        self._proc = KernelFiles()
        self._polled = self._read_polled()
        try:
            self._notifications = Notifications()
        except OSError as error:
            log.warning("changes of the network are found only every %g s: %s", FULL_INTERVAL, error)

    async def wait(self, timeout: float) -> None:
        """Returns when `take` may find a change, or after `timeout` seconds."""
        notified = [self._notifications.wait()] if self._notifications else []
        await first_of(self._until_files_differ(), sleep_about(timeout), *notified)

    async def _until_files_differ(self) -> None:
        while self._polled == self._read_polled():
            await sleep_about(INTERVAL)

    def _read_polled(self) -> list[str]:
        return list(map(self._proc.read, _POLLED))

    def take(self) -> HostChange:
        """What was changed since the last call."""
        before, self._polled = self._polled, self._read_polled()
        found = self._notifications.take() if self._notifications else HostChange.NONE
        return found if before == self._polled else HostChange.ANY

    def close(self) -> None:
        if self._notifications:
            self._notifications.close()


async def watch_host(
    keepers: Callable[[HostChange], Iterable[Keeper]], report: Callable[[str], None], clock: Clock
) -> None:
    """Runs `watch` for this host until it is cancelled."""
    with contextlib.closing(HostChanges()) as changes:
        await watch(changes, keepers, report, clock)


async def watch(
    changes: HostChanges,
    keepers: Callable[[HostChange], Iterable[Keeper]],
    report: Callable[[str], None],
    clock: Clock,
    sleep: Callable[[float], Awaitable[None]] = sleep_about,
) -> None:
    """Repairs what other programs change in the network, until it is cancelled.

    `keepers` returns those that a change concerns."""
    repairs: deque[float] = deque(maxlen=BURST)
    checked_at, failed = clock.monotonic(), False
    while True:
        await sleep(INTERVAL)
        if not failed:
            await changes.wait(checked_at + FULL_INTERVAL - clock.monotonic())
        change = await asyncio.to_thread(changes.take)
        if failed or clock.monotonic() - checked_at >= FULL_INTERVAL:
            change, checked_at = HostChange.ANY, clock.monotonic()
        if not change:
            continue
        await sleep(SETTLING)
        found, failed = await _repair(keepers(change | await asyncio.to_thread(changes.take)))
        if found:
            log.warning("another program changed the network, which is now restored: %s", "; ".join(found))
            report("; ".join(found)[:MAX_REPORT])
        if found or failed:
            repairs.append(clock.monotonic())
            if len(repairs) == BURST and repairs[-1] - repairs[0] <= WINDOW:
                log.warning("the network needs repairs again and again; the next one waits %g s", PAUSE)
                await sleep(PAUSE)


async def _repair(keepers: Iterable[Keeper]) -> tuple[list[str], bool]:
    """Returns what the keepers repaired, and whether one failed."""
    found, failed = [], False
    for keeper in keepers:
        try:
            found += await keeper()
        except SwarmError as error:
            raise_if_cancelled()
            log.error("cannot restore the network, retrying: %s", error)
            failed = True
    return found, failed
