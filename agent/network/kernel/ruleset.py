"""An nftables table as a value, and the commands that turn one value into another.

Pure. `replacement` rewrites the whole table; `difference` changes only the chains and elements that differ. Run the
result of either as one transaction. Open connections keep their address translation, because conntrack remembers it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

ELEMENTS_PER_COMMAND = 500


@dataclass(frozen=True)
class Chain:
    """A plain chain, or a base chain if `hook` is set ("type nat hook output priority -100; policy accept;")."""

    rules: tuple[str, ...] = ()
    hook: str = ""


@dataclass(frozen=True)
class ElementSet:
    """A set or a map of nftables. `kind` is "set" or "map"; in a set, all values are empty. Flags may follow the type:
    "ipv4_addr; flags interval"."""

    kind: str
    type: str
    elements: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Table:
    family: str
    name: str
    sets: Mapping[str, ElementSet] = field(default_factory=dict)
    chains: Mapping[str, Chain] = field(default_factory=dict)

    @property
    def identity(self) -> str:
        return f"{self.family} {self.name}"


def replacement(table: Table) -> str:
    """Commands that install the table, whatever exists now."""
    head = [f"add table {table.identity}", f"delete table {table.identity}"]
    return "\n".join([*head, *_differing(Table(table.family, table.name), table)]) + "\n"


def removal(table: Table) -> str:
    """Commands that remove the table. They also succeed if it does not exist."""
    return f"add table {table.identity}\ndelete table {table.identity}\n"


def difference(old: Table | None, new: Table) -> str:
    """Commands that turn `old` into `new`; empty if they are equal."""
    if old is None or _structure_changed(old, new):
        return replacement(new)
    if old == new:
        return ""
    return "\n".join(_differing(old, new)) + "\n"


def _structure_changed(old: Table, new: Table) -> bool:
    """Whether a chain's hook or a set's type differs. These cannot be changed in place."""
    shared_chains = old.chains.keys() & new.chains.keys()
    if any(old.chains[name].hook != new.chains[name].hook for name in shared_chains):
        return True
    shared_sets = old.sets.keys() & new.sets.keys()
    return any(
        (old.sets[name].kind, old.sets[name].type) != (new.sets[name].kind, new.sets[name].type) for name in shared_sets
    )


def _differing(old: Table, new: Table) -> Iterable[str]:
    # The order matters: add an object before the rules that refer to it, and delete it after them.
    table = new.identity
    yield f"add table {table}"
    for name, chain in new.chains.items():
        if name not in old.chains:
            yield f"add chain {table} {name}" + (f" {{ {chain.hook} }}" if chain.hook else "")
    for name, wanted in new.sets.items():
        if name not in old.sets:
            yield f"add {wanted.kind} {table} {name} {{ type {wanted.type}; }}"
    for name, chain in new.chains.items():
        before = old.chains.get(name)
        if before is not None and before.rules == chain.rules:
            continue
        if before is not None:
            yield f"flush chain {table} {name}"
        for rule in chain.rules:
            yield f"add rule {table} {name} {rule}"
    for name, wanted in new.sets.items():
        present = old.sets[name].elements if name in old.sets else {}
        gone = [key for key, value in present.items() if wanted.elements.get(key) != value]
        come = [
            f"{key} : {value}" if value else key
            for key, value in wanted.elements.items()
            if key not in present or present[key] != value
        ]
        yield from _elements("delete", table, name, gone)
        yield from _elements("add", table, name, come)
    removed_chains = [name for name in old.chains if name not in new.chains]
    removed_sets = [name for name in old.sets if name not in new.sets]
    for name in removed_chains:
        yield f"flush chain {table} {name}"
    for name in removed_sets:
        yield f"delete {old.sets[name].kind} {table} {name}"
    for name in removed_chains:
        yield f"delete chain {table} {name}"


def _elements(verb: str, table: str, name: str, elements: list[str]) -> Iterable[str]:
    for start in range(0, len(elements), ELEMENTS_PER_COMMAND):
        yield f"{verb} element {table} {name} {{ {', '.join(elements[start : start + ELEMENTS_PER_COMMAND])} }}"


def turned(backends: Iterable[str], rotation: int) -> tuple[str, ...]:
    """The backends in their order. `rotation` selects the first, so that not every load balancer starts with the same."""
    ordered = sorted(backends)
    start = rotation % len(ordered) if ordered else 0
    return (*ordered[start:], *ordered[:start])


def balanced(backends: Iterable[str], rotation: int) -> str:
    """The target of a `dnat to` rule: the backends in turn."""
    ordered = turned(backends, rotation)
    if len(ordered) == 1:
        return ordered[0]
    choices = ", ".join(f"{index} : {address}" for index, address in enumerate(ordered))
    return f"numgen inc mod {len(ordered)} map {{ {choices} }}"
