"""Keeps Python's cyclic garbage collector from scanning a large store.

A store with a hundred thousand tasks has even more objects. A full collection would scan them for up to a second, and nothing
else runs in the process meanwhile. That is long enough to lose an election. The scan is also useless: the objects form no
cycles, so reference counting frees them. Therefore the store's new objects are untracked before each collection.

`gc.freeze` cannot do this job, because it freezes all objects of the moment. A call that ends with an exception leaves a cycle,
and a frozen cycle would keep its snapshot in memory forever.
"""

import contextlib
import ctypes
import gc
from collections.abc import Iterator
from itertools import chain, compress

from swarm.v1.stacks_pb2 import ReleasedService
from swarm.v1.types_pb2 import Node, Service, ServiceRevision, ServiceSpec, Task, TaskStatus

THRESHOLDS = (20_000, 1 << 30, 1 << 30)  # only young objects; `footprint.keep_small` collects the others
WRITES_BETWEEN = 1_000  # objects that a store writes between two young collections, at most

_untrack = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))
# The collector never sees the tries of `rpds`.
_exempt: set[type] = {Task, TaskStatus, Node, Service, ServiceRevision, ServiceSpec, ReleasedService}


def acyclic[T: type](kind: T) -> T:
    """A class decorator that lets the garbage collector ignore the instances of the class.

    Use it for a class that has an instance for each task or service. An instance must never be part of a reference
    cycle."""
    _exempt.add(kind)
    return kind


def exempt_store_from_gc() -> None:
    """Makes the garbage collector ignore all objects that exist now, and all later tasks, nodes and other `acyclic` objects.

    Call it when a manager has started.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    if _untrack_new_objects not in gc.callbacks:
        gc.callbacks.append(_untrack_new_objects)


def _untrack_new_objects(phase: str, _: object) -> None:
    """Hides the new tasks, nodes and other `acyclic` objects from the collector when a collection starts.

    No other thread may run while the list `young` refers to the new objects: that thread may be filling a tuple, and Python
    raises SystemError if such a tuple has a second reference. So the steps are lazy iterators, and one call runs them all
    without executing any Python code."""
    if phase == "start":
        young: list[object] = []
        fetch = map(young.extend, map(gc.get_objects, [0]))
        hide = map(_untrack, compress(young, map(_exempt.__contains__, map(type, young))))
        let_go = map(list.clear, [young])
        list(chain(fetch, hide, let_go))


class WriteCounter:
    """Collects the youngest generation of objects after every WRITES_BETWEEN writes, to keep each collection short.

    Python counts new objects minus freed ones, so it misses writes that replace objects."""

    def __init__(self) -> None:
        self._written = 0

    def count_writes_and_collect_if_due(self, objects: int) -> None:
        self._written += objects
        if self._written >= WRITES_BETWEEN:
            self._written = 0
            gc.collect(0)


@contextlib.contextmanager
def gc_paused_then_frozen() -> Iterator[None]:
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
