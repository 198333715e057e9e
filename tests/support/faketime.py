"""Shows the daemons of a lab another date, through libfaketime. The machine's clock stays as it is."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from orchestrator.lab import hosts


@contextmanager
def faked_clock(monkeypatch: pytest.MonkeyPatch, directory: Path) -> Iterator[dict[str, str]]:
    """Yields the variables that new daemons get. Add `FAKETIME` or `FAKETIME_TIMESTAMP_FILE`."""
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    variables = {"LD_PRELOAD": str(library), "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    # libfaketime 0.9.10 breaks the system call of `time.sleep`.
    (directory / "sitecustomize.py").write_text(
        "import select, time; time.sleep = lambda s: select.select([], [], [], s)"
    )
    variables["PYTHONPATH"] = str(directory)
    spawn, started = hosts.spawn, []

    def spawn_then(arguments: list[str], *, environment: dict[str, str], **options: Any) -> subprocess.Popen[bytes]:
        started.append(spawn(arguments, environment=environment | variables, **options))
        return started[-1]

    monkeypatch.setattr(hosts, "spawn", spawn_then)
    try:
        yield variables
    finally:
        for process in started:
            for left in Path("/dev/shm").glob(f"*faketime_*_{process.pid}"):
                left.unlink()
