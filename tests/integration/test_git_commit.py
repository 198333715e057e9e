"""The commit that a release records."""

import subprocess
from pathlib import Path

from orchestrator.cli.commands.stack.submitting import git_commit


def test_a_release_names_the_commit_and_whether_files_changed(tmp_path: Path) -> None:
    def git(line: str) -> str:
        command = ["git", "-c", "user.name=Ann", "-c", "user.email=ann@example.com", *line.split()]
        return subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True).stdout.strip()

    git("init")
    assert git_commit(str(tmp_path)) == ""
    (tmp_path / "compose.yaml").touch()
    for line in ("add .", "commit -m first", "tag -m first v1"):
        git(line)
    assert git_commit(str(tmp_path)) == git("rev-parse HEAD")
    (tmp_path / "compose.yaml").write_text("changed")
    assert git_commit(str(tmp_path)) == git("rev-parse HEAD") + "-dirty"
