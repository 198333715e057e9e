import io
from pathlib import Path

import pytest

from tests.support.cli.scripted import no_surroundings
from tests.support.simulations.control_plane.fixtures import leaders_stopped

__all__ = ["leaders_stopped", "no_surroundings"]


@pytest.fixture(autouse=True)
def _at_a_terminal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user works in an empty directory, and confirms one question."""
    answers = io.StringIO("y\n")
    answers.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", answers)
    monkeypatch.chdir(tmp_path)
