"""Nobody needs a compiler: PyPI has wheels for all supported servers and Macs. uv reads only their metadata."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from orchestrator.servers.package.target import GLIBC_MINOR, MACHINES
from orchestrator.servers.package.wheels import SOURCE_ONLY
from tests.support import locks

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("machine", MACHINES.values())]


def check_wheels(platform: str, *files: Path) -> None:
    command = [
        *locks.UV, "pip", "compile", *files, f"--python={sys.executable}", f"--python-version={locks.PYTHON}",
        f"--python-platform={platform}", "--only-binary=:all:", *(f"--no-binary={name}" for name in SOURCE_ONLY),
        "--no-build-isolation",
    ]  # fmt: skip
    environment = {**os.environ, "MACOSX_DEPLOYMENT_TARGET": "15.0"}  # google-re2 has no wheel for macOS 14
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr


def test_servers_have_wheels(machine: str) -> None:
    check_wheels(f"{machine}-manylinux_2_{GLIBC_MINOR}", locks.RUNTIME, locks.BUILD)


def test_the_client_has_wheels_on_macos(machine: str) -> None:
    """The lock has the versions that pip chose when it was written. If one lacks a wheel, pyproject.toml needs a limit."""
    check_wheels(f"{machine}-apple-darwin", locks.RUNTIME, locks.BUILD)
