"""Polls HAProxy's counters. They start at 0 with each reload, so the meter works with their increases."""

import asyncio
import logging
import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import sleep_about
from swarm.monitoring import table
from swarm.monitoring.exposition import Histogram, Page
from swarm.rules.traffic import BOUNDS, MAX_WINDOW, bucket_range
from swarm.specs.https.routes import route_name
from swarm.v1.traffic_pb2 import Responses, ServiceTraffic, Traffic

from agent.proxy.snapshot import ProxySnapshot, backend_name
from agent.proxy.traffic import counters
from agent.proxy.traffic.counters import Series

log = logging.getLogger(__name__)

STEP = 5.0  # seconds between two readings
FINE_STEP = 1.0  # the same during a release, because that is judged within seconds
MAX_AGE = 0.5  # seconds for which a reading serves further callers


class _Route(NamedTuple):
    service_id: str
    service_name: str
    name: str


@dataclass
class _Step:
    """The responses of one service in a short time. The keys have route name, task id, revision id, class and bucket."""

    began: float
    ended: float
    counts: Counter[tuple[str, str, str, int, int]]


class Proxy(Protocol):
    """What the meter needs of `agent.proxy.proxy.Proxy`, whose configuration imports this directory."""

    snapshot: ProxySnapshot | None
    changed: Pulse
    before_reload: list[Callable[[], Awaitable[None]]]

    @property
    def pid(self) -> int: ...

    async def ask(self, command: str) -> str: ...


class Meter:
    def __init__(self, proxy: Proxy, clock: Clock) -> None:
        self._proxy, self._clock = proxy, clock
        self._lock = asyncio.Lock()
        self._born = clock.monotonic()
        self._read_at = -math.inf
        self._pid = 0
        self._last: dict[Series, int] = {}
        self._snapshot: ProxySnapshot | None = None
        self._routes: dict[str, _Route] = {}  # by backend
        self._revisions: dict[str, str] = {}  # by task id
        self._releasing: set[str] = set()  # ids of the services with two revisions
        self._watched_until = -math.inf  # the leader asks for short windows while it judges a backend
        self._steps: dict[str, deque[_Step]] = {}  # by service id, the oldest first
        self._totals: dict[str, Responses] = {}  # by backend
        self._untaken: dict[str, Responses] = {}  # by service id
        proxy.before_reload.append(self.read)

    async def run(self) -> None:
        while True:
            await self.read(MAX_AGE)
            await self._proxy.changed.wait_until(lambda: self._proxy.snapshot)
            await sleep_about(FINE_STEP if self._releasing or self._clock.monotonic() < self._watched_until else STEP)

    async def read(self, max_age: float = 0.0) -> None:
        """Adds what HAProxy has counted since the last reading, unless that is younger than `max_age` seconds."""
        async with self._lock:
            now = self._clock.monotonic()
            if now - self._read_at < max_age:
                return
            self._learn(self._proxy.snapshot)
            try:
                self._add(await self._increase(), now)
            except SwarmError as error:  # the next reading includes these responses
                log.debug("cannot read the proxy's counters: %s", error)
            self._read_at = now
            self._forget(now)

    async def traffic(self, seconds: float, service_ids: Collection[str] = ()) -> Traffic:
        """The responses of the last `seconds`. A step counts if its middle is within them."""
        if seconds < STEP:
            self._watched_until = self._clock.monotonic() + 2 * STEP
        await self.read(MAX_AGE)
        now, seconds = self._clock.monotonic(), min(seconds, MAX_WINDOW)
        found = Traffic(seconds=min(seconds, now - self._born))
        for service_id in list(service_ids or self._steps):
            steps = [step for step in self._steps.get(service_id, ()) if (step.began + step.ended) / 2 >= now - seconds]
            if steps:
                _sum(steps, found.services[service_id])
                await asyncio.sleep(0)
        return found

    async def take_responses(self) -> dict[str, Responses]:
        """The responses since the last call, by service id."""
        await self.read(MAX_AGE)
        taken, self._untaken = self._untaken, {}
        return taken

    def proxies(self) -> int:
        """How many proxies share the requests, this one included. 0 if this node counts none."""
        return 0 if self._proxy.snapshot is None else max(1, self._proxy.snapshot.settings.proxies)

    async def add_metrics(self, page: Page) -> None:
        """Adds the totals of the routes that exist."""
        await self.read(MAX_AGE)
        if self._snapshot is not None:
            page.add(table.PROXY_UP, bool(self._proxy.pid))
        for backend, route in self._routes.items():
            responses = self._totals.get(backend) or Responses()
            for digit in sorted({2, 3, 4, 5, *responses.classes}):  # `rate()` misses a series' first value
                page.add(
                    table.ROUTE_RESPONSES, responses.classes.get(digit, 0), route.service_name, route.name, f"{digit}xx"
                )
            page.put(table.ROUTE_LATENCY, _histogram(responses), route.service_name, route.name)

    def _learn(self, snapshot: ProxySnapshot | None) -> None:
        if snapshot is self._snapshot:
            return
        self._snapshot = snapshot
        services, endpoints = (snapshot.services, snapshot.endpoints) if snapshot else ((), ())
        self._routes = {
            backend_name(service.id, route): _Route(service.id, service.name, route_name(route))
            for service in services
            for route in service.routes
        }
        self._totals = {backend: total for backend, total in self._totals.items() if backend in self._routes}
        counting = {series.task_id for series in self._last}  # a task may still respond after its endpoint is gone
        self._revisions = {id_: revision for id_, revision in self._revisions.items() if id_ in counting}
        self._revisions |= {endpoint.task_id: endpoint.revision_id for endpoint in endpoints}
        revisions = Counter(id_ for id_, _ in {(each.service_id, each.revision_id) for each in endpoints})
        self._releasing = {service.id for service in services if revisions[service.id] > 1}

    async def _increase(self) -> Counter[Series]:
        """How much HAProxy's counters have grown since the last call. Raises SwarmError."""
        pid = self._proxy.pid
        if not pid or self._snapshot is None:
            return Counter()
        if not self._pid:
            self._last = await self._baseline()
        before = self._last if self._pid in (0, pid) else {}
        found = counters.without_dips(before, counters.parse_tables(await self._proxy.ask(counters.SHOW_TABLES)))
        if any(number != before.get(series) for series, number in found.items()):
            found |= counters.parse_servers(await self._proxy.ask(counters.SHOW_SERVERS))
        else:  # the statistics of all servers are long, and cannot have changed
            found |= {series: number for series, number in before.items() if series.task_id and not series.bucket}
        if pid != self._proxy.pid:  # the answers may be of either process
            return Counter()
        self._pid, self._last = pid, found
        return counters.increase(before, found)

    async def _baseline(self) -> dict[Series, int]:
        """What an adopted process has counted for an earlier `swarmd`, at unknown times. Raises SwarmError."""
        if counters.parse_uptime(await self._proxy.ask(counters.SHOW_INFO)) < self._clock.monotonic() - self._born:
            return {}
        tables = counters.parse_tables(await self._proxy.ask(counters.SHOW_TABLES))
        return tables | counters.parse_servers(await self._proxy.ask(counters.SHOW_SERVERS))

    def _add(self, increase: Counter[Series], now: float) -> None:
        for (backend, task_id, status_class, bucket), number in increase.items():
            route = self._routes.get(backend)
            if route is None:
                continue
            is_cause = bool(task_id) and not bucket  # the route has this response already, as one of the proxy
            key = "" if is_cause else route.name, task_id, self._revisions.get(task_id, ""), status_class, bucket
            self._step(route.service_id, now).counts[key] += number
            if not is_cause and status_class != counters.CLOSED:
                _count(self._totals.setdefault(backend, Responses()), status_class, bucket, number)
                _count(self._untaken.setdefault(route.service_id, Responses()), status_class, bucket, number)

    def _step(self, service_id: str, now: float) -> _Step:
        """The step that ends now. Frequent readings share one, which bounds the memory."""
        steps = self._steps.setdefault(service_id, deque())
        length = FINE_STEP if service_id in self._releasing or now < self._watched_until else STEP
        if not steps or (steps[-1].ended != now and now - steps[-1].began > length):
            steps.append(_Step(max(self._read_at, now - STEP), now, Counter()))
        steps[-1].ended = now
        return steps[-1]

    def _forget(self, now: float) -> None:
        for service_id, steps in list(self._steps.items()):
            while steps and steps[0].ended < now - MAX_WINDOW:
                steps.popleft()
            if not steps:
                del self._steps[service_id]


def _sum(steps: list[_Step], into: ServiceTraffic) -> None:
    counts: Counter[tuple[str, str, str, int, int]] = Counter()
    for step in steps:
        counts.update(step.counts)
    for (route, task_id, revision_id, status_class, bucket), number in counts.items():
        if status_class == counters.CLOSED:
            into.closed += number
            continue
        for sums, key in ((into.routes, route), (into.tasks, task_id), (into.revisions, revision_id)):
            if key:
                _count(sums[key], status_class, bucket, number)


def _histogram(responses: Responses) -> Histogram:
    """The latencies of the responses as a histogram. Each response counts with the middle of its bucket."""
    histogram = Histogram([bound / 1000 for bound in BOUNDS])
    for bound, number in responses.latency.items():
        histogram.observe(sum(bucket_range(bound)) / 2 if bound in BOUNDS else 2 * BOUNDS[-1] / 1000, number)
    return histogram


def _count(responses: Responses, status_class: int, bucket: int, number: int) -> None:
    responses.classes[status_class] += number
    if bucket:
        responses.latency[bucket] += number
