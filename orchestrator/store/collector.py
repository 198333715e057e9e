"""Keeps Python's cyclic garbage collector from scanning a large store.

A store with a hundred thousand tasks has half a million objects. A full collection would scan them for a second, and nothing
else runs in the process meanwhile. That is long enough to lose an election. The scan is also useless: the objects form no
cycles, so reference counting frees them. Therefore a large store is regularly excluded from collection with `gc.freeze`.
"""

from __future__ import annotations

import contextlib
import gc
from collections.abc import Callable, Iterator

LARGE = 20_000  # objects in the store
# Objects written between two freezes. A collection after 20,000 writes took 120 to 320 ms, half an election timeout, because
# each write also creates new inner nodes of the tables.
WRITES_BETWEEN = 4_000


class CollectorRelief:
    """Counts the objects that the store writes, and calls `gc.freeze` after every `WRITES_BETWEEN`."""

    def __init__(self) -> None:
        self._written = 0
        # The first time, the older generations hold every session, and scanning them would take half a second.
        self._generation = 0

    def wrote(self, objects: int, store_size: Callable[[], int]) -> None:
        """Notes that `objects` objects were written to a store that now has `store_size()` objects."""
        self._written += objects
        if self._written >= WRITES_BETWEEN and store_size() >= LARGE:
            self._written = 0
            gc.collect(self._generation)  # otherwise garbage in cycles would be frozen and never freed
            gc.freeze()
            self._generation = 2


@contextlib.contextmanager
def paused() -> Iterator[None]:
    """Disables the collector while a restore creates many objects, which halves the time of the restore.

    Then freezes the new objects. Otherwise the next collection would block every thread for half a second."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        if enabled:
            gc.enable()
