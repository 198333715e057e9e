"""Finds the files of our code, which is the running one, and of the locked Python and libraries."""

import importlib.util
import platform
import sys
import zipfile
from pathlib import Path, PurePosixPath

from swarm.basics.errors import FailedPrecondition

from orchestrator.servers.installation import layout
from orchestrator.servers.package import elf, interpreter, wheels
from orchestrator.servers.package.target import PackageTarget

SITE_PACKAGES = f"{interpreter.LIBRARY}/site-packages"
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


def runtime(target: PackageTarget, directory: Path) -> interpreter.Files:
    """Python and the libraries, by their paths below the version directory in which they will run.

    Raises SwarmError and OSError."""
    own = Path(sys.prefix).resolve()
    if own.parent == layout.ROOT and platform.machine() == target.machine:
        return _installed_runtime(own, directory)
    libraries = {f"{SITE_PACKAGES}/{name}": data for name, data in dependencies(target).items()}
    return {**_python(target, directory), **libraries}


def _installed_runtime(own: Path, directory: Path) -> interpreter.Files:
    """An installed package has all these files, so a server sets up others of its kind without the internet."""
    built_for = layout.ROOT / (own / layout.PACKAGED_VERSION.name).read_text()
    found: interpreter.Files = {}
    for path in own.rglob("*"):
        if "__pycache__" not in path.parts and not path.is_dir(follow_symlinks=False):
            content = PurePosixPath(path.readlink()) if path.is_symlink() else path.read_bytes()
            found[str(path.relative_to(own))] = interpreter.relocated(content, str(built_for), str(directory))
    return found


def _python(target: PackageTarget, directory: Path) -> interpreter.Files:
    try:
        files = interpreter.files(target.machine, str(directory))
    except interpreter.Unobtainable as error:
        raise FailedPrecondition(
            f"the package for {target.architecture} cannot be built: {error}, or name a package with --package"
        ) from error
    return {
        name: elf.without_debugging(data) if isinstance(data, bytes) and data.startswith(elf.MAGIC) else data
        for name, data in files.items()
        if not name.startswith(f"{interpreter.LIBRARY}/ensurepip/")  # the libraries include pip
    }


def dependencies(target: PackageTarget) -> dict[str, bytes]:
    """The code, metadata and licences of the libraries, by their paths below site-packages.

    Raises SwarmError and OSError."""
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
