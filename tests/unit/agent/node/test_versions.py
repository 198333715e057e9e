"""Kernels and programs that are too old."""

from pathlib import Path

import pytest

from agent.node.versions import Versions, kernel_problems, program_problems


@pytest.mark.parametrize(("release", "count"), [("5.10.0-28-amd64", 1), ("5.16.0", 0), ("6.1.0-18-cloud-amd64", 0)])
def test_an_old_kernel_is_reported(release: str, count: int) -> None:
    assert len(list(kernel_problems(release))) == count


@pytest.mark.parametrize(
    ("name", "printed", "count"),
    [
        ("buildah", "buildah version 1.23.1 (image-spec 1.0.1, runtime-spec 1.0.2-dev)", 1),
        ("buildah", "buildah version 1.28.2 (image-spec 1.1.0-rc2, runtime-spec 1.0.2-dev)", 0),
        ("crun", "crun version 1.21\nspec: 1.0.0", 0),
        ("crun", "crun version UNKNOWN\nspec: 1.0.0", 0),
        ("nft", "nftables v0.9.8 (E.D.S.)", 1),
        ("rsync", "rsync  version 3.2.7  protocol version 32", 0),
        ("restic", "", 0),
    ],
)
def test_an_old_program_is_reported(name: str, printed: str, count: int) -> None:
    assert len(list(program_problems(name, printed))) == count


async def test_a_problem_is_logged_once_and_goes_when_the_program_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    buildah = tmp_path / "buildah"
    buildah.touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    versions = Versions()
    for version, is_old in (("1.23.1", True), ("1.23.1", True), ("1.39.3", False)):
        buildah.write_text(f"#!/bin/sh\necho buildah version {version}\n")
        await versions.check()
        assert any(problem.kind == "programs-buildah" for problem in versions.problems) == is_old
    sentence = "has buildah 1.23.1, which is too old, so pulling images may fail; install buildah 1.28 or newer"
    assert caplog.text.count(sentence) == 1


async def test_a_program_that_cannot_start_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "rsync").touch(0o755)
    (tmp_path / "rsync").write_text("#!/bin/sh\necho no library >&2; exit 127\n")
    monkeypatch.setenv("PATH", str(tmp_path))
    versions = Versions()
    await versions.check()
    (found,) = (problem for problem in versions.problems if problem.kind == "programs-rsync")
    assert found.problem.endswith("no library") and found.advice.endswith("reinstall rsync")
