"""A host that is short of memory, processes or descriptors for a moment: what is kept running is tried again."""

import asyncio
import errno
import os
import random
import subprocess
import sys
from functools import partialmethod
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.basics.errors import InternalError
from swarm.host import linux

from agent.host import processes
from agent.network import plane
from agent.network.plane import LinuxDataPlane
from agent.node import manager_process
from agent.node.manager_process import ManagerProcess
from agent.node.options import Options
from agent.session.mirror_file import MirrorFile
from tests.support.agents.manager_program import LOCKED_MANAGER
from tests.support.agents.nodes import Node
from tests.support.waiting import idle, until


class Short:
    """Fails `times` times as the kernel does, and then does what it stands for."""

    def __init__(self, times: int, function: Any = lambda: None) -> None:
        self.left = times
        self.calls = 0
        self._function = function

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        self.calls += 1
        if self.left:
            self.left -= 1
            raise OSError(errno.ENOMEM, "Cannot allocate memory")
        return self._function(*arguments, **named)


def locked_manager(tmp_path: Path) -> ManagerProcess:
    options = Options(state=tmp_path / "state", run=tmp_path / "run")
    options.run.mkdir()
    program = (sys.executable, "-c", LOCKED_MANAGER, str(options.run / manager_process.PID_FILE))
    return ManagerProcess(options, lambda: [], random.Random(1), program=program)


async def test_a_manager_that_was_killed_is_started_once_there_is_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The manager was killed for memory, and that moment nothing could be forked: the node had no manager until swarmd was
    restarted, and no log said so."""
    manager = locked_manager(tmp_path)
    running = asyncio.create_task(manager.run())
    async with asyncio.timeout(30):
        await manager.ready.wait()
        before = manager.pid
        with monkeypatch.context() as short:
            popen = Short(1, subprocess.Popen)
            short.setattr(subprocess, "Popen", popen)
            os.kill(before, 9)
            await until(lambda: running.done() or (manager.pid not in (0, before) and manager.ready.is_set()))
            assert not running.done()
        assert "Cannot allocate memory" in caplog.text
        await manager.stop()
        await running


async def test_a_node_takes_up_its_tasks_once_there_is_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """And its state still says that managers cannot reach its logs, if the agent port is taken."""
    node = Node(tmp_path)
    node.tls.write(b"", b"", b"")  # no agent port without a certificate
    start, containers = Short(1, node.host.data_plane.start), Short(1, node.host.runtime.containers)
    load = Short(1, MirrorFile.load)
    monkeypatch.setattr(node.host.data_plane, "start", start)
    monkeypatch.setattr(node.host.runtime, "containers", containers)
    monkeypatch.setattr(MirrorFile, "load", partialmethod(load))
    _, session = node.begin()
    async with asyncio.timeout(10):
        await session.begun.wait()
    assert "managers cannot reach this node's logs" in node.membership.local_state().message
    assert (start.calls, containers.calls, load.calls) == (4, 3, 2)
    await node.close()


async def test_a_resolver_that_died_is_started_once_there_is_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """The resolver died, and that moment nothing could be forked: no container of the host could resolve a name until the next
    change of a network or of swarmd."""
    monkeypatch.setattr(plane, "RESOLVER_RESTART_DELAY", 0.001)
    refreshed, refresh = asyncio.Event(), Short(1)

    class Resolver:
        def find(self) -> None:
            return None

        async def refresh(self) -> None:
            refresh()
            refreshed.set()

    held: Any = SimpleNamespace(_resolver=Resolver())
    watching = asyncio.create_task(LinuxDataPlane._watch_resolver(held))
    async with asyncio.timeout(10):
        await asyncio.wait({watching, asyncio.create_task(refreshed.wait())}, return_when=asyncio.FIRST_COMPLETED)
    assert not watching.done() and refresh.calls >= 2
    watching.cancel()


async def test_a_data_plane_that_is_started_again_watches_its_resolver_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What came after the data plane failed at swarmd's start and was tried again: the first watch over the resolver was
    forgotten, and started it again after the node had left the swarm."""
    data_plane = LinuxDataPlane(tmp_path / "state", tmp_path / "run")

    async def nothing(*_: object) -> dict[str, object]:
        return {}

    async def watch() -> None:
        watches.append(1)
        await asyncio.Event().wait()

    watches: list[int] = []
    monkeypatch.setattr(data_plane._threads, "run", nothing)
    monkeypatch.setattr(data_plane._resolver, "start", nothing)
    monkeypatch.setattr(data_plane, "_watch_resolver", watch)
    for _ in range(2):
        await data_plane.start()
        await idle()
    assert len(watches) == 1
    await data_plane.stop()


@pytest.mark.parametrize(("owner", "name"), [(Path, "open"), (linux, "pidfd_open")])
async def test_a_manager_that_cannot_be_looked_at_does_not_count_as_stopped(
    owner: Any, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else it would keep running without its state, and the node's next promotion would take it up again."""
    earlier = locked_manager(tmp_path)
    running = asyncio.create_task(earlier.run())
    async with asyncio.timeout(30):
        await earlier.ready.wait()
        pid = earlier.pid
        running.cancel()  # the daemon ends
        await asyncio.gather(running, return_exceptions=True)
        manager = ManagerProcess(
            Options(state=tmp_path / "state", run=tmp_path / "run"), lambda: [], random.Random(1), program=("true",)
        )
        with monkeypatch.context() as short, pytest.raises((OSError, InternalError), match="memory"):
            short.setattr(owner, name, Short(1))
            await manager.stop()
        assert not processes.is_zombie(pid)
        await manager.stop()
        assert processes.is_zombie(pid)
