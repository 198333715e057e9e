"""The copy of a host path has its files, and nothing that leads back to the host."""

import os
import stat
from pathlib import Path

import pytest

from agent.containers import host_copies
from agent.containers.host_copies import copy_host_path


def test_only_directories_files_and_links_are_copied(tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "copies/0"
    (source / "below").mkdir(parents=True)
    (source / "below/site.conf").write_text("settings")
    (source / "below/site.conf").chmod(0o640)
    (source / "link").symlink_to(tmp_path)
    os.mkfifo(source / "below/queue.conf")
    os.mknod(source / "db.conf", stat.S_IFSOCK)

    assert copy_host_path(source, target) == ""
    assert [sorted(each.name for each in place.iterdir()) for place in (target, target / "below")] == [
        ["below", "link"],
        ["site.conf"],
    ]
    file = target / "below/site.conf"
    assert (file.read_text(), stat.S_IMODE(file.stat().st_mode)) == ("settings", 0o640)
    assert not file.samefile(source / "below/site.conf") and (target / "link").readlink() == tmp_path


def test_a_mounted_link_gives_the_file_behind_it(tmp_path: Path) -> None:
    (tmp_path / "Berlin").write_text("zone")
    (tmp_path / "localtime").symlink_to("Berlin")
    assert copy_host_path(tmp_path / "localtime", target := tmp_path / "copies/0") == ""
    assert target.read_text() == "zone" and not target.is_symlink()


@pytest.mark.parametrize("kind", [stat.S_IFSOCK, stat.S_IFIFO])
def test_a_socket_or_fifo_becomes_an_empty_file(tmp_path: Path, kind: int) -> None:
    os.mknod(tmp_path / "site.conf", kind)
    assert "not a regular file" in copy_host_path(tmp_path / "site.conf", target := tmp_path / "copies/0")
    assert target.is_file() and not target.read_bytes()


@pytest.mark.parametrize("limit", ["MAX_COPIED_BYTES", "MAX_COPIED_FILES"])
def test_a_large_directory_stays_empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(host_copies, limit, 3)
    (source := tmp_path / "media").mkdir()
    for name in "abcd":
        (source / name).write_text(name)
    assert "has more than" in copy_host_path(source, target := tmp_path / "copies/0")
    assert not list(target.iterdir())
