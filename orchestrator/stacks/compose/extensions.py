"""Finds the `x-` keys that seem to mean one of the swarm's own. Compose ignores all `x-` keys that it does not know.

The swarm's keys and their places come from the table in `keys`. A key is a near miss if it has nearly the name of one, or of
one of its fields. That is a gap, or an error if it has guards.

A key with another name and only the fields of one gets a warning.
A key that holds a YAML anchor is the user's own, unless it has guards, or stands where a service or volume lacks the right key.
"""

import re
from collections.abc import Iterator
from difflib import SequenceMatcher
from functools import cache
from typing import NamedTuple

from orchestrator.stacks.compose.keys import MODEL
from orchestrator.stacks.compose.nodes import Gap, Node, Problems, plain
from orchestrator.stacks.compose.shapes import Items, Record, Shape, Table

NEAR, NEAR_HERE = 0.85, 0.75  # how similar a name must be to a key, and to one that belongs in its place
_GUARD = re.compile(r"\b(basic[-_]auth|allow)(=|':)")  # in the short or long syntax of a route
_NO_EFFECT = "this would have no effect (if the key is your own, give it another name)"
# What a service loses if one of these keys gets a typing error. Backups, copies and the release policy stay without their keys.
_FIELDS = {
    "x-domains": "routes",
    "x-schedule": "schedule",
    "x-timeout": "job_timeout",
    "x-autoscale": "autoscale",
    "x-alerts": "alerts",
    "x-ordered": "ordered",
    "x-clone": "clone",
    "x-readiness": "task.container.readiness",
}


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


class _ForeignKey(NamedTuple):
    path: tuple[str, ...]  # of its mapping
    node: Node
    near: list[_Key]
    is_here: bool  # the nearest key belongs in its mapping
    has_guards: bool
    is_own: bool  # its anchor shows that it is the user's


def check_extensions(model: Node, problems: Problems) -> None:
    for path, node, near, is_here, has_guards, is_own in _examined(model):
        if is_own:
            continue
        if near:
            advice = f"do you mean {near[0].name}?" if is_here else _where(near)
            if has_guards:
                problems.error(node, f"its guards would be ignored: {advice}")
            else:
                gap = Gap(node, f"{_NO_EFFECT}: {advice}", None, field=_FIELDS.get(near[0].name, ""))
                problems.gaps.append(_narrowed(gap, path, model))
        elif alike := _with_fields_of(node):
            problems.warn(node, f"ignored: {_where(alike)}")


def anchors_like_keys(model: Node) -> Iterator[Node]:
    """The user's own keys that would be refused without their anchors."""
    yield from (each.node for each in _examined(model) if each.is_own and each.near)
    if (context := model.child("x-context")).has_anchor and isinstance(context.value, dict):
        yield context


def _examined(model: Node) -> Iterator[_ForeignKey]:
    for path, record, parent, name in _foreign_keys(model, MODEL, ()):
        node = parent.value[name]
        near = _near(name.lower(), node, record)
        is_here = bool(near) and near[0].record is record
        has_guards = bool(path and _GUARD.search(str(plain(node))))
        stands_in = bool(path) and is_here and near[0].name not in parent.value
        yield _ForeignKey(path, node, near, is_here, has_guards, node.has_anchor and not (has_guards or stands_in))


def _foreign_keys(
    node: Node, shape: Shape, path: tuple[str, ...]
) -> Iterator[tuple[tuple[str, ...], Record, Node, str]]:
    """Yields the keys that the shape does not know, each with the path, shape and node of its mapping."""
    children = node.value.items() if isinstance(node.value, dict) else ()
    if isinstance(shape, Table | Items):
        for name, child in children or (("", child) for child in node.value or ()):
            yield from _foreign_keys(child, shape.item, (*path, name))
    elif isinstance(shape, Record):
        for name, child in children:
            if name in shape.fields:
                yield from _foreign_keys(child, shape.fields[name], (*path, name))
            else:
                yield path, shape, node, name


def _narrowed(gap: Gap, path: tuple[str, ...], model: Node) -> Gap:
    """Limits the gap to the service or the volume that has the key."""
    match path:
        case ("services", service, *_):
            return gap._replace(services={service})
        case ("volumes", volume, *_):
            services = model.get("services").items()
            users = {key for key, each in services for one in each.get("volumes", ()) if one.get("source") == volume}
            return gap._replace(services=users, volume=model.get("volumes")[volume]["name"]) if users else gap
    return gap


def _near(name: str, node: Node, record: Record) -> list[_Key]:
    """The keys for which this name is a near miss, if there are any."""
    here = [key for key in _own() if key.record is record]
    stem = name.removeprefix("x-")
    fields = [] if stem in _compose_names() else [key for key in _fields() if key.name not in _compose_names()]
    return (
        _nearest(name, node, here, NEAR)
        or _nearest(name, node, _own(), NEAR)
        or _nearest(name, node, fields, NEAR)
        or _nearest(name, node, here, NEAR_HERE)
    )


def _nearest(name: str, node: Node, keys: list[_Key], cutoff: float) -> list[_Key]:
    """The keys with the most similar name. A longer name such as `x-release-policy` counts if its value fits."""

    def similarity(key: _Key) -> float:
        stem, wanted = name.removeprefix("x-"), key.name.removeprefix("x-")
        ratio = max(SequenceMatcher(None, stem, each).ratio() for each in (wanted, re.sub("ies$", "y", wanted)))
        is_longer = name.startswith((f"{key.name}-", f"{key.name}_"))
        return max(ratio, cutoff) if is_longer and _fits(node, key.shape) else ratio

    best = max(keys, key=similarity, default=None)
    return [key for key in keys if key.name == best.name] if best and similarity(best) >= cutoff else []


def _fits(node: Node, shape: Shape) -> bool:
    if not isinstance(shape, Record):
        return True
    return not shape.fields.keys().isdisjoint(node.value) if isinstance(node.value, dict) else bool(shape.short)


def _with_fields_of(node: Node) -> list[_Key]:
    given = set(node.value) if isinstance(node.value, dict) else set()
    records = (key for key in _own() if isinstance(key.shape, Record) and given <= key.shape.fields.keys())
    return list(records)[:1] if given - _compose_names() else []


def _where(keys: list[_Key]) -> str:
    return f"write {keys[0].name} {' or '.join(dict.fromkeys(key.place for key in keys))}"


@cache
def _own() -> list[_Key]:
    return [key for key in _keys() if key.name.startswith("x-")]


@cache
def _keys() -> list[_Key]:
    return list(_keys_of(MODEL, ()))


def _keys_of(shape: Shape, path: tuple[str, ...]) -> Iterator[_Key]:
    """Yields the keys of a shape that users write."""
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
    """The names of Compose's own keys. Users name their own keys after these, as in `x-environment`."""
    return {key.name for key in _keys() if key not in _fields()}
