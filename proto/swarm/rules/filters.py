"""Evaluates the filters of list calls. Pure."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.fields import label_matches
from swarm.text.regular_expressions import any_of

type Filters = dict[str, list[str]]
type Fits = Callable[[str], bool]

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
    """Whether one of the names passes the filter `reference`.

    In its patterns, `*` and `?` stand for any characters but slashes."""
    if not (patterns := tuple(filters.get("reference", ()))):
        return True
    return any(map(_one_of("reference", patterns).fullmatch, names))


@lru_cache(maxsize=8)
def _one_of(key: str, patterns: tuple[str, ...]) -> Any:
    refused = f"invalid filter '{key}={patterns[0][:80]}'" if len(patterns) == 1 else f"invalid filter '{key}'"
    if key == "reference":
        patterns = tuple("".join(_WILDCARDS.get(letter) or re.escape(letter) for letter in one) for one in patterns)
    return any_of(patterns, refused)


def check_words(filters: Mapping[str, Iterable[str]], key: str, known: Sequence[str]) -> None:
    """Raises InvalidArgument if a filter has another value."""
    for word in filters.get(key, ()):
        if word not in known:
            raise InvalidArgument(f"invalid filter '{key}={word[:80]}': write one of {', '.join(known)}")


def is_true(word: str) -> bool:
    """Parses a filter's truth value. Raises InvalidArgument."""
    if word.lower() in ("1", "t", "true"):
        return True
    if word.lower() in ("0", "f", "false"):
        return False
    raise InvalidArgument(f"invalid filter: {word[:80]!r} is neither true nor false")
