"""Finds the files of our code and of its Python dependencies.

They come from the environment in which this process runs: a checkout, a pip installation or an installed package. So a server
gets the same versions as the client. pip fetches only the dependencies whose local files do not run on the target.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import os
import re
import shutil
import tempfile
import tomllib
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from swarm.errors import FailedPrecondition
from swarm.host.process import run
from swarm.host.python import python

from orchestrator.servers.package.target import Target

PIP_TIMEOUT = 900.0  # seconds for one dependency
_PACKAGES = ("swarm", "orchestrator", "agent")
_CHECKOUT = Path(__file__).parents[3]


def cache_directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "swarmctl")


def own_files() -> dict[str, bytes]:
    """Our code, by its path below site-packages."""
    found = {}
    for name in _PACKAGES:
        spec = importlib.util.find_spec(name)
        assert spec is not None and spec.origin is not None
        top = Path(spec.origin).parent
        for path in top.rglob("[!.]*"):
            if path.is_file() and "__pycache__" not in path.parts and path.suffix != ".pyi":
                found[str(path.relative_to(top.parent))] = path.read_bytes()
    return found


def own_requirements() -> list[str]:
    """In a checkout, pyproject.toml may be newer than what pip recorded."""
    if (_CHECKOUT / "proto" / "build_version.py").exists():
        return list(tomllib.loads((_CHECKOUT / "pyproject.toml").read_text("utf-8"))["project"]["dependencies"])
    return [line for line in metadata.requires("swarmctl") or () if "extra ==" not in line]


def dependencies(requirements: list[str], target: Target) -> list[metadata.Distribution]:
    """All that `requirements` need on the target, by name. Raises FailedPrecondition if one cannot be fetched."""
    found: dict[str, metadata.Distribution] = {}
    followed: set[tuple[str, str]] = set()
    waiting = [(line, "") for line in requirements]
    while waiting:
        line, extra = waiting.pop()
        requirement = Requirement(line)
        if requirement.marker and not requirement.marker.evaluate({**target.markers, "extra": extra}):
            continue
        name = canonicalize_name(requirement.name)
        if name not in found:
            found[name] = _find(name, str(requirement.specifier), target)
        for extra in ("", *requirement.extras):
            if (name, extra) not in followed:
                followed.add((name, extra))
                waiting += [(line, extra) for line in found[name].requires or ()]
    return [found[name] for name in sorted(found)]


def files_of(distribution: metadata.Distribution) -> dict[str, bytes]:
    """Its code, metadata and licences, by their paths below site-packages. Its commands are left out."""
    return {
        str(path): path.read_binary()
        for path in distribution.files or ()
        if path.parts[0] != ".." and "__pycache__" not in path.parts and path.name != "direct_url.json"
    }


def _tags(distribution: metadata.Distribution) -> list[str]:
    """Empty if it was installed without a wheel. Then it lacks its licence and a reliable list of its files."""
    return re.findall(r"^Tag: (\S+)", distribution.read_text("WHEEL") or "", re.MULTILINE)


def _find(name: str, versions: str, target: Target) -> metadata.Distribution:
    compiled = True
    with contextlib.suppress(metadata.PackageNotFoundError):  # the target may need more than this machine
        local = metadata.distribution(name)
        if target.runs(_tags(local)):
            return local
        versions, compiled = f"=={local.version}", bool(_tags(local))
    directory = cache_directory() / "downloads" / f"{target.python}-{target.architecture}" / f"{name}{versions}"
    if not directory.exists():
        _fetch(f"{name}{versions}", target, directory, compiled=compiled)
    return next(iter(metadata.distributions(path=[str(directory)])))


def _fetch(requirement: str, target: Target, directory: Path, *, compiled: bool) -> None:
    """`directory` appears complete or not at all. Only Python code may come as a source archive."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    # The package's own environment has no pip, and neither have those of pipx and uv.
    pip = python() if importlib.util.find_spec("pip") else (shutil.which("python3") or "python3", "-I")
    with tempfile.TemporaryDirectory(dir=directory.parent) as scratch:
        fetched = Path(scratch, "files")
        command = [
            *pip, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps", "--no-compile",
            "--only-binary=:all:" if compiled else "--use-pep517", f"--target={fetched}",
            f"--python-version={target.python}", *(f"--platform={name}" for name in target.platforms), requirement,
        ]  # fmt: skip
        done = asyncio.run(run(command, timeout=PIP_TIMEOUT, check=False))
        if done.exit_code != 0:
            reason = done.complaint.rpartition("\n")[2]
            raise FailedPrecondition(
                f"the package for Python {target.python} on {target.architecture} needs {requirement} from PyPI, but pip "
                f"failed ({reason}); check that pip is installed and reaches PyPI, or name a package with --package"
            )
        try:
            fetched.rename(directory)
        except OSError:
            if not directory.exists():  # otherwise another build was faster
                raise
