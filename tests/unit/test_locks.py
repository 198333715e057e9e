"""The locks agree with pyproject.toml and with each other. tests/integration/test_locks.py asks PyPI for their wheels."""

import re

import pytest
from packaging.requirements import Requirement

from orchestrator.servers.package import PackageTarget, interpreter
from orchestrator.servers.package.wheels import Pin, pins
from tests import ROOT
from tests.support import locks


def test_no_lock_is_stale_or_names_an_index() -> None:
    for path, lines in locks.requirements().items():
        text = path.read_text()
        assert text.startswith(locks.heading(lines)), f"{path.name} is stale; run ./dev lock"
        assert not re.findall(r"://|^-.*", text, re.MULTILINE)


@pytest.mark.parametrize("architecture", ["amd64", "arm64"])
def test_each_requirement_has_one_fitting_version_with_hashes(architecture: str) -> None:
    target = PackageTarget(architecture)
    found: dict[str, Pin] = {}
    for path, lines in locks.requirements().items():
        for pin in pins(path, target):
            assert pin.hashes and found.setdefault(pin.name, pin).version == pin.version
        for wanted in map(Requirement, lines):
            if wanted.marker is None or wanted.marker.evaluate(target.markers):
                assert found[wanted.name].version in wanted.specifier


@pytest.mark.parametrize("machine", interpreter.PLATFORMS)
def test_the_locked_python_is_that_of_the_project(machine: str) -> None:
    locked = {each.name: each for each in interpreter.archives(machine)}
    assert tuple(locked) == interpreter.CARRIED, "python.lock is stale; run ./dev lock"
    assert locked["python"].version.rpartition(".")[0] == interpreter.VERSION
    assert (ROOT / ".python-version").read_text().strip() == interpreter.VERSION
