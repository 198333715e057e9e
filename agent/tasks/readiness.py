"""Watches whether a task can take requests: first its ports (`ports`), then its readiness check.

This begins when the container runs and is healthy. A task that is not ready within its start timeout fails if the managers
gave it a deadline, as in an update. No other task is ever stopped for this.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

from swarm.v1 import types_pb2 as types

from agent.containers.backends import Backends
from agent.containers.health import HealthMonitor
from agent.tasks import events
from agent.tasks.ports import AwaitedPorts, open_ports

MIN_POLL, MAX_POLL = 0.05, 1.0  # seconds between two looks at the ports of a task that is awaited
FIRST_SURVEY = 0.25  # seconds


@dataclass(eq=False)
class Readiness:
    """`listeners` returns None after the container's exit. `awaited` is asked each time, because users may correct a route."""

    backends: Backends
    listeners: Callable[[], Awaitable[list[types.Listener] | None]]
    awaited: Callable[[], AwaitedPorts]
    post: Callable[[events.Event], None]
    timeout: float
    has_deadline: bool
    _posted: events.Event | None = None

    async def watch(self, monitor: HealthMonitor | None, *, was_running: bool) -> None:
        """`was_running`: an earlier agent process has seen the task become ready."""
        began = self.backends.clock.monotonic()
        if not was_running:
            remark, is_passed = await self._wait_for_ports(began)
            if not is_passed:
                return
            if monitor is None:
                self._say(events.BecameReady(remark=remark))
        if monitor is not None and (was_running or await self._wait_for_check(monitor, began)):
            await self._follow(monitor)

    async def _wait_for_ports(self, began: float) -> tuple[str, bool]:
        """Returns what is wrong with the port of a route, and whether the task may run."""
        known, changed_at = None, began
        while (awaited := self.awaited()) and (listeners := await self.listeners()) is not None:
            now = self.backends.clock.monotonic()
            if listeners != known:
                known, changed_at = listeners, now
            problem, is_late = awaited.problem(listeners), now - began >= self.timeout
            if not problem or awaited.is_excused(listeners, now - changed_at, is_late=is_late):
                return problem if awaited.is_routed else "", True
            if is_late:
                self._say(events.NeverReady(self._overdue(problem)))
                break
            if now - began >= MAX_POLL:  # a quick start needs no explanation
                self._say(events.NotReady(f"{problem}; waiting up to {self.timeout:g} s"))
            await self.backends.sleep(min(MAX_POLL, max(MIN_POLL, (now - began) / 10)))
        return "", not awaited

    async def _wait_for_check(self, monitor: HealthMonitor, began: float) -> bool:
        while not (result := await monitor.next_probe()).healthy:
            if not 0 < self.timeout <= self.backends.clock.monotonic() - began:
                self._say(events.NotReady(result.summary))
            elif self.has_deadline:
                self._say(events.NeverReady(self._overdue(result.summary)))
                return False
            elif not (isinstance(self._posted, events.NotReady) and self._posted.error):
                self._say(events.NotReady(result.summary, self._overdue(result.summary)))
        self._say(events.BecameReady(is_checked=True))
        return True

    async def _follow(self, monitor: HealthMonitor) -> None:
        """Reports only changes of the state: a check's output may differ each time, and each status is a Raft entry."""
        while True:
            before, result = monitor.state, await monitor.next_probe()
            if monitor.state != before:
                self._say(events.BecameReady(is_checked=True) if result.healthy else events.NotReady(result.summary))

    def _overdue(self, problem: str) -> str:
        return f"not ready after {self.timeout:g} s (--start-timeout, x-start-timeout): {problem}"

    def _say(self, event: events.Event) -> None:
        if event != self._posted:
            self._posted = event
            self.post(event)

    async def survey(self) -> AsyncIterator[list[int]]:
        """Yields the open ports of a running task when they change, for its successors.

        It ends with the start timeout, because no successor would wait longer. Once it has found a port, it looks rarely."""
        age, known = 0.0, list[int]()
        while (listeners := await self.listeners()) is not None:
            if (ports := open_ports(listeners)) and ports != known:
                yield (known := ports)
            if age >= self.timeout:
                return
            delay = min(self.timeout - age, max(MAX_POLL, 7 * age) if known else max(FIRST_SURVEY, age / 3))
            await asyncio.sleep(delay)
            age += delay
