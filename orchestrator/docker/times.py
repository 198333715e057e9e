"""Times and durations as Docker writes them."""

import math
from datetime import UTC

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import rfc3339
from swarm.specs.syntax.times import parse_time

NEVER = "0001-01-01T00:00:00Z"
_MINUTE, _HOUR, _DAY = 60, 3600, 86400
_DURATIONS = (  # upper bound in seconds, text, length of its unit
    (1, "Less than a second", 1),
    (2, "1 second", 1),
    (_MINUTE, "{} seconds", 1),
    (2 * _MINUTE, "About a minute", 1),
    (_HOUR, "{} minutes", _MINUTE),
    (2 * _HOUR, "About an hour", 1),
    (2 * _DAY, "{} hours", _HOUR),
    (14 * _DAY, "{} days", _DAY),
    (60 * _DAY, "{} weeks", 7 * _DAY),
    (730 * _DAY, "{} months", 30 * _DAY),
    (math.inf, "{} years", 365 * _DAY),
)


def when(moment: Timestamp) -> str:
    return rfc3339(moment.seconds, moment.nanos) if moment.ByteSize() else NEVER


def human_duration(seconds: float) -> str:
    """Writes a duration as Docker does: `About a minute`, `3 hours`."""
    words, unit = next((words, unit) for limit, words, unit in _DURATIONS if seconds < limit)
    return words.format(int(seconds // unit))


def moment(text: str, now: float, where: str = "until") -> Timestamp:
    """Parses a time: `SECONDS.NANOS`, a date, or a duration before `now`. Raises InvalidArgument."""
    return parse_time(text, where, now, UTC)
