"""Compiles the regular expressions of users with RE2, which has Go's syntax and needs linear time. Python's `re` can need
exponential time."""

from collections.abc import Sequence
from typing import Any

from swarm.basics.errors import InvalidArgument

MAX_PATTERN_SIZE = 10_000  # characters of the patterns, and instructions that RE2 makes of them
MAX_PATTERN_BYTES = 1 << 20  # memory for RE2 to compile and match them


def any_of(patterns: Sequence[str], refused: str) -> Any:
    """An expression that matches if one of the patterns does. Raises InvalidArgument, which begins with `refused`."""
    import re2  # most processes never need it

    too_large = InvalidArgument(f"{refused}: it is too long or too complex; use fewer or simpler patterns")
    if sum(map(len, patterns)) > MAX_PATTERN_SIZE:
        raise too_large
    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, MAX_PATTERN_BYTES
    try:
        compiled = re2.compile(
            patterns[0] if len(patterns) == 1 else "|".join(f"(?:{one})" for one in patterns), options
        )
    except re2.error as error:
        raise InvalidArgument(f"{refused}: {error.args[0].decode(errors='replace')[:200]}") from error
    except UnicodeError as error:
        raise InvalidArgument(f"{refused}: it is not text in UTF-8") from error
    finally:
        re2.purge()  # its own cache would keep 128 patterns
    if compiled.programsize > MAX_PATTERN_SIZE:
        raise too_large
    return compiled
