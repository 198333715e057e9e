"""No process that we start imports from the current directory."""

import re
import subprocess
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.host.python import python

from orchestrator.cli.commands.swarm import snapshots
from tests import ROOT

# The interpreter (not just its directory), by its path or by its name; and the module that starts it for us.
STARTS_PYTHON = re.compile(
    r"""sys\.executable(?!\)\.parent)|import .*\bexecutable\b|[\[(]\s*"python[0-9.]*",|(import|from) multiprocessing"""
)


@pytest.fixture
def marker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file that appears if a module of the current directory runs."""
    (tmp_path / "orchestrator").mkdir()
    for name in ("orchestrator/__init__.py", "json.py"):
        (tmp_path / name).write_text(f"open({str(tmp_path / 'marker')!r}, 'w')")
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONSAFEPATH", raising=False)
    return tmp_path / "marker"


def test_only_one_function_starts_python() -> None:
    sources = [path for top in ("agent", "orchestrator", "proto/swarm") for path in (ROOT / top).rglob("*.py")]
    found = [str(path.relative_to(ROOT)) for path in sources if STARTS_PYTHON.search(path.read_text())]
    assert found == ["proto/swarm/host/python.py"], "build the command line with swarm.host.python.python()"


@pytest.mark.parametrize("arguments", [("-c", "import json"), ("-m", "json.tool", "--help")])
def test_python_ignores_the_current_directory(marker: Path, arguments: tuple[str, ...]) -> None:
    subprocess.run(python(*arguments), check=True, capture_output=True, timeout=60)
    assert not marker.exists()


@pytest.mark.slow
def test_inspecting_a_snapshot_ignores_the_current_directory(marker: Path) -> None:
    Path("some.snapshot").write_text("x")
    with pytest.raises(InvalidArgument, match="snapshot"):
        snapshots.read(Path("some.snapshot"))
    assert not marker.exists()
