"""Fetching Python from a directory that stands in for conda-forge. tests/cluster/servers/test_python.py runs the real one."""

import hashlib
import io
import json
import os
import platform
import shutil
import subprocess
import sys
import tarfile
import zipfile
from compression import zstd
from pathlib import Path, PurePosixPath

import pytest
from swarm.basics.errors import FailedPrecondition

from orchestrator.servers.package import PackageTarget, contents, interpreter

MACHINE = platform.machine()
BUILT_IN = "/build/" + "placeholder" * 20
FILES = {
    interpreter.PROGRAM: b"\x7fELF" + f"\0{BUILT_IN}/ssl:{BUILT_IN}/lib\0next\0".encode(),
    f"{interpreter.LIBRARY}/settings.py": f"prefix = '{BUILT_IN}'\n".encode(),
    f"{interpreter.LIBRARY}/test/test_all.py": b"",
    "include/Python.h": b"",
}


def packed(files: dict[str, bytes]) -> bytes:
    stream = io.BytesIO()
    with tarfile.open(fileobj=stream, mode="w") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return zstd.compress(stream.getvalue())


@pytest.fixture
def archive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only file of the channel and of the lock."""
    name = f"{interpreter.PLATFORMS[MACHINE]}/python-3.15.0-build_0.conda"
    path = tmp_path / "conda-forge" / name
    path.parent.mkdir(parents=True)
    listing = json.dumps({"paths": [{"_path": each, "prefix_placeholder": BUILT_IN} for each in FILES]})
    with zipfile.ZipFile(path, "w") as parts:
        parts.writestr("info-a.tar.zst", packed({"info/paths.json": listing.encode(), "info/licenses/LICENSE": b"PSF"}))
        parts.writestr("pkg-a.tar.zst", packed(FILES))
    (tmp_path / "python.lock").write_text(f"{name} {hashlib.sha256(path.read_bytes()).hexdigest()} Python-2.0\n")
    monkeypatch.setattr(interpreter, "LOCK", tmp_path / "python.lock")
    monkeypatch.setenv(interpreter.MIRROR_VARIABLE, f"{tmp_path.as_uri()}/")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return path


def test_python_moves_to_its_directory_with_its_licence_and_trusts_the_host(archive: Path) -> None:
    found = interpreter.files(MACHINE, "/opt/a")
    program = found[interpreter.PROGRAM]
    assert b"\0/opt/a/ssl:/opt/a/lib\0" in program
    assert program.index(b"next") == FILES[interpreter.PROGRAM].index(b"next")
    assert found[f"{interpreter.LIBRARY}/settings.py"] == b"prefix = '/opt/a'\n"
    assert found["licenses/python/LICENSE"] == b"PSF"
    assert found["ssl/cert.pem"] == PurePosixPath("/etc/ssl/certs/ca-certificates.crt")
    assert not [name for name in found if "test" in name or "include" in name]


def test_an_installed_python_moves_on_to_a_longer_path(archive: Path) -> None:
    first, longer = (interpreter.files(MACHINE, prefix) for prefix in ("/opt/a", "/opt/longer"))
    assert {name: interpreter.relocated(content, "/opt/a", "/opt/longer") for name, content in first.items()} == longer
    with pytest.raises(interpreter.Unobtainable, match="too long"):
        interpreter.files(MACHINE, f"{BUILT_IN}s")


def test_the_cache_serves_without_the_channel_unless_it_is_damaged(archive: Path) -> None:
    (locked,) = interpreter.archives(MACHINE)
    cached = interpreter.fetch(locked)
    cached.write_bytes(b"half")
    assert interpreter.fetch(locked).read_bytes() == archive.read_bytes()
    archive.unlink()
    assert interpreter.fetch(locked) == cached


@pytest.mark.parametrize(("content", "reason"), [(b"changed", "the locked hash"), (None, "cannot be downloaded")])
def test_no_package_is_built_from_another_file(
    archive: Path, content: bytes | None, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(contents, "dependencies", lambda _: {})
    archive.write_bytes(content) if content else archive.unlink()
    with pytest.raises(FailedPrecondition, match=rf"{reason}.*CONDA_CHANNEL_ALIAS.*--package"):
        contents.runtime(PackageTarget("amd64" if MACHINE == "x86_64" else "arm64"), Path("/opt/a"))
    assert not interpreter.cache_directory().exists()


@pytest.mark.parametrize("python", ["/usr/bin/python3", sys.executable], ids=["the host's", "ours"])
def test_the_script_replaces_an_installation_only_after_the_download(
    archive: Path, tmp_path: Path, python: str
) -> None:
    command = [python, "-I", shutil.copy(interpreter.__file__, tmp_path), tmp_path / "python"]
    subprocess.run(command, check=True, timeout=60)
    assert os.access(tmp_path / "python/bin/python", os.X_OK)

    archive.unlink()
    shutil.rmtree(interpreter.cache_directory())
    failed = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert failed.stderr.startswith(f"Error: {archive.name} cannot be downloaded") and failed.stderr.count("\n") == 1
    assert (tmp_path / "python/bin/python").exists()
