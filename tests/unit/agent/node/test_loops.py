"""A background loop that fails stops nothing else, and the managers learn of it."""

import asyncio
import errno
import os
import sys
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import FailedPrecondition, InternalError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import linux
from swarm.v1.types_pb2 import TASK_STATE_SHUTDOWN, Network

from agent.network.host.addresses import HostAddresses
from agent.node.docker_socket import KEEPER, DockerSocket
from agent.node.member import JoinedNode
from agent.node.options import Options
from agent.node.paths import PathProbes
from agent.node.record import NodeFile, NodeRecord
from tests.support.agents.daemons import PROGRAM, answer, daemon_of, options
from tests.support.agents.fakes import assignments, make_revision, make_task, mirror_of
from tests.support.agents.nodes import Node
from tests.support.managers.certificates import MANAGER
from tests.support.supervision import FaultySupervisor
from tests.support.waiting import TIMEOUT, until

__all__ = ["options"]

NO_DESCRIPTORS = OSError(errno.EMFILE, "Too many open files")


def reported(member: JoinedNode) -> str:
    return " ".join(each.problem for each in member.described().problems)


@pytest.mark.slow
async def test_each_loop_of_a_member_restarts_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.node.paths.TunnelEcho.serve", lambda _: asyncio.Event().wait())
    supervisor = FaultySupervisor("swarmd", brief={"leftovers of tasks"})
    node = Node(tmp_path, supervisor=supervisor, probes=PathProbes(list), addresses=HostAddresses())
    node.certify(MANAGER)
    member, _ = await node.running("t1")
    try:
        pid = await until(lambda: member.role.manager and member.role.manager.pid)
        await until(lambda: "leftovers of tasks" in supervisor.returned)
        names = set(supervisor.running)
        for name in sorted(names):
            await supervisor.fail(name, inner={"manager process"} if name == "role" else ())
            assert f'the loop "{name}"' in reported(member)
        assert await until(lambda: member.role.manager.pid) == pid
        member.tasks.apply(mirror_of(make_revision(), make_task("t1"), make_task("t2")))
        await until(lambda: member.tasks.count_by_state()["running"] == 2)
        assert supervisor.running.keys() >= names
    finally:
        await node.close()
    supervisor.assert_failed_all_of("agent/node/member.py")
    supervisor.assert_failed_all_of("agent/node/role.py")
    supervisor.assert_failed_all_of("agent/tasks/supervisor.py")


@pytest.mark.slow
async def test_each_loop_of_the_daemon_restarts_alone(tmp_path: Path, options: Options) -> None:
    supervisor = FaultySupervisor("swarmd", brief={"container adoption"})
    daemon = daemon_of(tmp_path, supervisor, options.docker_socket)
    running = asyncio.create_task(daemon.run())
    try:
        await until(lambda: "orphan reaper" in supervisor.running and "container adoption" in supervisor.returned)
        names = set(supervisor.running)
        for name in sorted(names):
            await supervisor.fail(name)
        assert supervisor.running.keys() == names
    finally:
        daemon.stop()
        await running
    supervisor.assert_failed_all_of("agent/daemon.py")


async def test_dockers_socket_is_served_again_after_a_shortage(
    options: Options, monkeypatch: pytest.MonkeyPatch
) -> None:
    supervisor, docker = FaultySupervisor("swarmd"), DockerSocket(options, (sys.executable, "-c", PROGRAM))
    running = asyncio.create_task(supervisor.supervise("socket", docker.run))
    try:
        await until((options.run / KEEPER).exists)
        with monkeypatch.context() as short:
            short.setattr(linux, "pidfd_open", Mock(side_effect=NO_DESCRIPTORS))
            supervisor.running["socket"].set_exception(NO_DESCRIPTORS)
            await until(lambda: running.done() or supervisor.starts["socket"] > 2)
        assert supervisor.problems()
        assert (await asyncio.wait_for(answer(options), TIMEOUT)).isdigit()
    finally:
        await cancel_and_wait(running)


async def test_probes_are_answered_again_after_a_shortage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    serve = AsyncMock(side_effect=[NO_DESCRIPTORS, None])
    monkeypatch.setattr("agent.node.paths.TunnelEcho.serve", serve)
    node = Node(tmp_path, probes=PathProbes(list))
    member, _ = await node.running()
    await until(lambda: serve.await_count == 2)
    assert 'the loop "path probes"' in reported(member)
    await node.close()


@pytest.mark.parametrize("name", ["failure reports", "driver reports"])
async def test_a_restarted_loop_reports_what_it_missed(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    supervisor = FaultySupervisor("swarmd")
    node = Node(tmp_path, supervisor=supervisor)
    _, session = await node.running()
    starts: list[int] = []
    monkeypatch.setattr(session, "describe", lambda: starts.append(supervisor.starts[name]))
    await until(lambda: "leftovers of tasks" in supervisor.returned)
    await supervisor.fail(name)
    await until(lambda: 2 in starts)
    await node.close()


async def test_the_host_checks_cannot_hide_their_own_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path)
    member, session = await node.running()
    sent: list[str] = []
    monkeypatch.setattr(session, "describe", lambda: sent.append(reported(member)))
    monkeypatch.setattr(os, "statvfs", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
    await until(lambda: node.membership.state == "error" or any('"host checks"' in text for text in sent))
    assert node.membership.state != "error"
    assert "Input/output error" in node.membership.local_state().message
    await node.close()


@pytest.mark.parametrize("part", ["data_plane", "proxy"])
async def test_a_restarted_loop_repeats_the_change_that_failed(
    part: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(tmp_path)
    member, _ = await node.running()
    apply = AsyncMock(side_effect=[KeyError("a defect"), None])
    monkeypatch.setattr(getattr(node.parts, part), "apply", apply)
    await member.assignments(assignments(1, Network(id="net"), complete=True))
    await until(lambda: node.membership.state == "error" or apply.await_count == 2)
    assert apply.await_count == 2
    await node.close()


async def test_a_task_whose_worker_fails_is_adopted_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path)
    member, _ = await node.running("t1", "t2")
    monkeypatch.setattr(member.tasks.workers["t1"].machine, "handle", Mock(side_effect=KeyError("a defect")))
    stopping = make_task("t1")
    stopping.desired_state = TASK_STATE_SHUTDOWN
    member.watermark(2)
    member.tasks.apply(mirror_of(make_revision(), stopping, make_task("t2")))
    await until(lambda: member.tasks.count_by_state() == {"running": 1, "shutdown": 1})
    assert 'the loop "task t1"' in reported(member)
    await node.close()


async def test_a_membership_that_fails_ends_the_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("run", "state"):
        (tmp_path / name).mkdir()
    NodeFile(tmp_path / "state").write(NodeRecord("n1", "c1", "127.0.0.1"))
    monkeypatch.setattr(JoinedNode, "run", AsyncMock(side_effect=KeyError("a defect")))
    with pytest.raises(InternalError, match="a defect"):
        await asyncio.wait_for(daemon_of(tmp_path).run(), TIMEOUT)


async def test_a_join_that_fails_is_undone_instead(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path)
    monkeypatch.setattr(JoinedNode, "run", AsyncMock(side_effect=KeyError("a defect")))
    failed = asyncio.create_task(node.membership.until_failed())
    with pytest.raises(FailedPrecondition, match="a defect"):
        async with node.membership.entering("joining"), node.membership.undone_on_failure():
            await node.membership.until_ready(node.begin()[0])
    await asyncio.wait({failed}, timeout=0.05)
    assert not failed.done()
    await cancel_and_wait(failed)
