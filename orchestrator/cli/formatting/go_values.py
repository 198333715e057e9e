"""Times, durations, file modes and bytes as Docker's client prints them in templates.

The function `json` keeps the values of the API.
"""

import re
import stat
from binascii import a2b_base64
from collections.abc import Container
from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import InvalidArgument

_DURATIONS = (
    *("Delay", "Monitor", "Window", "StopGracePeriod", "Interval", "Timeout", "StartPeriod", "StartInterval"),
    *("HeartbeatPeriod", "NodeCertExpiry"),
)
_BYTES = ("CertIssuerSubject", "CertIssuerPublicKey")
_BASE64 = re.compile(r"(?i)([a-z0-9+/]{4})*([a-z0-9+/]{2}==|[a-z0-9+/]{3}=)?", re.ASCII)
_UTC = re.compile(r"([-0-9]+)T([:0-9]+)(\.[0-9]*[1-9])?\.?0*Z")
_SECOND = 10**9  # nanoseconds
_UNIX_UNITS = {"Unix": _SECOND, "UnixMilli": 10**6, "UnixMicro": 10**3, "UnixNano": 1}


class Time(str):
    """A time in the format of RFC 3339. It prints as `2026-01-31 12:00:00.5 +0000 UTC`."""

    __slots__ = ()

    def __str__(self) -> str:
        return _UTC.sub(r"\1 \2\3 +0000 UTC", self[:])

    def member(self, name: str) -> int | Time:
        """The result of one of Go's methods, as in `{{.CreatedAt.Unix}}`. Raises InvalidArgument."""
        if name == "UTC":
            return self
        if name not in _UNIX_UNITS:
            raise InvalidArgument(
                f"the format names .{name} of a time, which has only .UTC, .{', .'.join(_UNIX_UNITS)}"
            )
        moment = Timestamp()
        moment.FromJsonString(self[:])
        return moment.ToNanoseconds() // _UNIX_UNITS[name]


class Duration(int):
    """A number of nanoseconds that prints as `1m30s` or `500ms`."""

    def __str__(self) -> str:
        if self < _SECOND:
            length, unit = next(each for each in ((10**6, "ms"), (10**3, "µs"), (1, "ns"), (0, "s")) if self >= each[0])
            return f"{_decimal(self, length or 1)}{unit}"
        all_minutes, rest = divmod(self, 60 * _SECOND)
        hours, minutes = divmod(all_minutes, 60)
        start = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
        return f"{start}{_decimal(rest, _SECOND)}s"


class FileMode(int):
    """Permissions that print as `-r--r--r--`."""

    def __str__(self) -> str:
        return stat.filemode(stat.S_IFREG | self)


def _decimal(count: int, unit: int) -> str:
    whole, part = divmod(count, unit)
    return f"{whole}.{str(unit + part)[1:]}".rstrip("0").rstrip(".")


def typed(name: str, value: Any, times: Container[str]) -> Any:
    """The value of the field `name`, with the type that Docker's client gives it."""
    if isinstance(value, str) and name in times:
        return Time(value)
    if isinstance(value, str) and name in _BYTES and _BASE64.fullmatch(value):
        return a2b_base64(value)
    if isinstance(value, int) and value >= 0 and name in _DURATIONS:
        return Duration(value)
    if isinstance(value, int) and 0 <= value <= 0o777 and name == "Mode":
        return FileMode(value)
    return value
