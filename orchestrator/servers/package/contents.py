"""Finds the files of our code, which is the running one, and of its locked dependencies."""

import importlib.util
import platform
import sysconfig
import zipfile
from pathlib import Path

from swarm.basics.errors import FailedPrecondition

from orchestrator.servers.installation import layout
from orchestrator.servers.package import wheels
from orchestrator.servers.package.target import MACHINES, PackageTarget

_PACKAGES = ("swarm", "orchestrator", "agent")


def own_files() -> dict[str, bytes]:
    """Our code and the locks, by their paths below site-packages."""
    found = {}
    for name in _PACKAGES:
        spec = importlib.util.find_spec(name)
        assert spec is not None and spec.origin is not None
        top = Path(spec.origin).parent
        for path in top.rglob("[!.]*"):
            if path.is_file() and "__pycache__" not in path.parts and path.suffix != ".pyi":
                found[str(path.relative_to(top.parent))] = path.read_bytes()
    return found


def dependencies(target: PackageTarget) -> dict[str, bytes]:
    """The code, metadata and licences of our dependencies, by their paths below site-packages.

    Raises SwarmError and OSError."""
    top = Path(__file__).parents[3]
    own_kind = (sysconfig.get_python_version(), platform.machine())
    if top.is_relative_to(layout.ROOT) and own_kind == (target.python, MACHINES[target.architecture]):
        # An installed package has exactly these files, so a server sets up others of its kind without PyPI.
        paths = (path for path in top.rglob("*") if path.is_file() and "__pycache__" not in path.parts)
        return {str(path.relative_to(top)): path.read_bytes() for path in paths}
    found: dict[str, bytes] = {}
    for wheel in wheels.fetch(wheels.pins(wheels.RUNTIME_LOCK, target), target).iterdir():
        try:
            with zipfile.ZipFile(wheel) as archive:
                found |= {path: archive.read(name) for name in archive.namelist() if (path := _installed_path(name))}
        except zipfile.BadZipFile as error:
            raise FailedPrecondition(f"{wheel.name} is damaged; remove the directory {wheel.parent}") from error
    return found


def _installed_path(name: str) -> str:
    """Where a member of a wheel goes in site-packages. Empty for directories, commands and C headers."""
    if name.endswith("/"):
        return ""
    first, _, rest = name.partition("/")
    if not first.endswith(".data"):
        return name
    kind, _, path = rest.partition("/")
    return path if kind in ("purelib", "platlib") else ""
