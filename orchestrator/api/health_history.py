"""Remembers how healthy each service was in the last hours.

Every manager watches its own copy of the state, so nothing is replicated. It saves changes to a file once a minute, so
that it outlives a restart. What happened while the manager did not run is missing.
"""

import asyncio
import json
import logging
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from swarm.basics.clock import Clock, timestamp
from swarm.concurrency.cancellation import run_shielded
from swarm.host.durable import write_atomically
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import control_pb2

from orchestrator.api.listing import fitting
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.store import Snapshot, Store
from orchestrator.core.store.collector import acyclic
from orchestrator.core.store.threads import run_scan_in_thread_if_large

log = logging.getLogger(__name__)

PERIOD = 60  # seconds that one point stands for
KEPT = 6 * 60  # periods
SAMPLE_INTERVAL = 2.0  # seconds between two samples of a state that keeps changing


@acyclic
class Health(NamedTuple):
    """The health of a service at one moment."""

    desired: int
    healthy: int
    revision: int  # the number of the service's revision
    failing: bool = False  # tasks are missing because of a problem, and not only because they start

    @property
    def severity(self) -> tuple[bool, int]:
        return self.failing, self.desired - self.healthy


@acyclic
class HealthSeries:
    """The health of one service over time.

    A point holds the worst health of its period, so that short failures stay visible. It is valid until the next point."""

    def __init__(self, points: Iterable[tuple[int, Health]] = ()) -> None:
        self._points = deque(points)  # with the number of the period
        self._current: Health | None = None

    def note(self, now: float, health: Health) -> None:
        period = int(now // PERIOD)
        self._settle(period)
        self._current = health
        last = self._points[-1] if self._points else None
        if last is None or (last[0] < period and last[1] != health):
            self._points.append((period, health))
        elif last[0] >= period:
            worst = max(health, last[1], key=lambda each: each.severity)
            self._points[-1] = last[0], worst._replace(revision=health.revision)
        while len(self._points) > 1 and self._points[1][0] <= period - KEPT:
            self._points.popleft()

    def points(self, now: float) -> Iterator[tuple[float, Health]]:
        """The time and health of each point, oldest first."""
        self._settle(int(now // PERIOD))
        for period, health in self._points:
            yield period * PERIOD, health

    def saved(self) -> list[tuple[int, Health]]:
        """The points from which the series can be restored. The current health is the last point."""
        points = list(self._points)
        if self._current is not None and points[-1][1] != self._current:
            points.append((points[-1][0] + 1, self._current))
        return points

    def _settle(self, period: int) -> None:
        """Adds a point if the service has recovered since the last one."""
        if self._current is not None and self._points[-1][0] < period and self._points[-1][1] != self._current:
            self._points.append((self._points[-1][0] + 1, self._current))


class HealthHistory:
    """The series of all services. `file` has those of the previous process."""

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        self._series: dict[str, HealthSeries] = {}
        self._written: int | None = None  # the hash of the file
        self._earlier = {} if file is None else _read(file)  # of services that the store does not have yet

    async def watch(self, store: Store, clock: Clock) -> None:
        """Follows the store until cancelled."""
        snapshot, watch = store.watch()
        with watch:
            while True:
                self._note(await run_scan_in_thread_if_large(snapshot, _health_of), clock.wall())
                await asyncio.sleep(SAMPLE_INTERVAL)
                snapshot = (await watch.next()).snapshot

    async def keep(self) -> None:
        """Updates the file once a minute until cancelled, and then once more."""
        try:
            while True:
                await asyncio.sleep(PERIOD)
                self._earlier.clear()  # by now, the store has all services that still exist
                await run_shielded(asyncio.to_thread(self._write, self._saved()))
        finally:
            await run_shielded(asyncio.to_thread(self._write, self._saved()))

    def _saved(self) -> dict[str, list[tuple[int, Health]]]:
        return {id_: series.saved() for id_, series in (self._earlier | self._series).items()}

    def _write(self, by_service: dict[str, list[tuple[int, Health]]]) -> None:
        data = "".join(f"{json.dumps(each)}\n" for each in by_service.items()).encode()
        if self._file is not None and hash(data) != self._written:
            try:
                write_atomically(self._file, data)
                self._written = hash(data)
            except OSError as error:
                log.warning("the health of the services cannot be kept for the next start: %s", error)

    def observe(self, snapshot: Snapshot, now: float) -> None:
        self._note(_health_of(snapshot), now)

    def _note(self, found: dict[str, Health], now: float) -> None:
        by_service = {id_: self._series.get(id_) or self._earlier.pop(id_, None) or HealthSeries() for id_ in found}
        for id_, health in found.items():
            by_service[id_].note(now, health)
        self._series = by_service

    def response(self, service_ids: Iterable[str], now: float) -> control_pb2.ListServiceHealthResponse:
        """The series of these services, or of all if there are none."""
        found = (_message(id_, self._series[id_], now) for id_ in service_ids or self._series if id_ in self._series)
        return control_pb2.ListServiceHealthResponse(services=fitting(found, len(self._series)))


def _health_of(snapshot: Snapshot) -> dict[str, Health]:
    """The health of each service, by its id."""
    counts, found = TaskCounter(snapshot), {}
    for service in snapshot.services:
        counted = counts.of(service)
        revision = snapshot.revisions.get(service.revision_id)
        failing = counted.healthy < counted.expected and bool(counted.abandoned or counts.problem(service))
        wanted = counted.expected if failing or not is_job(service.spec) else counted.healthy
        found[service.id] = Health(wanted, counted.healthy, 0 if revision is None else revision.number, failing)
    return found


def _read(file: Path) -> dict[str, HealthSeries]:
    """The series in a file. Empty if there is no such file, or if it is damaged."""
    try:
        found = [json.loads(line) for line in file.read_bytes().splitlines()]
        return {
            id_: HealthSeries((period, Health(*health)) for period, health in points) for id_, points in found if points
        }
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError) as error:
        log.warning("the health of the services before this start is lost: %s", error)
        return {}


def _message(service_id: str, series: HealthSeries, now: float) -> control_pb2.ServiceHealth:
    return control_pb2.ServiceHealth(
        service_id=service_id,
        points=[
            control_pb2.HealthPoint(
                at=timestamp(at),
                desired=health.desired,
                healthy=health.healthy,
                revision=health.revision,
                failing=health.failing,
            )
            for at, health in series.points(now)
        ],
    )
