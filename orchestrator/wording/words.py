"""Formats times, sizes and enum values for users."""

import re
import textwrap
from functools import lru_cache

from swarm.specs.images.references import split_reference
from swarm.specs.syntax.wording import cpus, duration, enum_word, memory
from swarm.text.escaping import visible

__all__ = [
    "about", "ago", "cpus", "duration", "enum_word", "memory", "plural", "short_id", "short_image", "shorten", "size",
    "visible", "wrapped",
]  # fmt: skip

MINUTE, HOUR, DAY, WEEK, MONTH, YEAR = 60.0, 3600.0, 86400.0, 604800.0, 2592000.0, 31536000.0

# For each unit: the number of seconds below which it is used, its length in seconds, and its name.
_STEPS: tuple[tuple[float, float, str], ...] = (
    (MINUTE, 1.0, "second"),
    (HOUR, MINUTE, "minute"),
    (2 * DAY, HOUR, "hour"),
    (2 * WEEK, DAY, "day"),
    (2 * MONTH, WEEK, "week"),
    (2 * YEAR, MONTH, "month"),
    (float("inf"), YEAR, "year"),
)


def about(seconds: float) -> str:
    """A duration in words: `5 seconds`, `about a minute`, `3 hours`."""
    if seconds < 1:
        return "less than a second"
    length, unit = next((length, unit) for below, length, unit in _STEPS if seconds < below)
    count = int(seconds // length)
    if count == 1:
        return {"second": "1 second", "minute": "about a minute", "hour": "about an hour"}.get(unit, f"1 {unit}")
    return f"{count} {unit}s"


def ago(seconds: float) -> str:
    """A time in the past: `5 seconds ago`. A time in the future counts as now, because clocks differ."""
    return _ago(max(0.0, seconds) // 1)


@lru_cache(maxsize=256)  # the rows of a long list have few different ages
def _ago(seconds: float) -> str:
    return f"{about(seconds)} ago"


def size(count: float) -> str:
    """A number of bytes with three digits and a decimal unit: `1.23MB`."""
    for unit in ("B", "kB", "MB", "GB", "TB", "PB"):
        if count < 999.5:  # more is rounded to 1000
            return f"{count:.3g}{unit}"
        count /= 1000
    return f"{count:.3g}EB"


def short_id(identity: str, whole: bool = False) -> str:
    """The first 12 characters of an id, without the `sha256:` of an image id."""
    if whole:
        return identity
    return identity.removeprefix("sha256:")[:12]


def short_image(name: str) -> str:
    """An image's name without registry and digest: `registry.example:5000/team/web:1@sha256:…` is `web:1`."""
    return split_reference(name).without_digest.rpartition("/")[2]


def with_short_digests(text: str) -> str:
    """The text with the first 12 digits of each digest."""
    return re.sub(r"(sha256:[0-9a-f]{12})[0-9a-f]{52}", r"\1…", text)


def shorten(text: str, length: int, whole: bool = False) -> str:
    """Shortens the text to one line of at most `length` characters."""
    line = " ".join(text.split())
    return line if whole or len(line) <= length else line[: length - 1] + "…"


def plural(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def wrapped(text: str, width: int) -> list[str]:
    """The lines of a text. Words, `swarmctl` commands and text in backticks stay whole, so that users can paste them."""
    command = r"`[^`]*`|swarmctl (?>'[^']*'|.)*?(?=[,;.`] | \(| (?:shows|says|names|lists) |$)"
    glue = "\N{NO-BREAK SPACE}"
    glued = re.sub(command, lambda found: found[0].replace(" ", glue), text)
    lines = textwrap.wrap(glued, max(width, 1), break_on_hyphens=False, break_long_words=False)
    return [line.replace(glue, " ") for line in lines] or [""]


def short_hash(text: str, *, whole: bool) -> str:
    """The first seven digits of a commit or digest, as Git shows them."""
    return text.rpartition(":")[2][: None if whole else 7]
