"""Data that cannot be looked at never counts as gone."""

import re
from pathlib import Path

import pytest
from swarm.host.paths import exists, is_dir, is_file

from tests import ROOT

KEEP_DATA = """agent/containers agent/images/storage agent/node agent/services agent/standalone agent/tasks agent/volumes
               orchestrator/core orchestrator/manager proto/swarm/identity"""


def test_only_a_missing_path_does_not_exist(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert [exists(tmp_path / name) for name in ("file", "other", "file/below", "a\0b")] == [True, False, False, False]
    assert [is_file(tmp_path / name) for name in ("file", "other", "")] == [True, False, False]
    assert [is_dir(tmp_path / name) for name in ("file", "other", "")] == [False, False, True]


@pytest.mark.parametrize("ask", [exists, is_dir, is_file])
def test_another_error_is_no_answer(ask, tmp_path: Path) -> None:
    with pytest.raises(OSError, match="too long"):
        ask(tmp_path / ("x" * 300))


def test_the_code_that_keeps_data_does_not_ask_pathlib() -> None:
    sources = [path for top in KEEP_DATA.split() for path in (ROOT / top).rglob("*.py")]
    assert [path for path in sources if re.search(r"\.(exists|is_dir|is_file)\(\)", path.read_text())] == []
