"""Nobody needs a compiler: PyPI has wheels for all supported servers and Macs. uv reads only their metadata."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from orchestrator.servers.package.target import GLIBC_MINOR, MACHINES
from orchestrator.servers.package.wheels import SOURCE_ONLY
from tests.support import locks

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("python", [locks.OLDEST_PYTHON, *locks.PYTHONS[1:]]),
    pytest.mark.parametrize("machine", MACHINES.values()),
]


def check_wheels(python: str, platform: str, *files: Path) -> None:
    command = [
        *locks.UV, "pip", "compile", *files, f"--python={sys.executable}", f"--python-version={python}",
        f"--python-platform={platform}", "--only-binary=:all:", *(f"--no-binary={name}" for name in SOURCE_ONLY),
        "--no-build-isolation",
    ]  # fmt: skip
    macos = "15.0" if python == "3.15" else "14.0"  # google-re2 has no wheel for Python 3.15 on macOS 14
    environment = {**os.environ, "MACOSX_DEPLOYMENT_TARGET": macos}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr


def test_servers_have_wheels(python: str, machine: str) -> None:
    check_wheels(python, f"{machine}-manylinux_2_{GLIBC_MINOR}", locks.RUNTIME, locks.BUILD)


def test_the_client_has_wheels_on_macos(python: str, machine: str) -> None:
    """The lock has the versions that pip chose when it was written. If one lacks a wheel, pyproject.toml needs a limit."""
    check_wheels(python, f"{machine}-apple-darwin", locks.RUNTIME, locks.BUILD)
