"""What counts as data that a task has written among its image's files."""

import os
from pathlib import Path

import pytest

from agent.tasks.project_files import find_written_data_file


@pytest.mark.parametrize(
    ("name", "counts"),
    [
        ("code/app/db.sqlite3", True),
        *(
            (name, False)
            for name in ("code/app/__pycache__/a.pyc", "code/tmp/a", "code/a.log", "code/a.pid", "other/a")
        ),
    ],
)
def test_only_data_below_the_path_counts(tmp_path: Path, name: str, counts: bool) -> None:
    (file := tmp_path / "upper" / name).parent.mkdir(parents=True)
    file.write_text("text")
    assert find_written_data_file(tmp_path / "merged", "/code", 10) == f"/{name}" * counts
    os.utime(file, (1, 1))  # as after a change of its owner
    assert not find_written_data_file(tmp_path / "merged", "/code", 10)
