"""The package as a file. tests/cluster/servers/test_package.py installs it."""

import random
import subprocess
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument

from orchestrator.servers.package import Package, PackageTarget, build, contents, describe, elf
from tests.support.servers.small_package import FIELDS, small_package

TARGET = PackageTarget("amd64")


def dpkg_deb(*words: str | Path) -> str:
    return subprocess.run(["dpkg-deb", *words], capture_output=True, text=True, check=True, timeout=300).stdout


def test_dpkg_and_we_read_what_we_write(tmp_path: Path) -> None:
    path = tmp_path / "a.deb"
    path.write_bytes(small_package())
    assert describe(path) == Package(FIELDS["Version"], PackageTarget("arm64"))
    assert describe(path).release == "26.101.5"
    assert dpkg_deb("--field", path, "Version").strip() == FIELDS["Version"]
    dpkg_deb("--extract", path, tmp_path / "root")
    assert (tmp_path / "root/usr/bin/b").stat().st_mode & 0o777 == 0o755
    assert (tmp_path / "root/usr/share" / ("é" * 90)).read_text() == "odd"


@pytest.mark.parametrize("seed", range(10))
def test_other_files_and_incomplete_ones_are_refused(tmp_path: Path, seed: int) -> None:
    rng, whole, path = random.Random(seed), small_package(), tmp_path / "a.deb"
    cut = whole[: rng.randrange(len(whole) - 1)]
    for content in (cut, whole[:-2], whole[:8] + rng.randbytes(500), small_package(Package="other")):
        path.write_bytes(content)
        with pytest.raises(InvalidArgument, match="is not a complete package of swarmctl"):
            describe(path)


def test_a_host_without_a_package_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="there is no package for the processor armhf"):
        PackageTarget("armhf")


def test_a_binary_runs_without_its_debugging_sections(tmp_path: Path) -> None:
    program = tmp_path / "echo"
    program.write_bytes(elf.without_debugging(Path("/bin/echo").read_bytes()))
    program.chmod(0o755)
    assert subprocess.check_output([program, "runs"]) == b"runs\n"


@pytest.mark.slow
def test_a_package_has_its_manual_and_is_built_again_only_after_a_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    code = {"agent/a.py": b"1"}
    monkeypatch.setattr(contents, "own_files", lambda: code)
    monkeypatch.setattr(contents, "runtime", lambda *_: {"h11-1.dist-info/LICENSE.txt": b""})
    path = build(TARGET, tmp_path)
    inode = path.stat().st_ino
    assert build(TARGET, tmp_path).stat().st_ino == inode
    listed = dpkg_deb("--contents", path)
    for name in (
        "man1/swarmctl-service-create.1.gz",
        "man8/swarmd.8.gz",
        "/_swarmctl",
        "/LICENSE.txt",
        "swarmd.service",
    ):
        assert f"{name}\n" in listed
    code["agent/a.py"] = b"2"
    assert build(TARGET, tmp_path) != path
