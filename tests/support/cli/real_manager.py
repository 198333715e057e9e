"""Runs commands against a real manager without nodes."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from orchestrator.cli import main
from tests.support.managers.api import ServedApi

Run = Callable[..., str]


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as served:
        yield served


@pytest.fixture
def swarmctl(managers: ServedApi, capsys: pytest.CaptureFixture[str]) -> Run:
    def run(*words: str, code: int = 0) -> str:
        capsys.readouterr()
        ended = main.run(["--host", managers.host, *words])
        captured = capsys.readouterr()
        assert ended == code, captured.err
        return captured.err if code else captured.out

    return run
