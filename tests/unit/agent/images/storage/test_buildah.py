"""What buildah needs of this host, where the host has no more of it for a moment."""

import asyncio
import errno
import os
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InternalError, ResourceExhausted, SwarmError
from swarm.identity.peers import TlsFiles
from swarm.specs.images.references import ImageReference

from agent.host import mounting
from agent.images.storage.buildah import Buildah
from tests.support.agents.fakes import ONE_PERCENT_FREE
from tests.support.waiting import until

DEFAULT = ImageReference("registry.test", "web", "1", "")


@pytest.fixture
def buildah(tmp_path: Path) -> Buildah:
    files = TlsFiles(tmp_path)
    for path in (files.key, files.certificate, files.ca):
        path.touch()
    (tmp_path / "state" / "images").mkdir(parents=True)
    made = Buildah(tmp_path / "state" / "images", tmp_path / "run" / "images", files)
    made.default_registry = DEFAULT.registry
    return made


@pytest.mark.parametrize(("number", "kind"), [(errno.ENOSPC, ResourceExhausted), (errno.EMFILE, InternalError)])
def test_a_file_for_buildah_that_cannot_be_written_gives_a_clear_error(
    number: int, kind: type[SwarmError], buildah: Buildah, monkeypatch: pytest.MonkeyPatch
) -> None:
    """/run was full, or swarmd lacked descriptors: `image pull` and tasks failed as "the node daemon failed unexpectedly"."""

    def refused(*_: object, **__: object) -> Any:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(Path, "mkdir", refused)
    monkeypatch.setattr("agent.images.storage.buildah.HOST_CONFIGURATION", Path("/nowhere"))
    needs: list[Callable[[], object]] = [
        buildah.policy_options,
        lambda: buildah.registry_options(DEFAULT),
        lambda: buildah.temporary,
        lambda: ExitStack().enter_context(buildah.auth_file({})),
    ]
    for need in needs:
        with pytest.raises(kind, match=r"is full|cannot be made: Too many open files"):
            need()


async def test_what_buildah_left_in_the_background_ends_with_it(
    tmp_path: Path, buildah: Buildah, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`RUN start-database & sleep 1; fill-it`: the database went on running on the host, as root, until that was restarted."""
    program = tmp_path / "bin" / "buildah"
    program.parent.mkdir()
    program.write_text("#!/bin/sh\nsleep 60 >/dev/null 2>&1 &\necho $!\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    background = int(await buildah.run("vfs", ["build"], "building w"))
    await until(lambda: _has_exited(background))


@pytest.mark.root
async def test_the_mounts_of_a_killed_buildah_go_when_no_other_one_runs(
    tmp_path: Path, buildah: Buildah, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It was killed while it tested whether the kernel has mounts with mapped ids."""
    overlay, program = tmp_path / "state/images/overlay", tmp_path / "bin" / "buildah"
    trial, layer = overlay / "compat1/lower-mapped", overlay / ("c" * 64)
    for directory in (trial, layer, program.parent):
        directory.mkdir(parents=True)
    program.write_text("#!/bin/sh\necho started\nexec sleep 600\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    first, second = (buildah.lines("overlay", ["from"], "web", timeout=600) for _ in range(2))
    mounting.mount_memory(trial)
    try:
        assert [await anext(first), await anext(second)] == ["started"] * 2
        await first.aclose()
        assert trial.is_mount()
        await second.aclose()
        assert list(overlay.iterdir()) == [layer]
    finally:
        mounting.unmount(trial)


def _has_exited(pid: int) -> bool:
    """Whether the process is gone, or waits to be reaped."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return True


@pytest.mark.parametrize("error", [OSError(errno.EAGAIN, "no more processes"), RuntimeError("can't start new thread")])
async def test_a_buildah_that_cannot_be_started_gives_a_clear_error_and_leaves_nothing(
    error: Exception, buildah: Buildah, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The host could start no more processes: each attempt to pull an image left a directory, and the reason named that instead
    of the program, or was that "the node daemon failed unexpectedly"."""

    async def refused(*_: object, **__: object) -> Any:
        raise error

    monkeypatch.setattr(asyncio, "create_subprocess_exec", refused)
    with pytest.raises(ResourceExhausted, match=r"image w: the program `buildah` could not be started: (no|can't) "):
        await buildah.run("vfs", ["rmi", "w"], "image w")
    assert list(buildah.temporary.iterdir()) == []


async def test_work_that_would_fill_the_disk_stops_and_work_that_frees_it_continues(
    tmp_path: Path, buildah: Buildah, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An archive of a few MiB could unpack to more than the disk had, which every daemon of the host needs."""
    monkeypatch.setattr(os, "statvfs", lambda _: ONE_PERCENT_FREE)
    program = tmp_path / "bin" / "buildah"
    program.parent.mkdir()
    program.write_text('#!/bin/sh\ncase "$*" in *pull*) sleep 5; echo unpacked ;; *) echo done ;; esac\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    with pytest.raises(ResourceExhausted, match=r"sent.tar: there is not enough space on the disk of .*/images; free"):
        await buildah.run("vfs", ["pull", "docker-archive:sent.tar"], "the archive sent.tar")
    assert await buildah.run("vfs", ["rmi", "w"], "image w") == "done"


async def test_buildah_does_not_look_for_files_of_logins_that_may_be_missing(
    buildah: Buildah, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "buildah"
    program.write_text('#!/bin/sh\necho "[$DOCKER_CONFIG$REGISTRY_AUTH_FILE]"\n')
    program.chmod(0o755)
    for name in ("PATH", "DOCKER_CONFIG", "REGISTRY_AUTH_FILE"):
        monkeypatch.setenv(name, str(tmp_path))
    assert await buildah.run("vfs", ["pull", "oci:here"], "an image") == "[]"
