"""The immutable maps inside tables.

`open_draft` returns a *draft*, which is an editable version of a map. `finish_draft` turns the draft into a new map.

A small map is a dict, and its draft is a copy. A large map is a hash trie of `rpds`, which shares its unchanged parts with the
previous version. Most maps are small even in a large swarm, and a dict is many times faster to read and to iterate.

The order of a map differs between managers, and that of a trie is random. Sort the keys if the order matters.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import batched
from typing import Any

from rpds import HashTrieMap

LARGEST_DICT = 1_000  # copying this many entries takes about as long as one write to a trie
_BATCH = 1_000  # entries for each call of `rpds`, which blocks all other threads


class TrieDraft[K, V]:
    """Collects writes to an immutable trie, and applies them in batches, which is cheaper. Values cannot be None."""

    __slots__ = ("_trie", "_written")

    def __init__(self, trie: HashTrieMap[K, V]) -> None:
        self._trie = trie
        self._written: dict[K, V] = {}

    def get(self, key: K, /) -> V | None:
        value = self._written.get(key)
        return self._trie.get(key) if value is None else value

    def __setitem__(self, key: K, value: V) -> None:
        self._written[key] = value

    def __delitem__(self, key: K) -> None:
        self._written.pop(key, None)
        self._trie = self._trie.discard(key)

    def finish(self) -> HashTrieMap[K, V]:
        return _with_entries(self._trie, self._written)


class FilteredMapping[K, V](Mapping[K, V]):
    """A read-only view of the entries of a map whose values `keep` accepts. It copies nothing."""

    def __init__(self, entries: Mapping[K, V], keep: Callable[[V], object]) -> None:
        self._entries, self._keep = entries, keep

    def __getitem__(self, key: K) -> V:
        if self._keep(value := self._entries[key]):
            return value
        raise KeyError(key)

    def __iter__(self) -> Iterator[K]:
        return (key for key, value in self._entries.items() if self._keep(value))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def values(self) -> Any:
        return filter(self._keep, self._entries.values())


type Draft[K, V] = dict[K, V] | TrieDraft[K, V]
EMPTY: Mapping[Any, Any] = {}


def open_draft[K, V](entries: Mapping[K, V]) -> Draft[K, V]:
    """A draft with the same entries. Changing it does not change `entries`."""
    return entries.copy() if isinstance(entries, dict) else TrieDraft(HashTrieMap.convert(entries))


def finish_draft[K, V](draft: Draft[K, V]) -> Mapping[K, V]:
    """The map with the draft's entries. The caller must not change the draft afterwards."""
    if isinstance(draft, TrieDraft):
        return draft.finish()
    return draft if len(draft) <= LARGEST_DICT else _with_entries(HashTrieMap(), draft)


def iterate_interruptibly[V](items: Iterable[V]) -> Iterator[V]:
    """Yields the items through Python code, so that other threads can run in between.

    `list` of a trie with 100,000 entries would otherwise block them for 0.3 s.
    """
    return (item for item in items)


def _with_entries[K, V](trie: HashTrieMap[K, V], entries: dict[K, V]) -> HashTrieMap[K, V]:
    for batch in batched(entries.items(), _BATCH, strict=False):
        trie = trie.update(dict(batch))
    return trie
