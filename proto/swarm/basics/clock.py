"""Clocks are passed in as arguments: only the outermost code reads the system's time.

`wall` is the time that users see (seconds since the epoch, UTC); `monotonic` measures waits.
"""

import time
from datetime import UTC, datetime
from typing import Protocol

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

MAX_SKEW = 5.0  # seconds by which two clocks may differ and still agree
TOLERANCE = 60.0  # seconds; a smaller error of a clock only shifts waits a little, and is not repaired


class Clock(Protocol):
    def wall(self) -> float: ...

    def monotonic(self) -> float: ...


class SystemClock:
    def wall(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()


def is_ahead(at: float, now: float) -> bool:
    """Whether the time of an event lies so far in the future that a clock must be wrong, or must have been."""
    return at > now + TOLERANCE


def timestamp(seconds: float) -> Timestamp:
    """Seconds since the epoch → Timestamp."""
    whole = int(seconds // 1)
    return Timestamp(seconds=whole, nanos=int((seconds - whole) * 1e9))


def seconds_of(value: Timestamp | Duration) -> float:
    """Timestamp or Duration → seconds."""
    return float(value.seconds) + value.nanos / 1e9


def duration(seconds: float) -> Duration:
    """Seconds → Duration."""
    whole = int(seconds)
    return Duration(seconds=whole, nanos=int((seconds - whole) * 1e9))


def rfc3339(seconds: int, nanos: int) -> str:
    """Writes a time as `2026-01-31T12:00:00.5Z`. A whole second has no fraction."""
    whole, _, fraction = rfc3339_fixed(seconds, nanos)[:-1].partition(".")
    fraction = fraction.rstrip("0")
    return f"{whole}.{fraction}Z" if fraction else f"{whole}Z"


def rfc3339_fixed(seconds: int, nanos: int) -> str:
    """Writes a time as `2026-01-31T12:00:00.500000000Z`, so that log lines are equally long and sort by time."""
    return f"{datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix('+00:00')}.{nanos:09d}Z"
