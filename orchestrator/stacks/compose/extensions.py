"""Warns of the `x-` keys that seem to mean one of the swarm's own. Compose ignores all `x-` keys that it does not know.

The swarm's keys and their places come from the table in `keys`. A key is a near miss if it has nearly the name of one, nearly
the name of one of its fields, or only its fields. At the top of a file, a key that holds a YAML anchor is the user's own.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from difflib import SequenceMatcher
from functools import cache
from typing import NamedTuple

from orchestrator.stacks.compose.keys import MODEL
from orchestrator.stacks.compose.nodes import Node, Problems, plain
from orchestrator.stacks.compose.shapes import Items, Record, Shape, Table

NEAR, NEAR_HERE = 0.85, 0.7  # how similar a name must be to a key, and to one that belongs in its place
_GUARD = re.compile(r"\b(basic[-_]auth|allow)(=|':)")  # in the short or long syntax of a route


class _Key(NamedTuple):
    name: str
    shape: Shape
    record: Record
    path: tuple[str, ...]  # of the record

    @property
    def place(self) -> str:
        match self.path:
            case ():
                return "at the top of the file"
            case (*_, parent) if parent.startswith("x-"):
                return f"under {parent}"
            case ("services",):
                return "beside image"
            case (section,):
                return f"in a {section.removesuffix('s')} of the top-level {section}"
        return f"under {'.'.join(self.path[1:])}"


def check_extensions(node: Node, shape: Shape, problems: Problems) -> None:
    """`node` has its long form. A near miss with the guards of a route is an error, because a path could be open."""
    if isinstance(shape, Table | Items):
        for child in node.value.values() if isinstance(node.value, dict) else node.value or ():
            check_extensions(child, shape.item, problems)
    if not (isinstance(shape, Record) and isinstance(node.value, dict)):
        return
    for key, child in node.value.items():
        if key in shape.fields:
            check_extensions(child, shape.fields[key], problems)
        elif not (shape is MODEL and child.has_anchor) and (advice := _advice(key.lower(), child, shape)):
            if shape is not MODEL and _GUARD.search(str(plain(child))):
                problems.error(child, f"its guards would be ignored: {advice}")
            else:
                problems.warn(child, f"ignored: {advice}")


def _advice(name: str, node: Node, record: Record) -> str:
    """Empty unless it is a near miss."""
    own = [key for key in _keys() if key.name.startswith("x-")]
    here = [key for key in own if key.record is record]
    stem, given = name.removeprefix("x-"), set(node.value) if isinstance(node.value, dict) else set()
    fields = [] if stem in _compose_names() else [key for key in _fields() if key.name not in _compose_names()]
    near = (
        _nearest(name, here, NEAR)
        or _nearest(name, own, NEAR)
        or _nearest(stem, fields, NEAR)
        or _nearest(name, here, NEAR_HERE)
    )
    if near and near[0] in here:
        return f"do you mean {near[0].name}?"
    if not near and given - _compose_names():
        near = [key for key in own if isinstance(key.shape, Record) and given <= key.shape.fields.keys()][:1]
    return f"write {near[0].name} {' or '.join(dict.fromkeys(key.place for key in near))}" if near else ""


def _nearest(name: str, keys: list[_Key], cutoff: float) -> list[_Key]:
    """The keys with the most similar name. A longer name such as `x-release-policy` is similar enough."""

    def similarity(key: _Key) -> float:
        ratio = SequenceMatcher(None, name, key.name).ratio()
        return (
            max(ratio, cutoff) if name.startswith((f"{key.name}-", f"{key.name}_")) and key.name[:2] == "x-" else ratio
        )

    best = max(keys, key=similarity, default=None)
    return [key for key in keys if key.name == best.name] if best and similarity(best) >= cutoff else []


@cache
def _keys() -> list[_Key]:
    return list(_keys_of(MODEL, ()))


def _keys_of(shape: Shape, path: tuple[str, ...]) -> Iterator[_Key]:
    """Those that users write."""
    if isinstance(shape, Table | Items):
        yield from _keys_of(shape.item, path)
    elif isinstance(shape, Record):
        for name, field in shape.fields.items():
            if not (field.refusal or field.is_for_manifests):
                yield _Key(name, field, shape, path)
                yield from _keys_of(field, (*path, name))


@cache
def _fields() -> list[_Key]:
    """The keys inside the swarm's own."""
    return [key for key in _keys() if key.path and key.path[-1].startswith("x-")]


@cache
def _compose_names() -> set[str]:
    """Users name their own keys after these, as in `x-environment`."""
    return {key.name for key in _keys() if key not in _fields()}
