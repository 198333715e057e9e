"""Whether a new version has only added files. The files are real."""

import os
import subprocess
from pathlib import Path

import pytest

from agent.volumes.additions import list_data_files


@pytest.mark.parametrize(
    ("script", "has_only_added"),
    [
        ("true", True),
        ("echo b > photos/2; mkdir new; cp -p photos/1 new/wallpaper", True),
        ("echo b >> app.log; echo 7 > server.pid; echo b >> cache/page; chmod 600 rows", True),
        ("echo b >> rows", False),
        ("cp -p rows copy; mv copy rows", False),
        ("rm photos/1", False),
        ("mv photos/1 photos/one", False),
        ("echo b > rows-wal", False),
        ("echo b > rows-journal", False),
        ("mkdir pg_wal; echo b > pg_wal/0001", False),
        ("echo b > 000004.log", False),
    ],
)
async def test_only_new_files_that_are_no_journal_are_additions(
    tmp_path: Path, script: str, has_only_added: bool
) -> None:
    for name in ("rows", "photos/1", "app.log", "cache/page"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("a")
        os.utime(tmp_path / name, (1000, 1000))
    earlier = await list_data_files(tmp_path, "/data")
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)  # noqa: ASYNC221
    assert (await list_data_files(tmp_path, "/data")).only_adds_to(earlier) == has_only_added


@pytest.mark.parametrize(("target", "has_only_added"), [("/app/rows.db", False), ("/app/error.log", True)])
async def test_a_mounted_file_is_judged_by_its_target(tmp_path: Path, target: str, has_only_added: bool) -> None:
    (file := tmp_path / "file").write_text("a")
    earlier = await list_data_files(file, target)
    os.utime(file, (1000, 1000))
    assert (await list_data_files(file, target)).only_adds_to(earlier) == has_only_added
