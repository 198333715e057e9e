"""A container without a record is removed as a leftover, so only a missing record may count as none."""

import errno
import os
from pathlib import Path

import pytest

from agent.host.layout import Directories
from agent.standalone.records import Records


def test_a_container_is_no_leftover_while_the_disk_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    records, stat = Records(Directories(tmp_path, tmp_path / "run")), os.stat
    records.reserve("a")
    assert records.unknown() == ["a"]

    def failing(path, **options):
        if Path(path).name == "record":
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", failing)
    with pytest.raises(OSError, match="Input/output error"):
        records.unknown()
