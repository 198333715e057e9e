"""Parses times, to the nanosecond: `2026-01-31T12:00:00.5Z`, `1769860800.5`, or an age such as `10m`. Pure."""

import re
from datetime import UTC, datetime, timedelta, tzinfo

from google.protobuf.timestamp_pb2 import Timestamp

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.quantities import duration
from swarm.text.escaping import quoted

_SECOND = 10**9
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_POSSIBLE = range(-62_135_596_800, 253_402_300_800)  # the seconds of the years 1 to 9999, which a Timestamp holds
_SECONDS = re.compile(r"(-?)([0-9]+)(?:\.([0-9]*))?")
_FRACTION = re.compile(r"(?<=:[0-9]{2})[.,]([0-9]+)")


def parse_time(text: str, where: str, now: float, zone: tzinfo | None) -> Timestamp:
    """Parses a point in time that a user has given.

    `zone` is for a time without one; None is that of this machine. Raises InvalidArgument."""
    nanos = _since_epoch(text)
    if nanos is None:
        nanos = _of_date(text, zone)
    if nanos is None:
        try:
            nanos = int(now * _SECOND) - duration(text, where).ToNanoseconds()
        except InvalidArgument as error:
            raise InvalidArgument(
                f"{where} {quoted(text)} is neither a time nor an age: write 2026-01-31T12:00:00Z or 10m"
            ) from error
    if nanos // _SECOND not in _POSSIBLE:
        raise InvalidArgument(
            f"{where} {quoted(text)} is outside the years 1 to 9999: write seconds since 1970, not milliseconds, "
            "or a time as 2026-01-31T12:00:00Z"
        )
    return Timestamp(seconds=nanos // _SECOND, nanos=nanos % _SECOND)


def _since_epoch(text: str) -> int | None:
    if not (found := _SECONDS.fullmatch(text.strip())):
        return None
    sign, seconds, fraction = found.groups("")
    return (int(seconds[:30]) * _SECOND + _nanos(fraction)) * (-1 if sign else 1)  # `int` refuses very long texts


def _of_date(text: str, zone: tzinfo | None) -> int | None:
    """Parses a date into nanoseconds since the epoch, or returns None.

    `datetime` keeps only microseconds, so it does not get the fraction."""
    fraction = _FRACTION.search(text)
    try:
        found = datetime.fromisoformat(_FRACTION.sub("", text, 1).replace(" UTC", "Z"))  # as `status` writes it
        found = found.replace(tzinfo=found.tzinfo or zone).astimezone(UTC)
    except ValueError, OverflowError:
        return None
    return (found - _EPOCH) // timedelta(microseconds=1) * 1000 + _nanos(fraction[1] if fraction else "")


def _nanos(fraction: str) -> int:
    return int(fraction[:9].ljust(9, "0"))
