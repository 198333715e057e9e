"""Passwords with quotes or a comment. Releases up to feature level 5 gave restic the whole rest of the line."""

from __future__ import annotations

from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.host.process import run

from tests.integration.swarm.host.test_restic import restic, version  # noqa: F401  each test runs with both versions

pytestmark = pytest.mark.slow

WRITTEN = '"correct horse" # of the shop'
SECRET = f"RESTIC_PASSWORD={WRITTEN}\n"


async def by_hand(target: Path, password: str, command: str) -> None:
    await run(["restic", "--no-cache", "-r", target / "volumes/data", command], env={"RESTIC_PASSWORD": password})


async def test_a_new_repository_opens_for_its_user(tmp_path: Path) -> None:
    await restic(tmp_path, secret=SECRET).prepare()
    await by_hand(tmp_path, "correct horse", "snapshots")


async def test_the_repository_of_an_older_release_still_opens(tmp_path: Path) -> None:
    await by_hand(tmp_path, WRITTEN, "init")
    (tmp_path / "file").write_text("rows")
    made = await restic(tmp_path, secret=SECRET).back_up(tmp_path / "file", 1e9)
    await restic(tmp_path, secret=SECRET).restore(made.id, tmp_path / "restored")
    assert (tmp_path / "restored/file").read_text() == "rows"


async def test_a_comment_does_not_become_the_only_password(tmp_path: Path) -> None:
    with pytest.raises(FailedPrecondition, match="RESTIC_PASSWORD is empty"):
        await restic(tmp_path, secret="RESTIC_PASSWORD= # fill in").prepare()
