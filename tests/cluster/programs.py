"""Programs that Debian has no packages of, but conda-forge has. CI has micromamba; a fresh host may not."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

_installed: dict[str, Path] = {}  # by earlier tests


def program(directory: Path, name: str, package: str = "") -> Path:
    """The program in PATH, or else one that is installed in `directory`. Skips the test if neither is possible."""
    if found := shutil.which(name):
        return Path(found)
    if name in _installed:
        return _installed[name]
    if not shutil.which("micromamba"):
        pytest.skip(f"needs `{name}` in PATH, or micromamba to get it from conda-forge")
    create = [
        "micromamba",
        "create",
        "--yes",
        "--prefix",
        directory / name,
        "--channel",
        "conda-forge",
        package or name,
    ]
    subprocess.run(["flock", __file__, *create], check=True, timeout=300)  # pytest's workers share the package cache
    return _installed.setdefault(name, directory / name / "bin" / name)
