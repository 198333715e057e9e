"""Health checks: the pure decision, and the loop that runs the check in the container.

A container is healthy after its first success, and unhealthy after `retries` failures in a row. Failures in the start
period do not count.

Unlike Docker, we probe early and often during the first interval, and count only successes there. So a container that
is ready after 300 ms serves at once. A slow one still has its whole first interval.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from swarm.clock import Clock
from swarm.errors import DeadlineExceeded, SwarmError

from agent.containers.settings import HealthCheck
from agent.runtime.interface import Paused

EARLY_PROBES = (0.1, 0.2, 0.4, 0.8, 1.6, 3.2)  # seconds between the first probes; then the start interval applies
MAX_OUTPUT = 300  # characters of a failed check's output that users see


@dataclass(frozen=True)
class ProbeResult:
    healthy: bool
    output: str = ""
    skipped: bool = False  # the container was frozen, which says nothing about its health


@dataclass(frozen=True)
class HealthTracker:
    """The known health of a container. Immutable: `after` returns the next state."""

    check: HealthCheck
    started_at: float
    healthy: bool | None = None  # None: not known yet
    failures: int = 0
    probes: int = 0

    def after(self, result: ProbeResult, started_at: float) -> HealthTracker:
        """The state after a probe that began at `started_at`."""
        if result.healthy:
            return self._with(True, 0)
        if self.healthy is None and started_at - self.started_at < self._grace:
            return self._with(None, 0)
        failures = self.failures + 1
        return self._with(False if failures >= self.check.retries else self.healthy, failures)

    def _with(self, healthy: bool | None, failures: int) -> HealthTracker:
        return HealthTracker(self.check, self.started_at, healthy, failures, self.probes + 1)

    @property
    def _grace(self) -> float:
        return max(self.check.start_period, self.check.interval)

    def wait(self, now: float) -> float:
        """Seconds until the next probe."""
        if self.healthy is not None or now - self.started_at >= self._grace:
            return self.check.interval
        usual = min(self.check.start_interval, self.check.interval)
        early = EARLY_PROBES[self.probes] if self.probes < len(EARLY_PROBES) else usual
        return min(early, usual, self.started_at + self._grace - now)


async def watch(
    check: HealthCheck,
    probe: Callable[[], Awaitable[ProbeResult]],
    clock: Clock,
    tell: Callable[[bool, str], None],
    failed: Callable[[], None] = lambda: None,
    *,
    known_healthy: bool = False,
    to_the_end: bool = False,
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
) -> None:
    """Probes until it is cancelled or the container is unhealthy; with `to_the_end` also after that. Calls `tell` at each
    change, and `failed` after each failure that counts."""
    tracker = HealthTracker(check, clock.monotonic(), True if known_healthy else None)
    while True:
        await sleep(tracker.wait(clock.monotonic()))
        began = clock.monotonic()
        result = await probe()
        if result.skipped:
            continue
        before, tracker = tracker.healthy, tracker.after(result, began)
        if tracker.failures:
            failed()
        if tracker.healthy is not None and tracker.healthy != before:
            tell(tracker.healthy, result.output)
        if tracker.healthy is False and not to_the_end:
            return


async def probe_container(
    execute: Callable[[tuple[str, ...], float], Awaitable[tuple[int, bytes]]], check: HealthCheck
) -> ProbeResult:
    """Runs one probe. Exit code 0 means healthy. A check that takes too long or cannot run is a failure with that
    reason."""
    try:
        async with asyncio.timeout(check.timeout + 1.0):
            exit_code, output = await execute(check.arguments, check.timeout)
    except (TimeoutError, DeadlineExceeded):
        return ProbeResult(False, f"the check did not end within {check.timeout:g} s")
    except Paused as error:
        return ProbeResult(False, str(error), skipped=True)
    except SwarmError as error:
        return ProbeResult(False, str(error)[:MAX_OUTPUT])
    except OSError as error:  # the host is short of memory, processes or descriptors
        return ProbeResult(False, f"the check could not be run: {error}"[:MAX_OUTPUT])
    return ProbeResult(exit_code == 0, _summary(output) or f"the check ended with exit code {exit_code}")


def _summary(output: bytes) -> str:
    """One line: the first and the last line that the check printed. A usage message begins with the error, a traceback ends
    with it."""
    lines = [" ".join(line.split()) for line in output.decode(errors="replace").splitlines() if line.strip()]
    separator = " … " if len(lines) > 2 else " "
    return separator.join(line[: MAX_OUTPUT // 2] for line in (lines[:1] + lines[1:][-1:]))
