"""An nftables table as a value, and the commands that turn one value into another.

Pure. `replacement` rewrites the whole table; `difference` changes only the chains and elements that differ. Run the
result of either as one transaction. Open connections keep their address translation, because conntrack remembers it.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from agent.network.incremental import changed_keys

ELEMENTS_PER_COMMAND = 500


@dataclass(frozen=True)
class Dnat:
    """The statement that sends new connections to the backends, round-robin."""

    backends: tuple[str, ...]

    def __str__(self) -> str:
        if len(self.backends) == 1:
            return f"dnat to {self.backends[0]}"
        choices = ", ".join(f"{index} : {address}" for index, address in enumerate(self.backends))
        return f"dnat to numgen inc mod {len(self.backends)} map {{ {choices} }}"


# Follows each `Dnat`. A packet can meet the old rule just after the kernel has emptied its map. Without a translation it
# would be refused; if it is dropped, TCP sends it again.
MISSED = "drop"


@dataclass(frozen=True)
class Chain:
    """A plain chain, or a base chain if `hook` is set ("type nat hook output priority -100; policy accept;")."""

    rules: tuple[str | Dnat, ...] = ()
    hook: str = ""


@dataclass(frozen=True)
class ElementSet:
    """A set or a map of nftables. `kind` is "set" or "map"; in a set, all values are empty. Flags may follow the type:
    "ipv4_addr; flags interval"."""

    kind: str
    type: str
    elements: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Elements:
    """Keys of a set, each with its value if the set is a map."""

    pairs: Sequence[tuple[str, str]]

    def __str__(self) -> str:
        return "{ " + ", ".join(f"{key} : {value}" if value else key for key, value in self.pairs) + " }"


@dataclass(frozen=True)
class NftTable:
    family: str
    name: str
    sets: Mapping[str, ElementSet] = field(default_factory=dict)
    chains: Mapping[str, Chain] = field(default_factory=dict)

    @property
    def identity(self) -> str:
        return f"{self.family} {self.name}"


class NftCommand(NamedTuple):
    """One step of a change, such as ("add rule", CHAIN, RULE). `str` writes its argument as nftables reads it."""

    action: str
    name: str
    argument: str | Dnat | Elements = ""


def replacement(table: NftTable) -> str:
    """Commands that install the table, whatever exists now."""
    return removal(table) + _text(NftTable(table.family, table.name), table)


def removal(table: NftTable) -> str:
    """Commands that remove the table. They also succeed if it does not exist."""
    return f"add table {table.identity}\ndelete table {table.identity}\n"


def difference(old: NftTable | None, new: NftTable) -> str:
    """Commands that turn `old` into `new`; empty if they are equal."""
    if old is None or _structure_changed(old, new):
        return replacement(new)
    if old == new:
        return ""
    return _text(old, new)


def _structure_changed(old: NftTable, new: NftTable) -> bool:
    """Whether a chain's hook or a set's type differs. These cannot be changed in place."""
    shared_chains = old.chains.keys() & new.chains.keys()
    if any(old.chains[name].hook != new.chains[name].hook for name in shared_chains):
        return True
    shared_sets = old.sets.keys() & new.sets.keys()
    return any(
        (old.sets[name].kind, old.sets[name].type) != (new.sets[name].kind, new.sets[name].type) for name in shared_sets
    )


def _text(old: NftTable, new: NftTable) -> str:
    table = new.identity
    lines = (f"{action} {table} {name} {argument}".rstrip() for action, name, argument in commands(old, new))
    return "\n".join((f"add table {table}", *lines, ""))


def commands(old: NftTable, new: NftTable) -> Iterator[NftCommand]:  # noqa: C901
    """The steps from `old` to `new`. They add an object before the rules that refer to it, and delete it after them."""
    for name, chain in new.chains.items():
        if name not in old.chains:
            yield NftCommand("add chain", name, f"{{ {chain.hook} }}" if chain.hook else "")
    for name, wanted in new.sets.items():
        if name not in old.sets:
            yield NftCommand(f"add {wanted.kind}", name, f"{{ type {wanted.type}; }}")
    for name, chain in new.chains.items():
        before = old.chains.get(name)
        if before is not None and before.rules == chain.rules:
            continue
        if before is not None:
            yield NftCommand("flush chain", name)
        for rule in chain.rules:
            yield NftCommand("add rule", name, rule)
    for name, wanted in new.sets.items():
        current = old.sets[name].elements if name in old.sets else {}
        changed = list(changed_keys(current, wanted.elements))
        removed = [(key, "") for key in changed if key in current]
        added = [(key, wanted.elements[key]) for key in changed if key in wanted.elements]
        for action, pairs in (("delete element", removed), ("add element", added)):
            for start in range(0, len(pairs), ELEMENTS_PER_COMMAND):
                yield NftCommand(action, name, Elements(pairs[start : start + ELEMENTS_PER_COMMAND]))
    removed_chains = [name for name in old.chains if name not in new.chains]
    yield from (NftCommand("flush chain", name) for name in removed_chains)
    yield from (NftCommand(f"delete {gone.kind}", name) for name, gone in old.sets.items() if name not in new.sets)
    yield from (NftCommand("delete chain", name) for name in removed_chains)


def balanced(backends: Iterable[str], rotation: int) -> Dnat:
    """The translation that spreads connections over the backends.

    `rotation` selects the first backend, so that not every load balancer starts with the same."""
    ordered = sorted(backends)
    start = rotation % len(ordered)
    return Dnat((*ordered[start:], *ordered[:start]))
