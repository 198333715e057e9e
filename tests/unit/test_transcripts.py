"""The manual's examples stay those of one run when a test rewrites them."""

import subprocess
from pathlib import Path

import pytest

from tests.support.transcripts import Page


def page_with(*outputs: str) -> str:
    first, second, third, other = (f"```console\n$ show\n{output}\n```\n" for output in outputs)
    return f"# Guide\n\n## Outdated\n\n{first}{second}{third}\n## Current\n\n{other}"


def test_an_outdated_example_renews_its_whole_section(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARM_WRITE_MANUAL", "1")
    (file := tmp_path / "guide.md").write_text(page_with("on m1", "old words", "on m1", "on m1"))
    outputs = iter(["on m2\n", "new words\n", "on m2\n", "on m2\n"])
    page = Page(str(file), lambda line: subprocess.CompletedProcess(line, 0, next(outputs)))
    for _ in range(4):
        page.example()
    assert file.read_text() == page_with("on m2", "new words", "on m2", "on m1")
