"""Data that cannot be looked at never counts as gone."""

from pathlib import Path

import pytest
from swarm.host.paths import exists

from tests import ROOT


def test_only_a_missing_path_does_not_exist(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert [exists(tmp_path / name) for name in ("file", "other", "file/below", "a\0b")] == [True, False, False, False]
    with pytest.raises(OSError, match="too long"):
        exists(tmp_path / ("x" * 300))


def test_the_code_for_volumes_and_raft_uses_it() -> None:
    sources = [path for top in ("agent/volumes", "orchestrator/core/raft") for path in (ROOT / top).rglob("*.py")]
    assert [path for path in sources if ".exists()" in path.read_text()] == []
