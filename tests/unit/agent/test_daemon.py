"""The daemon around a node that is no member of a swarm."""

import asyncio
import errno
import os
from pathlib import Path

import pytest
from swarm.basics.errors import ResourceExhausted
from swarm.rpc.servers import RpcServer

from agent.daemon import Daemon
from agent.node import children
from agent.standalone.containers import StandaloneContainers
from tests.support.agents.daemons import daemon_of
from tests.support.waiting import until


async def until_removed(daemon: Daemon, *paths: Path) -> None:
    running = asyncio.create_task(daemon.run())
    try:
        await until(lambda: not any(path.exists() for path in paths))
    finally:
        daemon.stop()
        await running


@pytest.fixture
def abandoned(tmp_path: Path) -> list[Path]:
    (tmp_path / "run").mkdir()
    upload, pull = tmp_path / "state/uploads/upload-x/context", tmp_path / "state/images-temporary/3f"
    for directory in (upload, pull):
        directory.mkdir(parents=True)
        (directory / "layer").write_text("x")
    digest = tmp_path / "state/images-temporary/digest-9"
    digest.write_text("sha256:1")
    return [upload.parent, pull, digest]


async def test_what_a_killed_daemon_had_under_way_is_removed(tmp_path: Path, abandoned: list[Path]) -> None:
    """swarmd was killed while `image load`, `image build` or a pull was under way: what had arrived, up to 16 GiB each time,
    stayed on the disk for ever, and `image prune` did not count it."""
    await until_removed(daemon_of(tmp_path), *abandoned)


async def test_orphans_are_reaped_after_a_moment_without_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """swarmd had once no descriptor left for a moment: from then on each container that ended left a zombie, until the host
    had no process numbers left."""

    looked = asyncio.Event()
    failures = [OSError(errno.EMFILE, os.strerror(errno.EMFILE))]

    def processes() -> set[int]:
        if not failures:
            looked.set()
            return set()
        raise failures.pop()

    monkeypatch.setattr(children, "_children", processes)
    monkeypatch.setattr(children, "_has_zombie", lambda *_: True)
    reaping = asyncio.create_task(daemon_of(tmp_path)._reap((), interval=0.01))
    await asyncio.wait({reaping, asyncio.create_task(looked.wait())}, timeout=20, return_when=asyncio.FIRST_COMPLETED)
    assert looked.is_set() and not reaping.done()
    reaping.cancel()


@pytest.mark.parametrize("fails", [False, True])
async def test_the_daemon_serves_when_it_has_tried_to_take_up_its_containers(
    tmp_path: Path, abandoned: list[Path], monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    steps, start = [], RpcServer.start

    async def take_up(_: StandaloneContainers) -> None:
        await asyncio.to_thread(steps.append, "take up")
        steps.append("tried")
        if fails:
            raise ResourceExhausted("the disk is full")

    async def serve(server: RpcServer) -> None:
        steps.append("serve")
        await start(server)

    monkeypatch.setattr(StandaloneContainers, "start", take_up)
    monkeypatch.setattr(RpcServer, "start", serve)
    await until_removed(daemon_of(tmp_path), *abandoned)
    assert steps[:3] == ["take up", "tried", "serve"]
