"""The version of a build, and what an sdist holds."""

import importlib.util
import os
import subprocess
from pathlib import Path

from hatchling.builders.sdist import SdistBuilder
from swarm.version import VERSION

from tests import ROOT

_spec = importlib.util.spec_from_file_location("build_version", ROOT / "proto" / "build_version.py")
assert _spec is not None and _spec.loader is not None
build_version = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(build_version)


def git(root: Path, *arguments: str, at: str = "2027-01-05T00:03:09Z") -> None:
    environment = {**os.environ, "GIT_COMMITTER_DATE": at, "GIT_CONFIG_GLOBAL": os.devnull}
    identity = ("-c", "user.name=a", "-c", "user.email=a@example.com")
    subprocess.run(["git", *identity, "-C", str(root), *arguments], check=True, capture_output=True, env=environment)


def numbers(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split("."))


def test_each_commit_has_a_higher_version_than_the_one_before(tmp_path: Path) -> None:
    git(tmp_path, "init")
    git(tmp_path, "commit", "--allow-empty", "-m", "one")
    first = build_version.version(tmp_path)
    git(tmp_path, "commit", "--allow-empty", "-m", "two", at="2027-01-05T00:03:10Z")
    second = build_version.version(tmp_path)
    git(tmp_path, "commit", "--allow-empty", "-m", "three", at="2027-10-01T00:00:00Z")
    assert (first, second) == ("27.105.309", "27.105.310")
    assert numbers("0.1.0") < numbers(first) < numbers(second) < numbers(build_version.version(tmp_path))


def test_an_archive_without_history_has_the_version_of_its_commit(tmp_path: Path) -> None:
    (tmp_path / "proto").mkdir()
    (tmp_path / "proto" / "archive-time").write_text("1799107389\n")
    assert build_version.version(tmp_path) == "27.105.309"


def test_a_plain_copy_has_the_version_of_its_newest_source(tmp_path: Path) -> None:
    git(tmp_path, "init")  # a directory above the copy may be a repository of something else
    copy = tmp_path / "copy"
    (copy / "agent").mkdir(parents=True)
    (copy / "agent" / "main.py").touch()
    os.utime(copy / "agent" / "main.py", (1799107389, 1799107389))
    assert build_version.version(copy) == "27.105.309"


def test_an_sdist_holds_the_program_and_nothing_else() -> None:
    files = SdistBuilder(str(ROOT)).recurse_included_files()
    names = {Path(file.distribution_path).parts[0] for file in files}
    assert names == {"agent", "orchestrator", "proto", "CHANGELOG.md", "LICENSE", "README.md"}


def test_the_program_knows_the_version_of_its_build() -> None:
    assert numbers(VERSION) > numbers("0.1.0")
