"""Remembers for some hours what this host and each service on it used, and what the proxy counted for it.

The history stays on this host until a manager asks for it, so it causes no traffic. Each minute is appended to a file, so that
it outlives a crash. The file is written anew once an hour.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from google.protobuf.message import DecodeError
from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.host.durable import append, write_atomically
from swarm.monitoring.usage import KEPT, PERIOD, WHOLE_HOST, kept_minutes
from swarm.v1.inside_pb2 import HostUsage
from swarm.v1.monitoring_pb2 import SavedUsage, UsageHistory, UsagePoint
from swarm.v1.traffic_pb2 import Responses

from agent.runtime.interface import Consumption

log = logging.getLogger(__name__)

HOUR = 3600


class Meter(Protocol):
    """What the recorder needs of `agent.proxy.traffic.meter.Meter`."""

    async def take_responses(self) -> Mapping[str, Responses]: ...

    def proxies(self) -> int: ...


class UsageRecorder:
    """Samples the usage of the node's services. `running` returns the service ids of the running tasks, by task id."""

    def __init__(
        self,
        running: Callable[[], Mapping[str, str]],
        stats: Callable[[str], Awaitable[Consumption]],
        meter: Meter,
        host: Callable[[], HostUsage],
        clock: Clock,
        *,
        file: Path,
    ) -> None:
        self._running, self._stats, self._meter, self._clock = running, stats, meter, clock
        self._host, self._file = host, file
        self._cpu_seconds: dict[str, float] = {}  # by task id or WHOLE_HOST, at the last sample
        self._proxies = 0  # at the last sample
        # By hour and service id. A serialized point takes about 20 bytes, and a message many times as much.
        self._hours: dict[int, dict[str, bytes]] = _load(file)
        self._saved_hour: int | None = None  # in which the file was last written whole

    async def run(self) -> None:
        """Samples at each full minute, so that the points of all nodes can be added."""
        await self._next_period()
        await self._sample()  # adopted tasks have used their CPU time at unknown times
        while True:
            await self._next_period()
            began = (round(self._clock.wall() / PERIOD) - 1) * PERIOD
            minute = _serialized(began, await self._sample())
            _add(self._hours, began, minute)
            recent = range((began - KEPT * PERIOD) // HOUR, began // HOUR + 1)
            self._hours = {number: self._hours[number] for number in recent if number in self._hours}
            await run_shielded(asyncio.to_thread(self._save, began, minute))

    def history(self, service_id: str, seconds: float) -> UsageHistory:
        """The points of the last `seconds`; 0 means all."""
        since = self._clock.wall() - (seconds if 0 < seconds < KEPT * PERIOD else KEPT * PERIOD)
        points, recorded = self._points(service_id), self._points(WHOLE_HOST)
        return UsageHistory(
            points=[points[at] for at in sorted(points) if at + PERIOD > since],
            unrecorded=[at for at in kept_minutes(self._clock.wall()) if at not in recorded],
            proxies={at: point.proxies for at, point in recorded.items() if point.HasField("proxies")},
        )

    def _points(self, service_id: str) -> dict[int, UsagePoint]:
        kept = UsageHistory.FromString(b"".join(hour.get(service_id, b"") for hour in self._hours.values()))
        return {point.at: point for point in kept.points}  # a clock that was set back repeats minutes

    async def _next_period(self) -> None:
        """Waits at least half a period: a timer may fire early, and a new daemon first adopts its tasks."""
        now = self._clock.wall()
        await asyncio.sleep((round(now / PERIOD) + 1) * PERIOD - now)

    async def _sample(self) -> Mapping[str, UsagePoint]:
        """The usage since the last sample, by service id."""
        points: dict[str, UsagePoint] = defaultdict(UsagePoint)
        for service_id, responses in (await self._meter.take_responses()).items():
            points[service_id].responses.CopyFrom(responses)
        before, self._cpu_seconds = self._cpu_seconds, {}
        proxies_before, self._proxies = self._proxies, self._meter.proxies()
        with suppress(OSError):
            host = self._host()
            self._cpu_seconds[WHOLE_HOST] = host.cpu_seconds
            cpu_seconds = max(0.0, host.cpu_seconds - before.get(WHOLE_HOST, host.cpu_seconds))
            points[WHOLE_HOST] = UsagePoint(cpu_seconds=cpu_seconds, memory_bytes=host.memory_bytes)
            points[WHOLE_HOST].proxies = max(proxies_before, self._proxies)
        for task_id, service_id in self._running().items():
            try:
                stats = await self._stats(task_id)
            except SwarmError:  # it has just exited
                continue
            self._cpu_seconds[task_id] = stats.cpu_seconds
            points[service_id].cpu_seconds += max(0.0, stats.cpu_seconds - before.get(task_id, 0.0))
            points[service_id].memory_bytes += stats.memory_bytes
            await asyncio.sleep(0)
        return points

    def _save(self, began: int, minute: Mapping[str, bytes]) -> None:
        try:
            if self._saved_hour == began // HOUR:
                append(self._file, SavedUsage(minutes={began: SavedUsage.Hour(histories=minute)}).SerializeToString())
            else:
                hours = {number: SavedUsage.Hour(histories=hour) for number, hour in self._hours.items()}
                write_atomically(self._file, SavedUsage(hours=hours).SerializeToString())
            self._saved_hour = began // HOUR
        except OSError as error:
            self._saved_hour = None
            log.warning("the usage history cannot be saved: %s", error)


def _serialized(began: int, points: Mapping[str, UsagePoint]) -> dict[str, bytes]:
    for point in points.values():
        point.at = began
    return {service_id: UsageHistory(points=[point]).SerializeToString() for service_id, point in points.items()}


def _add(hours: dict[int, dict[str, bytes]], began: int, minute: Mapping[str, bytes]) -> None:
    hour = hours.setdefault(began // HOUR, {})
    for service_id, history in minute.items():
        hour[service_id] = hour.get(service_id, b"") + history


def _load(file: Path) -> dict[int, dict[str, bytes]]:
    """Reads the saved usage by hour. It is empty if the file is missing or damaged."""
    try:
        saved = SavedUsage.FromString(file.read_bytes())
        hours = {number: dict(hour.histories) for number, hour in saved.hours.items()}
        for began, minute in saved.minutes.items():
            _add(hours, began, minute.histories)
        for hour in hours.values():
            UsageHistory.FromString(b"".join(hour.values()))
    except OSError, DecodeError:
        return {}
    return hours
