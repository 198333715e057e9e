"""Reads the locks, and downloads their wheels for a target into the user's cache.

`runtime.lock` has what servers run, and `build.lock` the tools that make wheels. Both travel with the code, so the client's own
libraries play no part. pip checks the hashes, and uses the index that the user has configured.
"""

import asyncio
import hashlib
import os
import re
import shutil
import tempfile
import time
import zipfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from packaging.requirements import Requirement
from swarm.basics.errors import FailedPrecondition
from swarm.host.process import run
from swarm.host.python import python

from orchestrator.servers.package.interpreter import cache_directory
from orchestrator.servers.package.target import PackageTarget

RUNTIME_LOCK = Path(__file__).with_name("runtime.lock")
BUILD_LOCK = Path(__file__).with_name("build.lock")
SOURCE_ONLY = ("pysyncobj",)  # PyPI has no wheel, but it is pure Python
PIP_TIMEOUT = 1800.0  # seconds for all downloads of a target
CACHE_LIFETIME = 7 * 86400  # seconds after the last use


@dataclass(frozen=True)
class Pin:
    """One entry of a lock. As a string, it is a line of a requirements file."""

    name: str
    version: str
    hashes: tuple[str, ...]

    def __str__(self) -> str:
        return " --hash=".join((f"{self.name}=={self.version}", *self.hashes))


def pins(lock: Path, target: PackageTarget) -> list[Pin]:
    """The entries that apply to the target."""
    found = []
    for line in re.findall(r"^\w.*", lock.read_text("utf-8").replace("\\\n", ""), re.MULTILINE):
        text, *hashes = (part.strip() for part in line.split("--hash="))
        requirement = Requirement(text)
        if requirement.marker is None or requirement.marker.evaluate(target.markers):
            found.append(Pin(requirement.name, str(requirement.specifier).removeprefix("=="), tuple(hashes)))
    return found


def note_use(path: Path, pattern: str) -> None:
    """Keeps this entry in the cache, and removes its neighbours that match `pattern` and were not used for long."""
    os.utime(path)
    for other in path.parent.glob(pattern):
        if other.stat().st_mtime < time.time() - CACHE_LIFETIME:
            with tempfile.TemporaryDirectory(dir=path.parent) as trash:  # half a directory would pass for a whole one
                shutil.move(other, trash)


def fetch(wanted: Sequence[Pin], target: PackageTarget) -> Path:
    """A directory with one wheel for each pin. It appears complete or not at all. Raises SwarmError and OSError."""
    text = "".join(f"{pin}\n" for pin in wanted)
    sources = [pin for pin in wanted if pin.name in SOURCE_ONLY]
    builder = [pin for pin in pins(BUILD_LOCK, target) if pin.name == "setuptools"] if sources else []
    digest = hashlib.sha256(repr((text, builder, target.platforms)).encode()).hexdigest()[:16]
    directory = cache_directory() / f"wheels_{target.python}_{target.architecture}_{digest}"
    if not directory.exists():
        directory.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory.parent) as name:
            scratch = Path(name)
            _download([*(pin for pin in wanted if pin not in sources), *builder], target, scratch)
            if sources:
                _build(sources, target, scratch, keep_builder=builder[0] in wanted)
            try:
                (scratch / "wheels").rename(directory)
            except OSError:
                if not directory.exists():  # otherwise another process was faster
                    raise
    note_use(directory, "wheels_*")
    return directory


def _download(wanted: Sequence[Pin], target: PackageTarget, scratch: Path) -> None:
    # The lock has checked which Pythons each version allows. pip would take 3.15 for 3.15.0.
    arguments = [
        "download", "--only-binary=:all:", f"--dest={scratch}/wheels", "--ignore-requires-python", "--implementation=cp",
        f"--python-version={target.python}", f"--abi=cp{target.python.replace('.', '')}",
        *(f"--platform={name}" for name in target.platforms),
    ]  # fmt: skip
    _pip(arguments, wanted, target, scratch, {})


def _build(sources: Sequence[Pin], target: PackageTarget, scratch: Path, *, keep_builder: bool) -> None:
    """Builds wheels from the sources, with the locked setuptools."""
    builder = next(scratch.glob("wheels/setuptools-*.whl"))
    with zipfile.ZipFile(builder) as archive:
        archive.extractall(scratch / "builder")
    if not keep_builder:
        builder.unlink()
    arguments = ["wheel", "--no-binary=:all:", "--use-pep517", "--no-build-isolation", "--no-cache-dir"]
    _pip([*arguments, f"--wheel-dir={scratch}/wheels"], sources, target, scratch, {"PYTHONPATH": f"{scratch}/builder"})


def _pip(
    arguments: list[str], wanted: Sequence[Pin], target: PackageTarget, scratch: Path, env: Mapping[str, str]
) -> None:
    listed = scratch / "requirements.txt"
    listed.write_text("".join(f"{pin}\n" for pin in wanted))
    flags = ("--quiet", "--disable-pip-version-check", "--no-deps", "--require-hashes", f"--requirement={listed}")
    done = asyncio.run(run(python("-m", "pip", *arguments, *flags), timeout=PIP_TIMEOUT, check=False, env=env))
    if done.exit_code == 0:
        return
    said = done.stderr.decode(errors="replace").strip()
    if changed := re.search(r"DO NOT MATCH THE HASHES.*\n\s*(\S+)", said):
        reason = f"the downloaded {changed[1]} does not have the locked hash"
    elif missing := re.search(r"No matching distribution found for (\S+)", said):
        reason = f"pip found no wheel of {missing[1]} for it"
    else:
        reason = "pip failed ({})".format(said.rpartition("\n")[2])
    raise FailedPrecondition(
        f"the package for {target.architecture} cannot be built: {reason}; "
        "check the connection to PyPI or to the mirror that PIP_INDEX_URL names, or name a package with --package"
    )
