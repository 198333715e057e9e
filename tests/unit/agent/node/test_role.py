"""A node's role: promotion, demotion, and what keeps certificate and manager process going."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, NodeRemoved, Unavailable
from swarm.enrolment.renewal import Renewal
from swarm.identity.peers import Peer, Role, TlsFiles

from agent.node.manager_process import ManagerProcess
from tests.support.agents.nodes import WORKER, Node, Renewals, manager_of, wanted
from tests.support.managers.certificates import MANAGER
from tests.support.waiting import until


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node(tmp_path)
    yield node
    await node.close()


def renewals(monkeypatch: pytest.MonkeyPatch, node: Node, role: int) -> Renewals:
    made = Renewals(node, MANAGER if role == MANAGER else WORKER)
    monkeypatch.setattr(Renewal, "renew", made.renew)
    return made


async def test_a_new_session_reports_published_ports_that_host_processes_use(node: Node) -> None:
    member, session = node.begin()
    await session.begun.wait()
    assert not member.hello().description.port_conflicts
    node.host.data_plane.programs = {("udp", 53): "dnsmasq (pid 9)"}
    await until(lambda: session.reopened)
    (conflict,) = member.hello().description.port_conflicts
    assert (conflict.port, conflict.program) == (53, "dnsmasq (pid 9)")


async def test_a_demoted_manager_is_stopped_once_there_are_descriptors(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node.certify(MANAGER)
    renewals(monkeypatch, node, WORKER)
    failures = [OSError(errno.EMFILE, os.strerror(errno.EMFILE))]
    stop = ManagerProcess.stop

    async def refused(manager: ManagerProcess) -> None:
        if failures:
            raise failures.pop()
        await stop(manager)

    monkeypatch.setattr(ManagerProcess, "stop", refused)
    member, _ = node.begin()
    await manager_of(member)
    await member.settings(wanted(WORKER))
    await until(lambda: member.role.manager is None)
    assert not failures and "the manager cannot be stopped" in caplog.text
    assert member.role.current is Role.WORKER and node.membership.state != "error"


async def test_a_new_session_reports_that_the_host_knows_its_new_role(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.certify(MANAGER)
    renewals(monkeypatch, node, WORKER)
    member, session = node.begin()
    await session.begun.wait()
    assert member.hello().description.role == MANAGER
    reopened = session.reopened
    await member.settings(wanted(WORKER))
    await until(lambda: session.reopened != reopened)
    assert member.hello().description.role == WORKER


async def test_a_demoted_manager_asks_for_no_certificate_before_it_has_left_the_log(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It got a manager's again, and had to wait for five seconds until it could ask for a worker's."""
    node.certify(MANAGER)
    made = renewals(monkeypatch, node, WORKER)
    member, _ = node.begin()
    await manager_of(member)
    leaves = wanted(WORKER)
    leaves.node.role = MANAGER
    await member.settings(leaves)
    await asyncio.sleep(0.05)
    assert not made.asked and member.role.manager is not None
    await member.settings(wanted(WORKER))
    await until(lambda: member.role.manager is None)
    assert made.asked == 1


async def test_a_manager_keeps_running_while_its_certificate_cannot_be_read(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node.certify(MANAGER)
    member, _ = node.begin()
    manager = await manager_of(member)
    pid, read, failures = manager.pid, TlsFiles.peer, [FailedPrecondition("Too many open files")] * 3

    def refused(files: TlsFiles) -> Peer:
        if failures:
            raise failures.pop()
        return read(files)

    monkeypatch.setattr(TlsFiles, "peer", refused)
    member.role.hold_manager(False)  # it looks at the certificate again
    await until(lambda: not failures)
    await asyncio.sleep(0.01)
    assert member.role.manager is manager and manager.pid == pid
    assert "Too many open files" in caplog.text


async def test_a_certificate_that_one_manager_refused_to_renew_is_asked_for_again(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A manager that has just come back may not know the node yet."""
    made = renewals(monkeypatch, node, MANAGER)
    made.failures = [NodeRemoved("'n1' is not, or no longer, a member of this swarm")]
    member, _ = node.begin()
    await member.settings(wanted(MANAGER))
    await manager_of(member)
    assert made.asked == 2


async def test_a_node_that_leaves_becomes_no_manager_meanwhile(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The swarm would lose its new manager at once, and its quorum with it."""
    node.host.runtime.obeys = False
    made = renewals(monkeypatch, node, MANAGER)
    made.allowed.clear()
    member, _ = await node.running("t1")
    await member.settings(wanted(MANAGER))
    async with asyncio.timeout(20):
        await made.began.wait()
    leaving = asyncio.create_task(node.membership.leave(False))
    await asyncio.wait({leaving}, timeout=0.1)
    made.allowed.set()
    await until(lambda: member.role.current is Role.MANAGER)
    await asyncio.wait({leaving}, timeout=0.3)
    assert member.role.manager is None
    leaving.cancel()  # it stays after all
    await asyncio.gather(leaving, return_exceptions=True)
    await manager_of(member)


async def test_a_node_that_leaves_asks_for_no_managers_certificate(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.host.runtime.obeys = False
    made = renewals(monkeypatch, node, MANAGER)
    member, session = await node.running("t1")
    leaving = asyncio.create_task(node.membership.leave(False))
    await until(lambda: session.said)
    await member.settings(wanted(MANAGER))
    await asyncio.wait({leaving}, timeout=0.1)
    assert not made.asked
    leaving.cancel()
    await asyncio.gather(leaving, return_exceptions=True)


async def test_a_session_ends_the_backoff_of_a_failed_renewal(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    renewals(monkeypatch, node, WORKER)
    member, session = node.begin()
    await session.begun.wait()
    member.role.renewal.failed = Unavailable("no leader")
    await member.settings(wanted(WORKER))
    await until(lambda: member.role.renewal.failed is None)
