"""Keeps the background loops of a process running. `swarmd` and the manager each have one `Supervisor`.

If a loop raises, the supervisor logs the error, waits, and calls that loop again. The others continue. The failure is a
problem of the node until the loop has run for a while. A loop that returns is done.

So a loop must work when it is called again: it first looks for work that its failed run has left.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import Conflict, OutcomeUnknown, SwarmError, Unavailable, first_error
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff
from swarm.concurrency.task_groups import first_failure
from swarm.text.escaping import one_line
from swarm.v1.types_pb2 import HostProblem

log = logging.getLogger(__name__)

type Loop = Callable[[], Awaitable[object]]
type Errors = tuple[type[Exception], ...]

BACKOFF = Backoff(first=0.2, maximum=30.0)
RECOVERED_AFTER = 60.0  # seconds that a loop must run until its failures are forgotten
MAX_REASON = 200  # characters
ROUTINE = (Unavailable, OutcomeUnknown, Conflict)  # any election can cause these
ROUTINE_FAILURES = 4  # from which they are a problem too


@dataclass
class _Failures:
    """The failures of one loop since it last recovered."""

    since: float
    delays: Iterator[float]
    count: int = 0
    reason: str = ""  # empty while they are routine


class Supervisor:
    """Runs a daemon's loops, and restarts those that fail.

    `program` is `swarmd` or `manager`. `changed` beats when a loop becomes a problem, and when that ends."""

    def __init__(self, program: str, clock: Clock, rng: random.Random) -> None:
        self._program, self._clock, self._rng = program, clock, rng
        self._failures: dict[str, _Failures] = {}
        self.changed = Pulse()

    async def run(self, loops: Mapping[str, Loop], *, fatal: Errors = ()) -> None:
        """Supervises the loops, by their names, until all have returned. A `fatal` error stops them all."""
        async with first_failure() as group:
            for name, loop in loops.items():
                group.create_task(self.supervise(name, loop, fatal=fatal))

    async def supervise(self, name: str, loop: Loop, *, fatal: Errors = ()) -> None:
        """Calls `loop` until it returns. Raises only the `fatal` errors. Users see `name`, which must be unique."""
        try:
            while (error := await self._attempt(name, loop)) is not None:
                cause = first_error(error) if isinstance(error, BaseExceptionGroup) else error
                if isinstance(cause, fatal):
                    raise cause
                delay = self._count(name, cause)
                trace = None if isinstance(cause, SwarmError) else error
                log.error('the loop "%s" failed and restarts in %.1f s: %s', name, delay, cause, exc_info=trace)
                await asyncio.sleep(delay)
        finally:
            self._forget(name)

    def problems(self) -> list[HostProblem]:
        """Reports the failed loops as at most one problem, which names the loop that failed first."""
        failed = [(name, failures) for name, failures in self._failures.items() if failures.reason]
        if not failed:
            return []
        (name, first), *others = failed
        more = f" and {len(others)} more" if others else ""
        return [
            HostProblem(
                kind=f"{self._program}-loop-failed",
                problem=f'had to restart the loop "{name}"{more} of its {self._program}: {first.reason}',
                advice=f"the log of its {self._program} says more; `swarmctl doctor --report FILE` collects it",
                since=timestamp(first.since),
            )
        ]

    async def _attempt(self, name: str, loop: Loop) -> BaseException | None:
        """Runs the loop once, and returns its error."""
        recovery = asyncio.get_running_loop().call_later(RECOVERED_AFTER, self._forget, name)
        try:
            await loop()
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 – gRPC raises the latter for a closed channel
            raise_if_cancelled()
            return error
        finally:
            recovery.cancel()
        return None

    def _count(self, name: str, error: BaseException) -> float:
        """Records a failure. Returns the seconds until the restart."""
        failures = self._failures.setdefault(name, _Failures(self._clock.wall(), BACKOFF.delays(self._rng)))
        failures.count += 1
        if not failures.reason and (failures.count >= ROUTINE_FAILURES or not isinstance(error, ROUTINE)):
            failures.reason = one_line(f"{type(error).__name__}: {error}".removesuffix(": "))[:MAX_REASON]
            self.changed.beat()
        return next(failures.delays)

    def _forget(self, name: str) -> None:
        if (failures := self._failures.pop(name, None)) is not None and failures.reason:
            self.changed.beat()
