"""Tables with an entry for each node, in which a change costs little however large they are. No I/O.

Every agent hears of every node that joins. If each then went through all nodes, a join would cost the swarm the square
of its size.

With a list of changes instead, each reader would have to handle skipped views and failed steps.
"""

from collections.abc import Callable, Iterator, Mapping, MutableMapping
from itertools import chain

SHARDS = 64
_ABSENT = sentinel("_ABSENT")


class ShardedDict[K, V](MutableMapping[K, V]):  # noqa: PLW1641
    """A dict without order whose copies are cheap to make and to compare. `ShardedDict(other)` makes one.

    Copies share their shards. A write replaces one shard and never modifies it.
    """

    def __init__(self, entries: Mapping[K, V] | None = None) -> None:
        if isinstance(entries, ShardedDict):
            self.shards: list[dict[K, V]] = entries.shards.copy()
        else:
            self.clear()
            self.update(entries or {})

    def __getitem__(self, key: K) -> V:
        return self.shards[hash(key) % SHARDS][key]

    def __setitem__(self, key: K, value: V) -> None:
        at = hash(key) % SHARDS
        if self.shards[at].get(key, _ABSENT) != value:
            self.shards[at] = {**self.shards[at], key: value}

    def __delitem__(self, key: K) -> None:
        at = hash(key) % SHARDS
        shard = self.shards[at].copy()
        del shard[key]
        self.shards[at] = shard

    def clear(self) -> None:
        self.shards = [{}] * SHARDS

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self.shards)

    def __len__(self) -> int:
        return sum(map(len, self.shards))

    def __eq__(self, other: object) -> bool:
        return self.shards == other.shards if isinstance(other, ShardedDict) else super().__eq__(other)

    def __repr__(self) -> str:
        return f"ShardedDict({dict(self)})"


def changed_keys[K, V](old: Mapping[K, V], new: Mapping[K, V]) -> Iterator[K]:
    """The keys that were removed, added, or given another value."""
    if isinstance(old, ShardedDict) and isinstance(new, ShardedDict):
        for before, after in zip(old.shards, new.shards, strict=True):
            if before is not after:
                yield from changed_keys(before, after)
    elif old != new:
        yield from (key for key in old if key not in new)
        yield from (key for key, value in new.items() if (was := old.get(key, _ABSENT)) is not value and was != value)


class Incremental[SourceT, K, V, *Arguments]:
    """A pure function that merges `entries(source, *arguments)` of all sources into one table.

    While the arguments stay the same, it asks only for the entries of the sources that changed since the last call.
    If several sources have an entry with one key, the source with the highest id counts.
    """

    def __init__(self, entries: Callable[[SourceT, *Arguments], Mapping[K, V]]) -> None:
        self._entries = entries
        self._arguments: tuple[*Arguments] | None = None  # None: the table is not valid
        self._forget()

    def _forget(self) -> None:
        self._sources = ShardedDict[str, SourceT]()
        self._claims: dict[K, tuple[tuple[str, V], ...]] = {}  # the id and the value of each source that has the key
        self._table = ShardedDict[K, V]()

    def __call__(self, sources: Mapping[str, SourceT], *arguments: *Arguments) -> ShardedDict[K, V]:
        """The merged table of `sources`, which are given by id. The caller may modify the result."""
        if arguments != self._arguments:
            self._forget()
        before, after, self._arguments = self._sources, ShardedDict(sources), None
        for id_ in changed_keys(before, after):
            old, new = (self._entries(each[id_], *arguments) if id_ in each else {} for each in (before, after))
            for key in changed_keys(old, new):
                self._claim(key, id_, new)
        self._sources, self._arguments = after, arguments
        return ShardedDict(self._table)

    def _claim(self, key: K, id_: str, entries: Mapping[K, V]) -> None:
        claims = dict(self._claims.pop(key, ()))
        if key in entries:
            claims[id_] = entries[key]
        else:
            del claims[id_]
        if claims:
            self._claims[key], self._table[key] = tuple(claims.items()), claims[max(claims)]
        else:
            del self._table[key]
