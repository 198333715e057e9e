"""The functions that every Go template has. `and`, `or` and `not` are part of the evaluation.

A function raises TypeError for wrong arguments, IndexError for a position that its value lacks, or ValueError with a
sentence that shows no value. It returns a text of any length in pieces.
"""

import operator
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from swarm.text.go_templates.printing import as_bytes, from_bytes, sprint, sprintf, sprintln, type_of

type Functions = Mapping[str, Callable[..., Any]]
_NUMBERS = {"int", "float64"}
_URL_SAFE = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.~"
_IN_QUERY = {code: f"%{code:02X}" for code in range(256) if code not in _URL_SAFE} | {ord(" "): "+"}


def _elements(value: Any) -> Any:
    """The value as a sequence. A text becomes bytes, because lengths and positions count those."""
    return as_bytes(value) if isinstance(value, str) else value


def _index(value: Any, *keys: Any) -> Any:
    for key in keys:
        if isinstance(value, Mapping):
            try:
                value = value[key]
            except KeyError:
                value = ""
        elif operator.index(key) < 0:
            raise IndexError
        else:
            value = _elements(value)[key]
    return value


def _slice(value: Any, start: int = 0, end: int | None = None) -> Any:
    if type_of(value) not in ("string", "list"):
        raise TypeError
    elements = _elements(value)
    if not 0 <= start <= (len(elements) if end is None else end) <= len(elements):
        raise IndexError
    return from_bytes(elements[start:end]) if isinstance(value, str) else elements[start:end]


def _compare(test: Callable[[Any, Any], bool], left: Any, right: Any) -> bool:
    types = {type_of(left), type_of(right)}
    if len(types - {"<nil>"}) > 1 and types != _NUMBERS:
        advice = '; put the number in quotes, as in "1"' if (type_of(left), type_of(right)) == ("string", "int") else ""
        raise ValueError(f"the types {type_of(left)} and {type_of(right)} cannot be compared{advice}")
    return test(left, right)


def _equals(value: Any, first: Any, *others: Any) -> bool:
    return any(_compare(operator.eq, value, other) for other in (first, *others))


def _urlquery(*values: Any) -> str:
    return as_bytes("".join(sprint(*values))).decode("latin-1").translate(_IN_QUERY)


BUILT_IN: Functions = {
    "index": _index,
    "slice": _slice,
    "len": lambda value: 0 if value is None else len(_elements(value)),
    "print": sprint,
    "println": sprintln,
    "printf": sprintf,
    "urlquery": _urlquery,
    "eq": _equals,
    **{name: partial(_compare, getattr(operator, name)) for name in ("ne", "lt", "le", "gt", "ge")},
}
