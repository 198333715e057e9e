"""Arithmetic on the usage history of a service (`v1/monitoring.proto`). Pure."""

from collections.abc import Iterable

from swarm.rules import traffic
from swarm.v1.monitoring_pb2 import UsagePoint

PERIOD = 60  # seconds that one point stands for
KEPT = 6 * 60  # periods
WHOLE_HOST = "host"  # stands for the id of a service, in the history of a node


def kept_minutes(now: float) -> range:
    """The start of each minute that a history may have."""
    current = int(now) // PERIOD * PERIOD
    return range(current - KEPT * PERIOD, current, PERIOD)


def summed(points: Iterable[UsagePoint]) -> list[UsagePoint]:
    """One point for each period, the oldest first."""
    sums: dict[int, UsagePoint] = {}
    for point in points:
        if point.at not in sums:
            sums[point.at] = UsagePoint(at=point.at)
        total = sums[point.at]
        total.cpu_seconds += point.cpu_seconds
        total.memory_bytes += point.memory_bytes
        if point.HasField("responses"):
            traffic.add(total.responses, point.responses)
    return [sums[at] for at in sorted(sums)]
