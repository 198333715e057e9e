"""Containers use a volume that can move only while their node has a lease for it."""

import asyncio
import errno
import fcntl
import os
import signal
import subprocess
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import InternalError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.python import python
from swarm.specs.scheduling.leases import LEASE, STOPPING
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.host import processes
from agent.runtime import cgroups
from agent.volumes import guard
from agent.volumes.leases import Leases, NoLease
from tests.support.cgroups import refuse


class Node:
    def __init__(self, run: Path) -> None:
        self.run = run
        self.now = 100.0
        self.volume = types.Volume(id="v1", spec=types.VolumeSpec(name="data"))
        self.volume.spec.copies.failover.CopyFrom(duration(60))
        self.users = {"data": ["c1"], "other": ["c2"]}
        self.tasks: list[str] = []
        self.released: list[str] = []
        self.reports: list[bool] = []
        self.leases = Leases(
            run,
            run / "log",
            volumes=lambda: [self.volume],
            tasks=lambda: dict.fromkeys(self.tasks, True) | dict.fromkeys(self.released, False),
            users=lambda: self.users,
            parent_of=lambda _: "/parent",
            on_first=lambda: self.reports.append(self.leases.was_ever_granted_lease("v1")),
            now=lambda: self.now,
            admit_timeout=0.01,
        )

    async def answer(self, request: int, *volumes: str) -> bool:
        return await self.leases.record_response(dispatcher.Leases(request=request, volume_ids=volumes))


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(guard, "is_running", lambda _: True)
    return Node(tmp_path)


async def test_a_lease_counts_from_the_request_however_late_the_answer_comes(node: Node) -> None:
    first = node.leases.request()
    node.now += 5
    second = node.leases.request()
    node.now += 8
    await node.answer(first, "v1")
    assert guard.read_leases(node.run) == {"c1": guard.GuardedLease("/parent", 100 + LEASE)}
    await node.answer(second, "v1")
    await node.answer(first, "v1")
    assert guard.read_leases(node.run) == {"c1": guard.GuardedLease("/parent", 105 + LEASE)}


async def test_only_the_first_lease_is_reported_at_once(node: Node) -> None:
    for granted in ([], ["v1"], ["v1"]):
        await node.answer(node.leases.request(), *granted)
    assert node.reports == [True]


async def test_a_refusal_is_worth_another_request_only_while_the_lease_lasts(node: Node) -> None:
    assert not await node.answer(node.leases.request(), "v1")
    assert await node.answer(node.leases.request())
    node.now += LEASE
    assert not await node.answer(node.leases.request())


async def test_a_container_begins_only_with_a_lease(node: Node) -> None:
    with pytest.raises(NoLease, match="may use the volume data"):
        await node.leases.admit("data")
    await node.leases.admit("other")
    await node.answer(node.leases.request(), "v1")
    node.users["data"].append("c3")
    await node.leases.admit("data")
    assert set(guard.read_leases(node.run)) == {"c1", "c3"}
    node.now += LEASE - 5
    with pytest.raises(NoLease):
        await node.leases.admit("data")


async def test_a_volume_that_keeps_its_lease_for_a_move_admits_no_new_container(node: Node) -> None:
    await node.answer(node.leases.request(), "v1")
    node.volume.home.keeps_lease, node.volume.home.leaving_since.seconds = True, 1
    with pytest.raises(NoLease, match="is moving"):
        await node.leases.admit("data")


async def test_a_singleton_starts_only_with_a_lease_and_is_guarded_until_the_first_one_expires(node: Node) -> None:
    node.tasks += ["c1", "t2"]
    with pytest.raises(NoLease, match="may run the task"):
        await node.leases.admit_task("t2")
    await node.leases.record_response(
        dispatcher.Leases(request=node.leases.request(), volume_ids=["v1"], task_ids=node.tasks)
    )
    await node.leases.admit_task("t2")
    node.now += 5
    await node.leases.record_response(
        dispatcher.Leases(request=node.leases.request(), volume_ids=["v1"], task_ids=["t2"])
    )
    assert {id_: entry.until for id_, entry in guard.read_leases(node.run).items()} == {
        "c1": 100 + LEASE,
        "t2": 105 + LEASE,
    }


async def test_a_task_whose_lease_was_withdrawn_is_no_longer_guarded(node: Node) -> None:
    node.volume.spec.ClearField("copies")
    node.tasks = ["c2"]
    await node.leases.record_response(dispatcher.Leases(request=node.leases.request(), task_ids=["c2"]))
    assert list(guard.read_leases(node.run)) == ["c2"]
    node.tasks, node.released = [], ["c2"]
    assert node.leases.request() == 0
    await node.leases.refresh_guard()
    assert not guard.read_leases(node.run)


@pytest.mark.parametrize("is_known", [True, False])
async def test_a_new_agent_process_neither_extends_nor_drops_the_lease_of_a_singleton(
    node: Node, monkeypatch: pytest.MonkeyPatch, is_known: bool
) -> None:
    earlier = {"t1": guard.GuardedLease("/parent", 90.0)}
    guard.write_leases(node.run, earlier)
    monkeypatch.setattr(guard, "has_processes", lambda *_: True)
    node.tasks, node.users = (["t1"], {"data": ["t1"]}) if is_known else ([], {})
    await node.answer(node.leases.request(), "v1")
    assert guard.read_leases(node.run) == earlier


async def test_a_container_stays_listed_until_it_is_gone(node: Node) -> None:
    await node.answer(node.leases.request(), "v1")
    await node.answer(node.leases.request())  # the volume leaves this node
    assert guard.read_leases(node.run)["c1"].until == 100 + LEASE
    node.users["data"] = []
    await node.leases.refresh_guard()
    assert guard.read_leases(node.run) == {}


async def test_a_volume_whose_failover_is_turned_off_loses_its_lease(node: Node) -> None:
    await node.answer(node.leases.request(), "v1")
    node.volume.spec.copies.ClearField("failover")
    await node.leases.refresh_guard()
    assert guard.read_leases(node.run) == {}
    assert node.leases.request() == 0
    assert not node.leases.was_ever_granted_lease("v1"), (
        "the managers would expect a node that is cut off to stop its containers"
    )

    node.now += 10 * LEASE
    node.volume.spec.copies.failover.CopyFrom(duration(60))
    await node.answer(node.leases.request())
    assert guard.read_leases(node.run) == {}, "the old lease would kill the container"
    await node.answer(node.leases.request(), "v1")
    assert node.leases.was_ever_granted_lease("v1") and guard.read_leases(node.run)["c1"].until == node.now + LEASE


@pytest.mark.slow
async def test_the_guard_ends_a_container_when_its_lease_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Here the container is a process of the test, in a cgroup that does not exist."""
    process = subprocess.Popen(["sleep", "60"])  # noqa: ASYNC220
    running = {"c1": {process.pid}, "c2": {process.pid}}
    monkeypatch.setattr(cgroups, "processes", lambda host, parent, id_: running[id_])
    ended = []

    def kill(host: object, parent: str, id_: str) -> None:
        ended.append((parent, id_))
        process.kill()
        guard.write_leases(tmp_path, {})

    async def freeze(*_: object, frozen: bool) -> bool:
        return True

    monkeypatch.setattr(cgroups, "kill", kill)
    monkeypatch.setattr(cgroups, "freeze", freeze)
    now = guard.now()
    guard.write_leases(tmp_path, {"c1": guard.GuardedLease("/p", now + 0.2), "c2": guard.GuardedLease("/p", now + 60)})
    await guard.kill_expired_containers(tmp_path)
    assert ended == [("/p", "c1")] and guard.now() >= now + 0.2
    assert process.wait() == -9


@pytest.mark.virtual_time
@pytest.mark.parametrize("error", [InternalError("it exited during its start"), OSError("Cannot allocate memory")])
async def test_without_a_guard_the_agent_kills_the_container(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, error: Exception
) -> None:
    node = Node(tmp_path)
    monkeypatch.setattr(processes, "start", AsyncMock(side_effect=error))
    monkeypatch.setattr(guard, "now", lambda: node.now)
    monkeypatch.setattr(guard, "cgroups", host := Mock(freeze=AsyncMock()))
    host.is_empty.return_value = False
    running = asyncio.create_task(node.leases.run())
    try:
        await node.answer(node.leases.request(), "v1")
        await asyncio.sleep(STOPPING)
        assert "the lease guard did not start" in caplog.text and not host.kill.called
        node.now += LEASE
        await asyncio.sleep(STOPPING)
        host.kill.assert_called_with(host.hierarchies(), "/parent", "c1")
    finally:
        await cancel_and_wait(running)


@pytest.mark.virtual_time
async def test_the_guard_kills_a_container_that_starts_after_its_lease(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guard, "cgroups", host := Mock(freeze=AsyncMock()))
    host.is_empty.side_effect = [True, False]
    host.kill.side_effect = lambda *_: guard.write_leases(tmp_path, {})
    guard.write_leases(tmp_path, {"c1": guard.GuardedLease("/parent", 0.0)})
    await guard.kill_expired_containers(tmp_path)
    host.kill.assert_called_once_with(host.hierarchies(), "/parent", "c1")


@pytest.mark.virtual_time
async def test_the_guard_keeps_killing_a_container_whose_cgroup_cannot_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = tmp_path / "parent/c1"
    group.mkdir(parents=True)
    monkeypatch.setattr(cgroups, "hierarchies", lambda: cgroups.Hierarchies(unified=tmp_path))
    refuse(monkeypatch, errno.EACCES, group / "cgroup.procs")
    guard.write_leases(tmp_path, {"c1": guard.GuardedLease("/parent", 0.0)})
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(
            guard.kill_expired_containers(tmp_path, is_asked_to_stop=lambda: True), 10 * guard.PERIOD
        )
    assert (group / "cgroup.kill").read_text() == "1"


def test_a_guard_runs_although_swarmd_has_exited_during_its_start(tmp_path: Path) -> None:
    waiting, ready = os.pipe()
    os.close(waiting)
    guard.write_leases(tmp_path, {})
    command = python("-m", guard.MODULE, str(tmp_path), "--ready-fd", str(ready))
    done = subprocess.run(command, pass_fds=[ready], capture_output=True, timeout=60, check=False)
    os.close(ready)
    assert done.returncode == 0, done.stderr


async def test_a_second_guard_exits(tmp_path: Path) -> None:
    with (tmp_path / guard.LOCK).open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(InternalError, match=r"exited during its start \(exit code 0\)"):
            await processes.start(python("-m", guard.MODULE, str(tmp_path)), tmp_path / "log", timeout=60)


@pytest.mark.slow
@pytest.mark.root
async def test_after_signals_the_guard_stays_until_it_has_killed_the_container(tmp_path: Path) -> None:
    host, parent = cgroups.hierarchies(), f"/test-guard-{os.getpid()}"
    (group, *_) = cgroups.group_paths(cgroups.Hierarchies(unified=host.controller("freezer")), parent, "c1")
    group.mkdir(parents=True)
    container = await asyncio.create_subprocess_exec("sleep", "60")
    try:
        (group / "cgroup.procs").write_text(str(container.pid))
        guard.write_leases(tmp_path, {"c1": guard.GuardedLease(parent, guard.now() + 600)})
        with await processes.start(
            python("-m", guard.__name__, str(tmp_path)), tmp_path / "log", timeout=60
        ) as process:
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT):
                process.send(number)
            guard.write_leases(tmp_path, {"c1": guard.GuardedLease(parent, guard.now() + 0.6)})
            assert await asyncio.wait_for(process.exited(), 30) == "exit code 0"
        assert await asyncio.wait_for(container.wait(), 30) == -signal.SIGKILL
    finally:
        guard.write_leases(tmp_path, {})
        cgroups.kill(host, parent, "c1")
        await container.wait()
        group.rmdir()
        group.parent.rmdir()
