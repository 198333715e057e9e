"""Health checks: the pure decision, and the monitor that runs the check in the container.

A container is healthy after its first success, and unhealthy after `retries` failures in a row. Failures in the start
period do not count.

Unlike Docker, we probe early and often during the first interval, and count only successes there. So a container that
is ready after 300 ms serves at once. A slow one still has its whole first interval.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, SwarmError
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import HealthProbe

from agent.containers.settings import HealthCheck
from agent.containers.url_checks import check_url
from agent.runtime.interface import ContainerPhase, ExecResult, Paused, Runtime, TimedOut

EARLY_PROBES = (0.1, 0.2, 0.4, 0.8, 1.6, 3.2)  # seconds between the first probes; then the start interval applies
MAX_SUMMARY = 300  # characters of a failed check's output in a task's status
MAX_OUTPUT = 4096  # characters of a probe's output that `inspect` shows
_STATES = {None: types.HEALTH_STATE_STARTING, True: types.HEALTH_STATE_HEALTHY, False: types.HEALTH_STATE_UNHEALTHY}


@dataclass(frozen=True)
class ProbeResult:
    healthy: bool
    summary: str = ""  # one line
    probe: HealthProbe = field(default_factory=HealthProbe)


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


class HealthMonitor:
    """Probes one container. `known_healthy`: it was healthy before the agent restarted."""

    def __init__(
        self,
        container_id: str,
        check: HealthCheck,
        runtime: Runtime,
        clock: Clock,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
        *,
        known_healthy: bool = False,
    ) -> None:
        self._id, self._check, self._runtime, self._clock, self._sleep = container_id, check, runtime, clock, sleep
        self._tracker = HealthTracker(check, clock.monotonic(), True if known_healthy else None)

    @property
    def state(self) -> types.HealthState.ValueType:
        return _STATES[self._tracker.healthy]

    @property
    def failures(self) -> int:
        """Consecutive failures that count."""
        return self._tracker.failures

    async def next_probe(self) -> ProbeResult:
        """Waits until a probe is due, runs it and updates `state`."""
        while True:
            await self._sleep(self._tracker.wait(self._clock.monotonic()))
            began = self._clock.monotonic()
            with suppress(Paused):  # a frozen container says nothing about its health
                result = await self._probe()
                self._tracker = self._tracker.after(result, began)
                return result

    async def _probe(self) -> ProbeResult:
        """Runs the check once.

        Exit code 0 means healthy. A check that takes too long or cannot run is a failure with that reason."""
        check, probe = self._check, HealthProbe(started_at=timestamp(self._clock.wall()), exit_code=-1)
        try:
            async with asyncio.timeout(check.timeout + 1.0):
                done = await self._run()
            probe.exit_code, probe.output = done.exit_code, done.output.decode(errors="replace")[-MAX_OUTPUT:]
            summary = _summary(done.output) or f"the check exited with code {done.exit_code}"
        except Paused:
            raise
        except (TimeoutError, DeadlineExceeded) as error:
            summary = f"the check did not finish within {check.timeout:g} s"
            if isinstance(error, TimedOut) and error.output:
                probe.output = f"{summary}: {error.output.decode(errors='replace')[-MAX_OUTPUT:]}"
        except SwarmError as error:
            summary = str(error)[:MAX_SUMMARY]
        except OSError as error:  # the host is short of memory, processes or descriptors
            summary = f"the check could not be run: {error}"[:MAX_SUMMARY]
        probe.output = probe.output or (summary if probe.exit_code else "")
        probe.ended_at.CopyFrom(timestamp(self._clock.wall()))
        return ProbeResult(probe.exit_code == 0, summary, probe)

    async def _run(self) -> ExecResult:
        check = self._check
        if not check.url:
            return await self._runtime.exec(self._id, check.arguments, timeout=check.timeout)
        pid = await self._pid()
        try:
            return await asyncio.wait_for(check_url(pid, check.url), check.timeout)
        except TimeoutError:
            await self._pid()  # it may have been frozen meanwhile
            raise

    async def _pid(self) -> int:
        state = await self._runtime.state(self._id)
        if state is None or state.phase is not ContainerPhase.RUNNING:
            raise FailedPrecondition("the container does not run")
        if state.paused:
            raise Paused("the container is frozen")
        return state.pid


def _summary(output: bytes) -> str:
    """One line: the first and the last line that the check printed. A usage message begins with the error, a traceback ends
    with it."""
    lines = [" ".join(line.split()) for line in output.decode(errors="replace").splitlines() if line.strip()]
    separator = " … " if len(lines) > 2 else " "
    return separator.join(line[: MAX_SUMMARY // 2] for line in (lines[:1] + lines[1:][-1:]))
