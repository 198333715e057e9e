"""Formats values in the same form that flags and Compose files accept. `quantities` does the reverse. Pure."""

from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from google.protobuf.descriptor import EnumDescriptor


def memory(count: int) -> str:
    """Bytes with binary units: `512MiB`."""
    value = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if value < 1024:
            return f"{value:.4g}{unit}"
        value /= 1024
    return f"{value:.4g}TiB"


def cpus(nano: int) -> str:
    """Writes nano-CPUs as CPUs: `1.5` for 1500000000."""
    return f"{nano / 1e9:g}"


def duration(seconds: float) -> str:
    """Writes a duration as flags accept it: `1h30m`, `10s` or `500ms`."""
    milliseconds = round(seconds * 1000)
    if milliseconds <= 0:
        return f"{round(seconds * 1e6)}us" if seconds > 0 else "0s"
    hours, rest = divmod(milliseconds, 3_600_000)
    minutes, rest = divmod(rest, 60_000)
    whole, rest = divmod(rest, 1000)
    words = [f"{count}{unit}" for count, unit in ((hours, "h"), (minutes, "m"), (whole, "s"), (rest, "ms")) if count]
    return "".join(words)


@cache
def enum_word(descriptor: EnumDescriptor, number: int) -> str:
    """The word that flags accept: `on-failure` for RESTART_CONDITION_ON_FAILURE. Empty for the unspecified value."""
    value = descriptor.values_by_number.get(number)
    if value is None:
        return str(number)
    if number == 0:
        return ""
    prefix = descriptor.values_by_number[0].name.removesuffix("UNSPECIFIED")
    return value.name.removeprefix(prefix).lower().replace("_", "-")
