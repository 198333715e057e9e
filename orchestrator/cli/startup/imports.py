"""Keeps libraries from importing modules that a command rarely needs, so that `swarmctl` starts quickly."""

import contextlib
import sys
import threading
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from importlib.abc import Loader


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
    """A module that loads itself at the first read of an attribute that it lacks."""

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
