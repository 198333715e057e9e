"""Evaluates the filters of list calls. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any

from swarm.errors import InvalidArgument
from swarm.specs.fields import label_matches

Filters = dict[str, list[str]]
Fits = Callable[[str], bool]

MAX_PATTERN_SIZE = 10_000  # characters of the patterns of one filter, and instructions that RE2 makes of them
MAX_PATTERN_BYTES = 1 << 20  # memory for RE2 to compile and match them
_WILDCARDS = {"*": "[^/]*", "?": "[^/]"}


def matches(filters: Mapping[str, Iterable[str]], fits: Mapping[str, Fits], labels: Mapping[str, str]) -> bool:
    """Whether one value of every filter matches. Of labels, all must; of `label!`, none may. Ignores other
    filters that are not in `fits`."""
    return (
        all(label_matches(labels, wanted) for wanted in filters.get("label", ()))
        and not any(label_matches(labels, unwanted) for unwanted in filters.get("label!", ()))
        and all(any(map(fits[key], values)) for key, values in filters.items() if key in fits and values)
    )


def has_name(filters: Mapping[str, Iterable[str]], *names: str) -> bool:
    """Whether a regular expression of the filter `name` is found in one of the names. True without that filter.

    Raises InvalidArgument, also if there are no names."""
    if not (patterns := tuple(filters.get("name", ()))):
        return True
    return any(map(_one_of("name", patterns).search, names))


def has_reference(filters: Mapping[str, Iterable[str]], names: Iterable[str]) -> bool:
    """As `has_name`, for the filter `reference`. In its patterns, `*` and `?` stand for any characters but slashes."""
    if not (patterns := tuple(filters.get("reference", ()))):
        return True
    return any(map(_one_of("reference", patterns).fullmatch, names))


@lru_cache(maxsize=8)
def _one_of(key: str, patterns: tuple[str, ...]) -> Any:
    """Compiles the patterns of a filter with RE2, which has Go's syntax and needs linear time. Python's `re` can need
    exponential time."""
    import re2  # most requests have no such filter

    refused = f"invalid filter '{key}={patterns[0][:80]}'" if len(patterns) == 1 else f"invalid filter '{key}'"
    too_large = InvalidArgument(f"{refused}: it is too long or too complex; use fewer or simpler patterns")
    if sum(map(len, patterns)) > MAX_PATTERN_SIZE:
        raise too_large
    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, MAX_PATTERN_BYTES
    try:
        if key == "reference":
            patterns = tuple(
                "".join(_WILDCARDS.get(letter) or re2.escape(letter) for letter in one) for one in patterns
            )
        compiled = re2.compile(
            patterns[0] if len(patterns) == 1 else "|".join(f"(?:{one})" for one in patterns), options
        )
    except re2.error as error:
        raise InvalidArgument(f"{refused}: {error.args[0].decode(errors='replace')[:200]}") from error
    except UnicodeError as error:
        raise InvalidArgument(f"invalid filter '{key}': it is not text in UTF-8") from error
    finally:
        re2.purge()  # its own cache would keep 128 patterns
    if compiled.programsize > MAX_PATTERN_SIZE:
        raise too_large
    return compiled


def is_true(word: str) -> bool:
    """Raises InvalidArgument."""
    if word.lower() in ("1", "t", "true"):
        return True
    if word.lower() in ("0", "f", "false"):
        return False
    raise InvalidArgument(f"invalid filter: {word[:80]!r} is neither true nor false")
