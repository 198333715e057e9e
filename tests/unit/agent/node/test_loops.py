"""A background loop that fails stops nothing else, and the managers learn of it."""

from __future__ import annotations

import asyncio
import errno
import os
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.errors import FailedPrecondition, InternalError
from swarm.rpc.cancellation import cancelled
from swarm.v1.types_pb2 import TASK_STATE_SHUTDOWN, Network

from agent.node.member import Member
from agent.node.record import NodeFile, NodeRecord
from tests.support.supervision import FaultySupervisor
from tests.support.waiting import TIMEOUT, until
from tests.unit.agent.fakes import assignments, make_revision, make_task, mirror_of
from tests.unit.agent.nodes import Node
from tests.unit.agent.test_daemon import daemon_of
from tests.unit.orchestrator.identity.certificates import MANAGER


def reported(member: Member) -> str:
    return " ".join(each.problem for each in member.described().problems)


@pytest.mark.slow
async def test_each_loop_of_a_member_restarts_alone(tmp_path: Path) -> None:
    supervisor = FaultySupervisor("swarmd")
    node = Node(tmp_path, supervisor=supervisor)
    node.certify(MANAGER)
    member, _ = await node.running("t1")
    try:
        pid = await until(lambda: member.role.manager and member.role.manager.pid)
        names = sorted(supervisor.running)
        assert {"session", "host checks", "manager process", "volume leases"} < set(names)
        for name in names:
            assert await supervisor.fail(name) - {"manager process"} <= {name}  # "role" runs that one
        assert f'the loop "{names[0]}" and' in reported(member)
        assert await until(lambda: member.role.manager.pid) == pid
        member.tasks.apply(mirror_of(make_revision(), make_task("t1"), make_task("t2")))
        await until(lambda: member.tasks.by_state()["running"] == 2)
        await until(lambda: supervisor.running.keys() >= set(names))
    finally:
        await node.close()


@pytest.mark.slow
async def test_each_loop_of_the_daemon_restarts_alone(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    supervisor = FaultySupervisor("swarmd")
    daemon = daemon_of(tmp_path, supervisor)
    running = asyncio.create_task(daemon.run())
    try:
        await until(lambda: "orphan reaper" in supervisor.running)
        for name in list(supervisor.running):
            if name in supervisor.running:  # else it had nothing to do on this host
                assert name in await supervisor.fail(name)
        assert supervisor.starts["orphan reaper"] == supervisor.starts["access log"] == 2
        assert "Input/output error" in supervisor.problems()[0].problem
    finally:
        daemon.stop()
        await running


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
    await until(lambda: member.tasks.by_state() == {"running": 1, "shutdown": 1})
    assert 'the loop "task t1"' in reported(member)
    await node.close()


async def test_a_membership_that_fails_ends_the_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("run", "state"):
        (tmp_path / name).mkdir()
    NodeFile(tmp_path / "state").write(NodeRecord("n1", "c1", "127.0.0.1"))
    monkeypatch.setattr(Member, "run", AsyncMock(side_effect=KeyError("a defect")))
    with pytest.raises(InternalError, match="a defect"):
        await asyncio.wait_for(daemon_of(tmp_path).run(), TIMEOUT)


async def test_a_join_that_fails_is_undone_instead(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path)
    monkeypatch.setattr(Member, "run", AsyncMock(side_effect=KeyError("a defect")))
    failed = asyncio.create_task(node.membership.until_failed())
    with pytest.raises(FailedPrecondition, match="a defect"):
        async with node.membership.entering("joining"), node.membership.undone_on_failure():
            await node.membership.until_ready(node.begin()[0])
    await asyncio.wait({failed}, timeout=0.05)
    assert not failed.done()
    await cancelled(failed)
