import errno
from pathlib import Path

import pytest
from swarm.host import cgroups

from tests.support.cgroups import refuse


class Root:
    """The root cgroup of a container, which acts on writes as the kernel does. Process 1 forks just before it moves."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.path, self.pids, self.moved = path, {"1", "7", "8"}, set[str]()
        (path / "cgroup.type").write_text("domain\n")
        (path / "cgroup.controllers").write_text("cpu memory pids\n")
        (path / "cgroup.procs").write_text("\n".join(self.pids))
        self.delegated = ""
        monkeypatch.setattr(cgroups, "SYSTEMD", path / "systemd")
        monkeypatch.setattr(Path, "write_text", lambda file, text: self._write(file, text))  # noqa: PLW0108 - a method

    def _write(self, file: Path, text: str) -> None:
        if file.name == "cgroup.subtree_control":
            assert not self.pids, "EBUSY"
            self.delegated = text
            return
        assert file == self.path / "init/cgroup.procs"
        self.pids = self.pids - {text} | ({"9"} if text == "1" else set())
        (self.path / "cgroup.procs").write_bytes("\n".join(self.pids).encode())
        if text == "8":
            raise ProcessLookupError
        self.moved.add(text)


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Root:
    return Root(tmp_path, monkeypatch)


def test_a_containers_root_hands_down_its_controllers_after_all_processes_have_left(root: Root) -> None:
    cgroups.delegate_controllers(root.path)
    assert root.moved == {"1", "7", "9"}
    assert root.delegated == "+cpu +memory +pids"


@pytest.mark.parametrize("case", ["real host", "systemd", "no processes"])
def test_other_roots_stay_as_they_are(root: Root, case: str) -> None:
    if case == "real host":
        (root.path / "cgroup.type").unlink()
    elif case == "systemd":
        cgroups.SYSTEMD.mkdir()
    else:
        (root.path / "cgroup.procs").write_bytes(b"")
    cgroups.delegate_controllers(root.path)
    assert not (root.moved or root.delegated or (root.path / "init").exists())


@pytest.mark.parametrize("number", [errno.ENOENT, errno.ENODEV])
def test_a_removed_cgroup_has_no_members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    refuse(monkeypatch, number, tmp_path / "cgroup.procs")
    assert cgroups.members(tmp_path) == set()


def test_a_threaded_cgroup_has_its_threads_as_members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "cgroup.threads").write_text("0\n17\n18\n")
    refuse(monkeypatch, errno.EOPNOTSUPP, tmp_path / "cgroup.procs")
    assert cgroups.members(tmp_path) == {17, 18}


def test_a_cgroup_that_cannot_be_read_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refuse(monkeypatch, errno.EACCES, tmp_path / "cgroup.procs")
    with pytest.raises(PermissionError):
        cgroups.members(tmp_path)
