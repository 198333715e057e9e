"""Lets the files of a made-up cgroup fail as the kernel's can."""

import os
from pathlib import Path

import pytest


def refuse(monkeypatch: pytest.MonkeyPatch, number: int, *files: Path) -> None:
    """Makes each use of these files fail with this error number."""
    real_open = Path.open

    def failing_open(path: Path, *arguments, **options):
        if path in files:
            raise OSError(number, os.strerror(number), str(path))
        return real_open(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", failing_open)
