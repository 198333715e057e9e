"""Reading the versions that a host can switch between."""

import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.rules.feature_levels import SUPPORTED
from swarm.version import VERSION

from orchestrator.servers.installation import layout
from orchestrator.servers.upgrade.host import with_installed
from orchestrator.servers.upgrade.plan import InspectedHost, Installed


class ThisMachine:
    """A server whose commands run here. Its `swarmctl` is told of a manager that does not exist."""

    def __init__(self, home: Path) -> None:
        self._environment = {"PATH": "/usr/bin:/bin", "HOME": str(home), "SWARM_HOST": f"unix://{home}/control.sock"}

    def run(self, script: str, **_: Any) -> Any:
        done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, env=self._environment, check=False)
        return SimpleNamespace(code=done.returncode, out=done.stdout)


@pytest.fixture(autouse=True)
def _layout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, path in {"ROOT": tmp_path, "CURRENT": tmp_path / "current", "PREVIOUS": tmp_path / "previous"}.items():
        monkeypatch.setattr(layout, name, path)


def install(link: Path, directory: Path, python: str) -> str:
    (directory / "bin").mkdir(parents=True)
    (directory / "bin" / "python").write_text(f"#!/bin/sh\n{python}\n")
    (directory / "bin" / "python").chmod(0o755)
    link.symlink_to(directory)
    return str(directory)


@pytest.mark.slow
def test_this_version_describes_itself_while_no_manager_answers(tmp_path: Path) -> None:
    directory = install(layout.CURRENT, tmp_path / "opt" / "pip", f'exec {sys.executable} "$@"')
    seen = with_installed(ThisMachine(tmp_path), InspectedHost("n1", ""))
    assert (seen.current, seen.previous) == (Installed(directory, VERSION, SUPPORTED), None)


def test_a_package_has_the_version_of_its_directory_and_early_releases_have_no_level(tmp_path: Path) -> None:
    def printing(**client: Any) -> str:
        return f"echo '{json.dumps({'client': client})}'"

    current = install(layout.CURRENT, tmp_path / "27.1.1+py311.ab", printing(version="27.1.1", feature_level=10))
    previous = install(layout.PREVIOUS, tmp_path / "opt" / "pip", printing(version="0.1.0"))
    seen = with_installed(ThisMachine(tmp_path), InspectedHost("n1", ""))
    assert (seen.current, seen.previous) == (Installed(current, "27.1.1+ab", 10), Installed(previous, "0.1.0", 0))


def test_a_version_whose_python_is_gone_is_broken_and_a_missing_one_is_not(tmp_path: Path) -> None:
    assert with_installed(ThisMachine(tmp_path), InspectedHost("n1", "")).broken == ""
    previous = install(layout.PREVIOUS, tmp_path / "27.1.1+py311.ab", "")
    Path(previous, "bin/python").unlink()
    seen = with_installed(ThisMachine(tmp_path), InspectedHost("n1", ""))
    assert (seen.previous, seen.broken) == (None, previous)
