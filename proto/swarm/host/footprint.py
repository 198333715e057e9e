"""Keeps our programs small and quick to start.

Daemons limit their heaps and return freed memory. Commands, which are short-lived, also postpone the imports of libraries
that they rarely need. docs/performance.md has the measurements.
"""

from __future__ import annotations

import contextlib
import gc
import sys
import threading
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from importlib.abc import Loader

# mallopt(3)
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
_KEPT_BYTES = 1 << 20  # free memory that stays at the end of the heap
_MAPPED_BYTES = 1 << 20  # allocations of at least this size are mapped, and returned to the system when freed
_SMALL_BLOCKS = 250_000  # of Python's allocator; a manager starts with about 170,000
_PILE = 200  # objects that are new since the last collection
_FULL_PERIOD = 600.0  # seconds between two full collections, at most


@contextlib.contextmanager
def without(*modules: str) -> Iterator[None]:
    """Hides these modules from imports inside the context, unless they are already loaded. Libraries then do without
    these optional dependencies. Later imports find them again."""
    hidden = [name for name in modules if name not in sys.modules]
    for name in hidden:
        sys.modules[name] = None  # type: ignore[assignment]
    try:
        yield
    finally:
        for name in hidden:
            if sys.modules.get(name, ...) is None:
                del sys.modules[name]


@contextlib.contextmanager
def postponed(*modules: str) -> Iterator[None]:
    """Delays the loading of modules that are imported inside the context until something uses their content. Use it for
    modules that a library imports but that we do not need. It works only for modules that are files, and only for
    `import x` and `from x import module`.

    Unlike with `importlib.util.LazyLoader`, importing a module again does not load it.
    """
    finder = _Finder(frozenset(modules))
    sys.meta_path.insert(0, finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)


def is_loaded(module: str) -> bool:
    """Whether the module is really loaded, and not just postponed."""
    return not isinstance(sys.modules.get(module), _Postponed | None)


class _Finder:
    """Finds the postponed modules in their usual place, but sets a loader that waits for their first use."""

    def __init__(self, names: frozenset[str]) -> None:
        self._names = names

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        found = PathFinder.find_spec(name, path, target) if name in self._names else None
        if found is not None and found.loader is not None:
            found.loader = cast("Loader", _Postponing(found.loader))
        return found


class _Postponing:
    """Replaces the module's own loader during the import."""

    def __init__(self, loader: Loader) -> None:
        self._loader = loader

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _Postponed(spec.name)

    def exec_module(self, module: _Postponed) -> None:
        module.__dict__["_own_loader"] = self._loader


class _Postponed(ModuleType):
    """A module that loads itself when somebody reads an attribute that it does not have yet."""

    _loading = threading.RLock()  # other threads wait; the module may import itself

    def __getattr__(self, name: str) -> Any:
        if name == "__path__" and self.__spec__ is not None and self.__spec__.submodule_search_locations is None:
            raise AttributeError(name)  # `from module import x` asks whether the module is a package
        with self._loading:
            loader = self.__dict__.pop("_own_loader", None)
            if loader is not None:
                assert self.__spec__ is not None
                self.__spec__.loader = self.__loader__ = loader
                loader.exec_module(self)
                self.__class__ = ModuleType  # type: ignore[assignment]  # from now on an ordinary module
        return ModuleType.__getattribute__(self, name)


def give_back() -> None:
    """Returns free heap pages to the system. Call it after a burst of work; it takes under a millisecond if few
    pages are free."""
    trim = getattr(_c_library(), "malloc_trim", None)
    if trim is not None:
        trim(0)


async def keep_small(period: float = 1.0) -> None:
    """Frees garbage and calls `give_back`, until cancelled. Call `gc.freeze` first, which makes this quick.

    Each gRPC call leaves a reference cycle that holds its buffers, and one that fails may hold much more. A small process frees
    these as soon as some have piled up. A large one does so rarely: a manager stops for 0.1 s for each thousand sessions.
    """
    import asyncio

    waited = 0.0
    while True:
        is_small = sys.getallocatedblocks() < _SMALL_BLOCKS
        if waited >= _FULL_PERIOD or (is_small and (gc.get_count()[0] > _PILE or any(gc.get_count()[1:]))):
            gc.collect()
            waited = 0.0
        give_back()
        await asyncio.sleep(pause := period if is_small else 10 * period)
        waited += pause


def bound_heaps(kept_bytes: int = _KEPT_BYTES) -> None:
    """Limits the memory that glibc keeps. By default it gives each thread its own heap and keeps large freed blocks.
    gRPC has many threads that need little memory. Call it before any thread starts."""
    mallopt = getattr(_c_library(), "mallopt", None)  # musl has no mallopt, and no heaps per thread
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 1)
        mallopt(_M_TRIM_THRESHOLD, kept_bytes)
        mallopt(_M_MMAP_THRESHOLD, _MAPPED_BYTES)


def _c_library() -> Any:
    import ctypes  # imported here so that commands that use only `without` start faster

    return ctypes.CDLL(None)
