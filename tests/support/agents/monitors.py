"""A process that looks like a container's monitor, and that container's bundle."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest


@pytest.fixture
def bundle(tmp_path: Path) -> Path:
    directory = tmp_path / "state/containers/t1/bundle"
    directory.mkdir(parents=True)
    (directory / "config.json").write_text("{}")
    return directory


@pytest.fixture
def monitor(tmp_path: Path, bundle: Path) -> Iterator[subprocess.Popen[bytes]]:
    """What a container's monitor looks like from outside."""
    files = tmp_path / "run/containers/t1"
    files.mkdir(parents=True)
    with subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()", str(bundle)]) as process:
        (files / "monitor.pid").write_text(f"{process.pid}\n")
        yield process
        process.kill()
