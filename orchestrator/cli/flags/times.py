"""Parses the times of flags such as `--since`, `--until` and `--at`."""

import re

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.times import parse_time

_DATE_AS_NUMBER = re.compile(r"(20[0-9]{2})(0[1-9]|1[0-2])([0-3][0-9])(?:[0-9]{4}|[0-9]{6})?")


def moment(text: str | None, where: str, now: float) -> Timestamp | None:
    """A time (RFC 3339, or seconds since the epoch), or how long ago. Raises InvalidArgument."""
    if text is None:
        return None
    if date := _DATE_AS_NUMBER.fullmatch(text):
        raise InvalidArgument(
            f"{where} {text} would mean seconds since 1970: write a date as {'-'.join(date.groups())}"
        )
    return parse_time(text, where, now, zone=None)
