"""Makes the imports of the program `swarmctl` lazy, so that a command loads only the modules that it uses.

An import at the top of a module then waits for the first use of its name. So put an import that is needed only for its side
effect into a function. Child processes do not inherit the mode. Never call `make_lazy` in a process that enters a container or
untrusted files: it would import from there.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder
from types import LazyImportType, ModuleType
from typing import Any

# Other libraries import as their authors have tested it. Short commands load none of them.
_LAZY_PACKAGES = {"orchestrator", "swarm", "typer", "grpc", "google", *sys.stdlib_module_names}
_GRPC_CORE = "grpc._cython.cygrpc"
_RARELY_USED_BY_GRPC = ("asyncio", "pkgutil", "traceback")


def make_lazy() -> None:
    """Affects the modules that are loaded from now on."""
    sys.set_lazy_imports_filter(_is_lazy)
    sys.set_lazy_imports("all")
    sys.meta_path.insert(0, _GrpcFinder())


def load_pending() -> None:
    """Ends the mode, and loads what the loaded modules have imported lazily.

    For a command that serves for long, or removes its own files."""
    sys.set_lazy_imports("normal")
    for module in list(sys.modules.values()):
        for name, value in list(getattr(module, "__dict__", {}).items()):
            if type(value) is LazyImportType:
                with suppress(ImportError):  # the module may be for another system
                    getattr(module, name)


def _is_lazy(importer: str | None, _imported: str, _names: tuple[str, ...] | None) -> bool:
    # A module of protobuf messages needs the files that it imports in the descriptor pool, but never uses their names.
    return importer is not None and importer.partition(".")[0] in _LAZY_PACKAGES and not importer.endswith("_pb2")


class _GrpcFinder:
    """gRPC's core is compiled, and its imports cannot be lazy. So it gets stand-ins for those that we rarely need."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        found = PathFinder.find_spec(name, path) if name == _GRPC_CORE else None
        if found is not None and found.origin is not None:
            found.loader = _GrpcLoader(name, found.origin)
        return found


class _GrpcLoader(ExtensionFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        for name in _RARELY_USED_BY_GRPC:
            sys.modules.setdefault(name, _StandIn(name))
        try:
            super().exec_module(module)
        finally:
            _withdraw(*_RARELY_USED_BY_GRPC)


class _StandIn(ModuleType):
    """Imports the module of its name at the first use."""

    def __getattr__(self, name: str) -> Any:
        _withdraw(self.__name__)
        return getattr(import_module(self.__name__), name)


def _withdraw(*names: str) -> None:
    for name in names:
        if isinstance(sys.modules.get(name), _StandIn):
            del sys.modules[name]
