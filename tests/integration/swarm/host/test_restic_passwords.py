"""Passwords with quotes, a comment, or bytes that are not UTF-8. Earlier releases gave restic other readings of them."""

import os
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.host.process import run

from tests.support.volumes.restic import restic, version

__all__ = ["version"]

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


async def test_a_new_password_keeps_bytes_that_are_not_utf_8(tmp_path: Path) -> None:
    await restic(tmp_path, secret=os.fsdecode(b'RESTIC_PASSWORD="caf\xe9" # Latin-1')).prepare()
    await by_hand(tmp_path, os.fsdecode(b"caf\xe9"), "snapshots")
    with pytest.raises(FailedPrecondition, match="wrong password"):
        await restic(tmp_path, secret=os.fsdecode(b"RESTIC_PASSWORD=caf\xe8")).backups()


async def test_a_repository_with_replaced_bytes_still_opens(tmp_path: Path) -> None:
    await by_hand(tmp_path, "caf\ufffd", "init")
    assert await restic(tmp_path, secret=os.fsdecode(b"RESTIC_PASSWORD=caf\xe9")).backups() == []


async def test_broken_utf_16_opens_its_repository_but_creates_none(tmp_path: Path) -> None:
    secret = os.fsdecode("RESTIC_PASSWORD=a".encode("utf-16") + b"\n")
    with pytest.raises(FailedPrecondition, match="broken UTF-16"):
        await restic(tmp_path, secret=secret).prepare()
    await by_hand(tmp_path, "a\ufffd", "init")
    await restic(tmp_path, secret=secret).prepare()
