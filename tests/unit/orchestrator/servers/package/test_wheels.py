"""Dependencies come from the lock, through a real pip and a directory that stands in for PyPI."""

import os
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition

from orchestrator.servers.package import PackageTarget, contents, wheels
from orchestrator.servers.package.choice import Packages
from tests.support.wheels import write_wheel

TARGET = PackageTarget("arm64")
pytestmark = pytest.mark.slow


@pytest.fixture
def lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))  # no other Python can lend its pip
    monkeypatch.setattr(wheels, "RUNTIME_LOCK", tmp_path / "lock")
    return wheels.RUNTIME_LOCK


def test_a_server_gets_the_locked_version_and_not_that_of_the_client(tmp_path: Path, lock: Path) -> None:
    files = {"h11.py": "locked", "h11-0.1.data/platlib/more.py": "more", "h11-0.1.data/scripts/command": ""}
    wheel, line = write_wheel(tmp_path, "h11", "0.1", files, "cp315-cp315-manylinux_2_28_aarch64")
    write_wheel(tmp_path, "h11", "0.2", {"h11.py": "newer"})
    lock.write_text(f"{line}\nold==1 ; python_full_version < '3.15'\nmac==1 ; sys_platform == 'darwin'\n")
    found = contents.dependencies(TARGET)
    assert {name: found[name] for name in found if "dist-info" not in name} == {"h11.py": b"locked", "more.py": b"more"}

    wheel.unlink()
    unused = tmp_path / "swarmctl/wheels_unused"
    unused.mkdir()
    os.utime(unused, (0, 0))
    assert contents.dependencies(TARGET) == found, "the cache has it"
    assert not unused.exists()


def test_a_wheel_with_another_hash_is_refused(tmp_path: Path, lock: Path) -> None:
    lock.write_text(write_wheel(tmp_path, "h11", "0.1", {"h11.py": "locked"})[1])
    write_wheel(tmp_path, "h11", "0.1", {"h11.py": "changed"})
    with pytest.raises(FailedPrecondition, match=r"h11==0\.1 does not have the locked hash"):
        contents.dependencies(TARGET)
    assert not list(tmp_path.glob("swarmctl/*"))


def test_a_dry_run_names_a_dependency_whose_wheels_do_not_fit(tmp_path: Path, lock: Path) -> None:
    for tag in (
        "cp313-cp313-manylinux2014_aarch64",
        "cp315-cp315-manylinux2014_x86_64",
        "cp315-cp315-manylinux_2_39_aarch64",
        "cp315-cp315-macosx_11_0_arm64",
    ):
        lock.write_text(write_wheel(tmp_path, "h11", "0.1", {}, tag)[1])
    with pytest.raises(FailedPrecondition, match=r"for arm64 cannot be built: pip found no wheel of h11==0\.1"):
        Packages([]).check([TARGET])
