"""Watches whether a task can take requests: first its ports (`ports`), then its `route_checks`, then its readiness check.

This begins when the container runs and is healthy. A task that is not ready within its start timeout fails only if it *has
a deadline*. The managers give it one in an update. Any other task keeps running.

A database may be converting or recovering its files. So unless the user has set its start timeout, it may take any time to
open a port, and is never stopped for being late. If it listens but does not become ready in time, its task reports an error,
which fails the update.

Other programs may be converting their files too. So each write of data restarts a task's start timeout, up to a limit.

A *route* forwards the HTTP requests for a domain to a service. A *first deployment* is the one that creates a service.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, replace
from math import inf

from swarm.specs.containers.health import DEFAULT_START_TIMEOUT, start_timeout
from swarm.specs.storage.roles import has_no_start_timeout
from swarm.v1 import types_pb2 as types

from agent.containers.backends import Backends
from agent.containers.health import HealthMonitor
from agent.tasks import events
from agent.tasks.ports import AwaitedPorts, open_ports

MIN_POLL, MAX_POLL = 0.05, 1.0  # seconds between two looks at the ports of a task that is awaited
ROUTE_POLL = 2.0  # seconds between two route checks
MAX_READY_TIME_POLL = 0.25  # seconds; writes this soon after a port opens may be attributed to the task's start
FIRST_PORT_SCAN_DELAY = 0.25  # seconds
MAX_TIMEOUTS = 10  # after so many start timeouts, the wait is over although the task still writes


def task_start_timeout(task: types.Task, spec: types.ServiceSpec) -> float:
    """The spec's start timeout in seconds, or a longer one that the managers gave the task. 0 if the spec turns it off."""
    timeout = start_timeout(spec)
    return timeout and max(timeout, task.expected.least_timeout)


def is_database_without_start_timeout(task: types.Task, spec: types.ServiceSpec) -> bool:
    """Whether the task may take any time to open a port: it runs a database, and its spec sets no start timeout."""
    return has_no_start_timeout(task) and not spec.task.container.HasField("start_timeout")


def is_start_timeout_over(timeout: float, age: float, since_write: float) -> bool:
    """Whether the start timeout is over. Each write of data restarts the timeout, up to MAX_TIMEOUTS timeouts in all.

    `age` is the seconds since the wait began, and `since_write` the seconds since the last write."""
    return min(age, since_write) >= timeout or age >= MAX_TIMEOUTS * timeout


@dataclass(eq=False)
class ReadinessWatcher:
    """Watches whether one task can take requests, and passes each change to `post`.

    `listeners` returns the task's listening sockets, or None after the container's exit. `awaited` returns the ports that
    the task must open. It is called for each poll, because a user may correct a route meanwhile."""

    backends: Backends
    listeners: Callable[[], Awaitable[list[types.Listener] | None]]
    awaited: Callable[[], AwaitedPorts]
    first_deployment_ports: Callable[[], AwaitedPorts]
    route_problem: Callable[[], Awaitable[str]]
    post: Callable[[events.Event], None]
    timeout: float
    has_deadline: bool
    is_database_without_timeout: bool = False
    last_write: Callable[[], float] = lambda: -inf  # of data, by the monotonic clock
    _posted: events.Event | None = None

    async def watch(self, monitor: HealthMonitor | None) -> None:
        """Waits for the task's ports, routes and readiness check, and reports it as ready. Then keeps running that check."""
        began = self.backends.clock.monotonic()
        remark, is_passed = await self._wait_for_ports(began)
        if self.is_database_without_timeout:
            began = self.backends.clock.monotonic()
        if not is_passed or not await self._wait_for_route_checks(began):
            return
        if monitor is None:
            await self._report_ready_and_watch_opening_ports(events.BecameReady(remark=remark), began)
        elif await self._wait_for_readiness_check(monitor, began):
            await self._report_ready_and_watch_opening_ports(events.BecameReady(is_checked=True), began)
            await self._watch_readiness_check(monitor)

    async def resume(self, monitor: HealthMonitor | None, *, was_opening: bool) -> None:
        """Continues to watch a task that became ready under an earlier agent process.

        `was_opening` says that the service's first deployment was still waiting for the task's ports."""
        if monitor is not None:
            await self._watch_readiness_check(monitor)
        elif was_opening:
            await self._report_ready_and_watch_opening_ports(events.BecameReady(), self.backends.clock.monotonic())

    async def _report_ready_and_watch_opening_ports(self, ready: events.BecameReady, began: float) -> None:
        """Reports the task as ready, so that it gets requests.

        In a first deployment, the report also says that ports are still opening, until they are open or the start
        timeout is over."""
        while (awaited := self.first_deployment_ports()) and (listeners := await self.listeners()) is not None:
            of_route = routed.find_closed_port(listeners) if (routed := self.awaited()).is_routed else None
            closed, age = of_route or awaited.find_closed_port(listeners), self.backends.clock.monotonic() - began
            if closed is None or age >= self.timeout:
                ready = replace(
                    ready, remark=closed.describe_problem() if closed else "", is_route_closed=bool(of_route)
                )
                break
            remark = self._append_time_limit(closed.describe_wait()) if age >= MAX_POLL else ""
            self._post_if_changed(replace(ready, remark=remark, is_opening=True))
            await self._sleep_until_next_poll(age)
        self._post_if_changed(ready)

    async def _wait_for_ports(self, began: float) -> tuple[str, bool]:
        """Waits until the task has opened its ports, may run without them, has exited, or has failed its start timeout.

        Returns (remark, whether the task may run). The remark is empty unless the task may run with a route's port closed."""
        known, changed_at = None, began
        while (awaited := self.awaited()) and (listeners := await self.listeners()) is not None:
            now = self.backends.clock.monotonic()
            if listeners != known:
                known, changed_at = listeners, now
            closed, is_over = awaited.find_closed_port(listeners), self._is_timeout_over(began)
            if closed is None:
                return "", True
            if self.is_database_without_timeout and not listeners:
                self._post_if_changed(
                    events.NotReady(f"{closed.describe_wait()}; no start timeout applies, because this is a database")
                )
                await self._sleep_until_next_poll(now - changed_at)
                began = now
                continue
            if awaited.may_run_despite_closed_port(listeners, now - changed_at, is_late=is_over):
                return closed.describe_problem() if awaited.is_routed else "", True
            if is_over and self._report_timeout_and_check_if_failed(closed.describe_problem()):
                break
            if not is_over and now - began >= MAX_POLL:  # a quick start needs no explanation
                self._post_if_changed(events.NotReady(self._append_time_limit(closed.describe_wait())))
            await self._sleep_until_next_poll(now - began)
        return "", not awaited

    def _is_timeout_over(self, began: float) -> bool:
        now = self.backends.clock.monotonic()
        return is_start_timeout_over(self.timeout, now - began, now - self.last_write())

    async def _sleep_until_next_poll(self, age: float) -> None:
        await self.backends.sleep(min(MAX_POLL, max(MIN_POLL, age / 10)))

    async def _wait_for_route_checks(self, began: float) -> bool:
        """Waits until the task answers a request for each of its routes without a 5xx status.

        Returns False if the task fails because its start timeout is over. Only a task of an update has these checks."""
        while problem := await self.route_problem():
            if not self._is_timeout_over(began):
                self._post_if_changed(
                    events.NotReady(self._append_time_limit(f"waiting for its route check to pass: {problem}"))
                )
            elif self._report_timeout_and_check_if_failed(problem):
                return False
            await self.backends.sleep(ROUTE_POLL)
        return True

    async def _wait_for_readiness_check(self, monitor: HealthMonitor, began: float) -> bool:
        """Waits until the readiness check passes. Returns False if the task fails its start timeout."""
        while not (result := await monitor.next_probe()).healthy:
            if not (self.timeout and self._is_timeout_over(began)):
                self._post_if_changed(
                    events.NotReady(f"waiting for its readiness check to pass (last try: {result.summary})")
                )
            elif self._report_timeout_and_check_if_failed(result.summary, may_stop=self.has_deadline):
                return False
        return True

    def _report_timeout_and_check_if_failed(self, problem: str, *, may_stop: bool = True) -> bool:
        """Reports that the start timeout is over. Returns True if the task fails, and False if the wait continues."""
        if may_stop and not self.is_database_without_timeout:
            self._post_if_changed(events.NeverReady(self._timeout_message(problem)))
            return True
        if not (isinstance(self._posted, events.NotReady) and self._posted.error):
            self._post_if_changed(events.NotReady(problem, self._timeout_message(problem)))
        return False

    async def _watch_readiness_check(self, monitor: HealthMonitor) -> None:
        """Runs the readiness check repeatedly, and reports each change between ready and not ready.

        Other results are not reported: a check's output may differ each time, and each status is a Raft entry."""
        while True:
            before, result = monitor.state, await monitor.next_probe()
            if monitor.state != before:
                self._post_if_changed(
                    events.BecameReady(is_checked=True) if result.healthy else events.NotReady(result.summary)
                )

    def _append_time_limit(self, wait: str) -> str:
        return f"{wait}; it may take up to {self.timeout:g} s{self._timeout_suffix_about_writes}"

    def _timeout_message(self, problem: str) -> str:
        limit = f"{self.timeout:g} s{self._timeout_suffix_about_writes}"
        return f"not ready after {limit} (set by --start-timeout or x-start-timeout): {problem}"

    @property
    def _timeout_suffix_about_writes(self) -> str:
        limit = f" since it last wrote data, or {MAX_TIMEOUTS * self.timeout:g} s in all"
        return limit if self.last_write() > -inf else ""

    def _post_if_changed(self, event: events.Event) -> None:
        if event != self._posted:
            self._posted = event
            self.post(event)

    async def has_open_port(self) -> bool:
        return bool(open_ports(await self.listeners() or ()))

    async def wait_for_port_or_check(self, has_passed_check: Callable[[], bool]) -> bool | None:
        """Waits until the task opens any port or passes a check, and returns True.

        Returns False after the start timeout, and None if the container exits."""
        age, began = 0.0, self.backends.clock.monotonic()
        while (listeners := await self.listeners()) is not None:
            if open_ports(listeners) or has_passed_check():
                return True
            if age >= (self.timeout or DEFAULT_START_TIMEOUT) and self._is_timeout_over(began):
                return False
            await asyncio.sleep(delay := min(MAX_READY_TIME_POLL, max(MIN_POLL, age / 20)))
            age += delay
        return None

    async def watch_open_ports(self) -> AsyncIterator[list[int]]:
        """Yields the open ports of a running task whenever they change. The tasks that replace it must open the same ports.

        The polling ends when the start timeout is over, because a replacement could not open a later port in time either.
        The polling slows down once a port is open."""
        age, known = 0.0, list[int]()
        while (listeners := await self.listeners()) is not None:
            if (ports := open_ports(listeners)) and ports != known:
                yield (known := ports)
            if age >= self.timeout:
                return
            delay = min(self.timeout - age, max(MAX_POLL, 7 * age) if known else max(FIRST_PORT_SCAN_DELAY, age / 3))
            await asyncio.sleep(delay)
            age += delay
