"""JSON as Go reads it: the case of keys does not matter. docker-py relies on that."""

import json
import re
from typing import Any

from swarm.basics.errors import InvalidArgument

# Each parsed value takes up to 200 bytes of memory, and `{},` only three in a request. A published port has six values.
MAX_VALUES = 200_000
_STRING = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)


class Loose(dict[str, Any]):
    """A dict whose lookups ignore case. An exact match comes first, so labels stay apart."""

    def key(self, name: str) -> str:
        if name not in self:
            lower = name.lower()
            for key in self:
                if key.lower() == lower:
                    return key
        return name

    def __missing__(self, name: str) -> Any:
        found = self.key(name)
        if found == name:
            raise KeyError(name)
        return self[found]

    def get(self, name: str, default: Any = None) -> Any:
        return self[name] if name in self else super().get(self.key(name), default)

    def pop(self, name: str, default: Any = None, /) -> Any:
        """Removes a key and returns its value. Unlike `dict.pop`, it never raises KeyError."""
        return super().pop(self.key(name), default)


def copied(value: Any) -> Any:
    """A deep copy of JSON. `copy.deepcopy` takes several times as long."""
    if isinstance(value, dict):
        return type(value)({key: copied(each) for key, each in value.items()})
    return list(map(copied, value)) if isinstance(value, list) else value


def keys_in(document: dict[str, Any]) -> set[str]:
    """The keys of the nested objects, in lower case."""
    return set(map(str.lower, document)).union(*(keys_in(each) for each in document.values() if isinstance(each, dict)))


def taken(document: dict[str, Any], path: str) -> Any:
    """Removes a value from nested objects and returns it; None if it is not there."""
    *parents, last = path.split(".")
    for parent in parents:
        document = document.get(parent) or {}
    return document.pop(last, None)


def put(document: dict[str, Any], path: str, value: Any) -> None:
    """Adds a value, and the objects around it."""
    *parents, last = path.split(".")
    for parent in parents:
        document[parent] = document.get(parent) or {}
        document = document[parent]
    document[last] = value


def parse(text: bytes) -> Any:
    """Parses JSON into `Loose` objects. Raises ValueError; also for NaN and Infinity, which Python would read."""
    return json.loads(text, object_hook=Loose, parse_constant=_refused)


def read_body(content: bytes) -> Loose:
    """The body of a request. Raises InvalidArgument."""
    found = _read(content or b"{}")
    if not isinstance(found, Loose):
        raise InvalidArgument("the body must be a JSON object")
    return found


def read_array(content: bytes) -> list[Any]:
    """Parses the body of one of the few requests that send an array. Go sends an empty one as null."""
    found = _read(content or b"[]") or []
    if not isinstance(found, list):
        raise InvalidArgument("the body must be a JSON array")
    return found


def _read(content: bytes) -> Any:
    if _count_values(content) > MAX_VALUES and _count_values(_STRING.sub(b"", content)) > MAX_VALUES:
        raise InvalidArgument(f"the body has more than {MAX_VALUES} values; send fewer")
    try:
        return parse(content)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"the body is not JSON: {error}") from error


def _count_values(text: bytes) -> int:
    """An upper bound: these characters also count inside strings."""
    return sum(map(text.count, (b",", b"[", b"{")))


def _refused(constant: str) -> Any:
    raise ValueError(f"{constant} is no number")
