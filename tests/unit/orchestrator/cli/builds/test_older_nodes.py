"""Builds on a node that has no `Solve`."""

from __future__ import annotations

import io
import os
import tarfile
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import PermissionDenied
from swarm.builds.patterns import Ignored
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types

from orchestrator.cli.builds.older_nodes import INLINE, packed
from orchestrator.client.builds.directories import Directory
from tests.unit.orchestrator.cli.conftest import Result, Script

Run = Callable[..., Result]
DONE = node.ImageProgress(image_id="sha256:abc", digest="sha256:def", reference="r:5000/web:latest")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    root = tmp_path / "context"
    (root / "src").mkdir(parents=True)
    (root / "node_modules" / "big").mkdir(parents=True)
    (root / "Dockerfile").write_text("FROM scratch\n")
    (root / "src" / "main.py").write_text("print()\n")
    (root / "src" / "main.pyc").write_text("x")
    (root / "node_modules" / "big" / "file").write_text("x" * 1000)
    (root / "link").symlink_to("src")
    (root / ".dockerignore").write_text("# comment\nnode_modules\n**/*.pyc\nDockerfile\n")
    return root


def names_in(data: bytes) -> list[str]:
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return archive.getnames()


def test_a_build_sends_options_then_the_directory(script: Script, swarmctl: Run, directory: Path) -> None:
    cluster = types.Cluster(spec=types.ClusterSpec(default_registry="r:5000"))
    script.answers["GetCluster"] = control.GetClusterResponse(cluster=cluster)
    script.answers["Build"] = [node.ImageProgress(line="STEP 1"), DONE]
    result = swarmctl(
        "image", "build", "-t", "web", "--build-arg", "A=1", "--label", "b=2", "--no-cache", str(directory)
    )
    assert (result.code, result.out, result.err) == (0, "sha256:abc\n", "STEP 1\n")
    (parts,) = script.asked("Build")
    options = parts[0].options
    assert list(options.tags) == ["web"]
    assert (options.file, dict(options.build_args), options.no_cache) == ("Dockerfile", {"A": "1"}, True)
    assert dict(options.labels) == {"b": "2"}
    assert options.push  # the swarm has a registry of its own
    sent = sorted(names_in(b"".join(part.context for part in parts[1:])))
    assert sent == [".dockerignore", "Dockerfile", "link", "src", "src/main.py"]


def test_the_ignore_file_of_a_build_file_comes_first(script: Script, swarmctl: Run, directory: Path) -> None:
    (directory / "Dockerfile.dockerignore").write_bytes(b"\xef\xbb\xbfsrc\r\nnode_modules\r\n")
    script.answers["Build"] = [DONE]
    assert swarmctl("image", "build", "-t", "web", "--push=false", str(directory)).code == 0
    (parts,) = script.asked("Build")
    sent = names_in(b"".join(part.context for part in parts[1:]))
    assert sent == [".dockerignore", "Dockerfile", "Dockerfile.dockerignore", "link"]


@pytest.mark.parametrize(("words", "pushed"), [([], False), (["--push"], True)])
def test_a_build_stays_here_without_a_registry(
    script: Script, swarmctl: Run, directory: Path, words: list[str], pushed: bool
) -> None:
    script.answers["GetCluster"] = control.GetClusterResponse()
    script.answers["Build"] = [DONE]
    assert swarmctl("image", "build", "-t", "web", *words, str(directory)).code == 0
    assert script.asked("Build")[0][0].options.push is pushed


def test_nothing_is_built_if_the_managers_do_not_say_where_the_image_goes(
    script: Script, swarmctl: Run, directory: Path
) -> None:
    """On a slow host, the image stayed where it was built, and no other node found it."""
    script.answers["GetCluster"] = PermissionDenied("not for you")
    result = swarmctl("image", "build", "-t", "web", str(directory))
    assert (result.code, result.err) == (6, "Error: not for you\n") and not script.asked("Build")


def test_a_directory_that_cannot_be_read_is_named_unless_it_is_ignored(
    script: Script, swarmctl: Run, directory: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    scan = os.listdir

    def refuse(path: Any) -> Any:
        if str(path).rstrip("/").endswith(("node_modules", "private")):
            raise PermissionError(13, "Permission denied", path)
        return scan(path)

    monkeypatch.setattr(os, "listdir", refuse)
    script.answers["Build"] = [DONE]
    assert swarmctl("image", "build", str(directory)).code == 0
    (directory / "private").mkdir()
    result = swarmctl("image", "build", str(directory))
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith("Error: the build context cannot be packed") and "private" in result.err
    assert "Traceback" not in caplog.text


def test_a_dockerfile_outside_of_the_context_is_added(script: Script, swarmctl: Run, directory: Path) -> None:
    (directory.parent / "Elsewhere").write_text("FROM other")
    script.answers["Build"] = [DONE]
    assert swarmctl("image", "build", "-f", str(directory.parent / "Elsewhere"), str(directory)).code == 0
    parts = script.only("Build")
    assert parts[0].options.file == INLINE and INLINE in names_in(b"".join(part.context for part in parts[1:]))


@pytest.mark.parametrize(
    ("words", "level_4", "refused"),
    [
        (["--pull", "--secret", "id=a,env=HOME", "--build-context", "base=docker-image://alpine"], True, ""),
        (["--pull", "--add-host", "db:10.0.0.1"], False, "--add-host, --pull"),
        (["--pull", "--platform", "linux/arm64", "--shm-size", "1g"], True, "--platform, --shm-size"),
        (["--build-context", "more=."], True, "--build-context with a directory or URL"),
    ],
)
def test_only_options_that_the_node_would_ignore_are_refused(
    script: Script, swarmctl: Run, directory: Path, *, words: list[str], level_4: bool, refused: str
) -> None:
    script.answers |= {"Build": [DONE], "GetState": node.LocalState(default_registry="" if level_4 else None)}
    result = swarmctl("image", "build", *words, str(directory))
    if refused:
        assert result.code == 10 and f"does not have {refused};" in result.err and not script.asked("Build")
    else:
        options = script.only("Build")[0].options
        assert (options.pull, list(options.secrets), dict(options.images)) == (True, ["a"], {"base": "alpine"})


def test_an_old_manager_denies_the_call_that_it_does_not_know(script: Script, swarmctl: Run, directory: Path) -> None:
    script.answers["Solve"] = [PermissionDenied("the role swarm-admin of 'ann' may not call /swarm.v1.BuildHost/Solve")]
    script.answers["Build"] = [DONE]
    assert swarmctl("image", "build", str(directory)).out == "sha256:abc\n"


def test_a_reader_that_stops_leaves_no_packer_behind(directory: Path) -> None:
    (directory / "large").write_bytes(b"x" * (4 << 20))
    chunks = packed(Directory(directory, Ignored([])), {})
    next(chunks)
    chunks.close()  # type: ignore[attr-defined]
    for thread in threading.enumerate():
        if thread.name == "pack":
            thread.join(10)
            assert not thread.is_alive()
