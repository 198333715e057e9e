import io
from pathlib import Path

import pytest

from tests.simulation.control_plane.conftest import _leaders  # noqa: F401
from tests.unit.orchestrator.cli.conftest import _no_surroundings  # noqa: F401

pytest.register_assert_rewrite("tests.simulation.advice.cases")


@pytest.fixture(autouse=True)
def _at_a_terminal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user works in an empty directory, and confirms one question."""
    answers = io.StringIO("y\n")
    answers.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", answers)
    monkeypatch.chdir(tmp_path)
