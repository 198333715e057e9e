"""Parses durations, sizes and CPUs: `1h30m`, `512m`, `0.5`. `wording` does the reverse. Pure.

`where` is the name of the flag, for the error.
"""

import re
from typing import TYPE_CHECKING

from google.protobuf.duration_pb2 import Duration

from swarm.basics.errors import InvalidArgument
from swarm.text.escaping import MAX_QUOTED, quoted

if TYPE_CHECKING:
    from decimal import Decimal

_NANOS = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,
    "ms": 1_000_000,
    "s": 1_000_000_000,
    "m": 60_000_000_000,
    "h": 3_600_000_000_000,
    "d": 86_400_000_000_000,
}
_TERM = re.compile(r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)(ns|us|µs|ms|s|m|h|d)")
_MAX_NANOS = 100 * 365 * _NANOS["d"]

_SIZE = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([bkmgtp]?)(?:ib|b)?", re.IGNORECASE)
_BYTES = {"": 1, "b": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40, "p": 1 << 50}
_MAX_INT64 = (1 << 63) - 1


def duration(text: str, where: str) -> Duration:
    """Parses a duration with units (ns, us, ms, s, m, h, d). Only 0 needs no unit."""
    word = _word(text, where)
    nanos = 0
    if word != "0":
        position = 0
        for term in _TERM.finditer(word):
            if term.start() != position:
                break
            nanos += int(_exact(term[1]) * _NANOS[term[2]])
            position = term.end()
        if not word or position != len(word):
            hint = f"; {word} seconds are written {word}s, and days {word}d" if _is_number(word) else ""
            raise InvalidArgument(f"{where} {text!r} is not a duration: write it as 500ms, 10s, 1h30m or 7d{hint}")
    if nanos > _MAX_NANOS:
        raise InvalidArgument(f"{where} {text!r} is too long: at most 100 years")
    return Duration(seconds=nanos // 10**9, nanos=nanos % 10**9)


def _word(text: str, where: str) -> str:
    """Strips the text of a quantity, and refuses a long one.

    Parsing it would take much time, and its error would repeat it."""
    if len(text) > MAX_QUOTED:
        raise InvalidArgument(f"{where} {quoted(text)} has {len(text):,} characters: write at most {MAX_QUOTED}")
    return text.strip()


def _exact(number: str) -> Decimal:
    """Parses a decimal number exactly; NaN if it is no number."""
    from decimal import Decimal, InvalidOperation  # daemons rarely parse quantities

    try:
        return Decimal(number)
    except InvalidOperation:
        return Decimal("NaN")


def byte_count(text: str, where: str) -> int:
    """Parses `1073741824`, `512m` or `1.5GiB` into bytes. Like in Docker, all units are powers of 1024."""
    match = _SIZE.fullmatch(_word(text, where))
    if match is None:
        raise InvalidArgument(f"{where} {text!r} is not a size: write it in bytes or as 64k, 512m or 2g")
    count = int(_exact(match[1]) * _BYTES[match[2].lower()])
    if count > _MAX_INT64:
        raise InvalidArgument(f"{where} {text!r} is too large; it must fit into 63 bits")
    return count


def nano_cpus(text: str, where: str) -> int:
    """Parses `0.5` or `2` into billionths of a CPU."""
    value = _exact(_word(text, where))
    if not value.is_finite() or value < 0:
        raise InvalidArgument(f"{where} {text!r} is not a number of CPUs: write it as 0.5 or 2")
    if value > _MAX_INT64 // 10**9:
        raise InvalidArgument(f"{where} {text!r} is too many CPUs")
    nano = value * 10**9
    if nano != int(nano):
        raise InvalidArgument(f"{where} {text!r} is too precise: at most nine digits after the point")
    return int(nano)


def count(text: str, where: str, maximum: int = 2**63 - 1) -> int:
    """Parses a whole number that is not negative."""
    if not re.fullmatch(r"[0-9]+", _word(text, where)):
        raise InvalidArgument(f"{where} {text!r} is not a number: write a whole number that is not negative")
    value = int(text)
    if value > maximum:
        raise InvalidArgument(f"{where} {text} is out of range: at most {maximum}")
    return value


def truth(text: str, where: str) -> bool:
    """Parses a boolean, with the same words as Docker."""
    word = _word(text, where).lower()
    if word in ("true", "t", "1"):
        return True
    if word in ("false", "f", "0"):
        return False
    raise InvalidArgument(f"{where} {text!r} is neither true nor false")


def _is_number(word: str) -> bool:
    return re.fullmatch(r"[0-9]+(\.[0-9]*)?", word) is not None
