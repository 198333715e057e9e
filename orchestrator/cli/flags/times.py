"""Parses the times of flags such as `--since`, `--until` and `--at`."""

from __future__ import annotations

from datetime import UTC, datetime

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.quantities import duration


def moment(text: str | None, where: str, now: float) -> Timestamp | None:
    """A time (RFC 3339, or seconds since the epoch), or how long ago. Raises InvalidArgument."""
    if text is None:
        return None
    try:
        return timestamp(float(text))
    except ValueError:
        pass
    try:
        found = datetime.fromisoformat(text.replace(" UTC", "Z"))  # as `status` writes it
        return timestamp((found if found.tzinfo else found.astimezone()).astimezone(UTC).timestamp())
    except (ValueError, OverflowError):
        pass
    try:
        span = duration(text, where)
    except InvalidArgument as error:
        raise InvalidArgument(
            f"{where} {text!r} is neither a time nor an age: write 2026-01-31T12:00:00Z or 10m"
        ) from error
    return timestamp(now - seconds_of(span))
