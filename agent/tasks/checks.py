"""Runs the health check of one task, and sets up the wait until it can take requests (see the module `readiness`)."""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Protocol

from swarm.basics.clock import seconds_of
from swarm.specs.containers.health import has_check
from swarm.v1 import types_pb2 as types

from agent.containers import settings
from agent.containers.container import Container
from agent.tasks import events
from agent.tasks.closed_ports import ExpectedPorts
from agent.tasks.host import ServiceKey, TaskHost
from agent.tasks.pods import PodReadiness
from agent.tasks.ports import AwaitedPorts
from agent.tasks.readiness import (
    ReadinessWatcher,
    is_database_without_start_timeout,
    is_start_timeout_over,
    task_start_timeout,
)
from agent.tasks.route_checks import RouteChecks


class CheckedTask(Protocol):
    """The attributes of a task's worker that `TaskChecks` reads."""

    task: types.Task
    spec: types.ServiceSpec | None
    container: Container
    pod: PodReadiness

    @property
    def status(self) -> types.TaskStatus: ...

    @property
    def service(self) -> ServiceKey: ...


class TaskNetwork(Protocol):
    """Tells `TaskChecks` the ports on which a task should listen, and the address of a task of the service's old revision."""

    def expected_ports_of(self, task: types.Task) -> ExpectedPorts: ...

    def address_of_old_task(self, task: types.Task, revision_id: str) -> str: ...


class TaskChecks:
    """Runs the health check and the readiness checks of one task.

    `last_write` returns when the task last wrote data. That time and `started_at` use the monotonic clock."""

    def __init__(
        self, worker: CheckedTask, host: TaskHost, network: TaskNetwork, last_write: Callable[[], float]
    ) -> None:
        self._worker, self._host, self._network, self._last_write = worker, host, network, last_write
        self._backends, self._clock = host.backends, host.backends.clock
        self.routes = RouteChecks(
            host.ask_route, lambda revision_id: network.address_of_old_task(worker.task, revision_id)
        )
        self.started_at = self._clock.monotonic()

    def record_start_time(self) -> None:
        self.started_at = self._clock.monotonic()

    def seconds_since_start(self) -> int:
        return round(self._clock.monotonic() - self.started_at)

    @property
    def must_wait_for_readiness(self) -> bool:
        """Whether the task must open a port, pass a readiness check or wait for sidecars before it is ready."""
        is_awaited = bool(self._worker.task.sidecars or self._awaited_ports() or self._first_deployment_ports())
        return self._worker.spec is not None and (is_awaited or has_check(self._spec.task.container.readiness))

    async def watch_health(
        self, check: settings.HealthCheck, post: Callable[[events.Event], None], *, known_healthy: bool
    ) -> None:
        """Runs the health check repeatedly and posts each change, until the container is unhealthy."""
        worker = self._worker
        monitor = worker.container.health_monitor(check, known_healthy=known_healthy)
        while True:
            before, result = monitor.state, await monitor.next_probe()
            if monitor.failures:
                self._host.counters.failed_probes[worker.service] += 1
                if (
                    worker.task.upgrade.listens
                    and self._may_be_converting_data()
                    and not await self.new_readiness_watcher().has_open_port()
                ):
                    monitor = worker.container.health_monitor(check, known_healthy=False)
                    continue  # failed checks are ignored until it listens
            if monitor.state == types.HEALTH_STATE_UNHEALTHY:
                post(events.BecameUnhealthy(result.summary))
                return
            if monitor.state != before:
                post(events.BecameHealthy())
                await self._wait_for_initial_delay(self._spec.task.container.health)

    async def watch_readiness(self, *, was_running: bool) -> None:
        """Waits until the task is ready, and then posts each change of its readiness.

        `was_running` says that the task was ready before the agent restarted, so the first wait is skipped."""
        worker, container = self._worker, self._spec.task.container
        check = settings.readiness_check(container)
        if not was_running:
            await worker.pod.wait_for_sidecars()
        if not was_running and (delay := seconds_of(container.readiness.delay)):
            worker.pod.update_own_readiness(events.NotReady(f"its readiness check begins {delay:g} s after the start"))
            await self._wait_for_initial_delay(container.readiness)
        monitor = worker.container.health_monitor(check, known_healthy=False) if check else None
        if not was_running:
            await self.new_readiness_watcher().watch(monitor)
        else:  # the managers may have missed the last status
            was_opening = types.TASK_CAUSE_OPENING_PORTS in (worker.status.cause, worker.task.status.cause)
            await self.new_readiness_watcher().resume(monitor, was_opening=was_opening)

    def new_readiness_watcher(self) -> ReadinessWatcher:
        worker = self._worker

        async def read_listeners() -> list[types.Listener] | None:
            known = worker.container.view.pid if worker.container.is_running else 0
            if known and (found := await self._host.listeners(known)) is not None:
                return found  # asking the runtime would take longer than the look itself
            state = await self._backends.runtime.state(worker.container.id)
            return await self._host.listeners(state.pid) if state is not None and state.pid else None

        return ReadinessWatcher(
            self._backends,
            partial(worker.container.retry, "its ports cannot be read", read_listeners),
            self._awaited_ports,
            self._first_deployment_ports,
            self._find_failing_route,
            worker.pod.update_own_readiness,
            self._start_timeout,
            worker.task.expected.has_deadline,
            self._is_starting_database_without_timeout,
            self._last_write,
        )

    @property
    def _spec(self) -> types.ServiceSpec:
        return self._worker.spec or types.ServiceSpec()

    @property
    def _start_timeout(self) -> float:
        return task_start_timeout(self._worker.task, self._spec)

    @property
    def _is_starting(self) -> bool:
        return self._worker.status.state < types.TASK_STATE_RUNNING

    @property
    def _is_starting_database_without_timeout(self) -> bool:
        """Whether the task is a starting database whose spec names no start timeout. Such a task may take any time."""
        return self._is_starting and is_database_without_start_timeout(self._worker.task, self._spec)

    def _may_be_converting_data(self) -> bool:
        """Whether a new version may still be converting its data files, so that its health check cannot pass yet."""
        now, written_at = self._clock.monotonic(), self._last_write()
        has_time = not is_start_timeout_over(self._start_timeout, now - self.started_at, now - written_at)
        return self._is_starting_database_without_timeout or (self._is_starting and written_at > -inf and has_time)

    async def _wait_for_initial_delay(self, check: types.HealthConfig) -> None:
        if (left := self.started_at + seconds_of(check.delay) - self._clock.monotonic()) > 0:
            await self._backends.sleep(left)

    def _awaited_ports(self) -> AwaitedPorts:
        return AwaitedPorts.of(self._worker.task, self._spec, self._network.expected_ports_of(self._worker.task))

    def _first_deployment_ports(self) -> AwaitedPorts:
        return AwaitedPorts.for_first_deployment(
            self._worker.task, self._spec, self._network.expected_ports_of(self._worker.task)
        )

    async def _find_failing_route(self) -> str:
        awaited, checks = self._awaited_ports(), self._worker.task.expected.route_checks
        return await self.routes.find_failing_route(checks, awaited.address) if awaited.is_routed else ""
