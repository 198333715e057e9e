"""A node that is a member of a swarm, on a host of memory. The test speaks for its managers."""

import asyncio
import random
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from swarm.basics.errors import NodeRemoved
from swarm.concurrency.supervision import Supervisor
from swarm.identity.peers import Peer, TlsFiles
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.network.firewall.keeper import Firewall
from agent.node import manager_process
from agent.node.manager_process import ManagerProcess
from agent.node.member import JoinedNode
from agent.node.membership import Membership
from agent.node.options import Options
from agent.node.parts import NodeParts
from agent.node.record import NodeRecord
from agent.proxy.proxy import PROXY_DIRECTORY, Proxy
from agent.session.client import SessionClient
from agent.volumes.replication.freezing import Freezer
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.agents.manager_program import LOCKED_MANAGER
from tests.support.managers.certificates import WORKER, TestAuthority
from tests.support.waiting import until

AUTHORITY = TestAuthority("c1")


class Session(SessionClient):
    """Never connects. Ends when `removed` is set: the managers say that they removed the node."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self.begun, self.removed = asyncio.Event(), asyncio.Event()
        self.reopened = 0
        self.said: list[bool] = []  # that the node leaves, or stays after all

    async def run(self) -> None:
        self.begun.set()
        await self.removed.wait()
        raise NodeRemoved("node n1 was removed from the swarm")

    def reopen(self) -> None:
        self.reopened += 1
        super().reopen()

    def leave(self, leaving: bool = True) -> None:
        self.said.append(leaving)
        super().leave(leaving)


class IdleFirewall(Firewall):
    """Leaves the firewalls of this machine alone."""

    async def run(self, members: object) -> None:
        await asyncio.Event().wait()


async def briefly(_: float) -> None:
    await asyncio.sleep(0.001)


class Node:
    def __init__(self, tmp_path: Path, **parts) -> None:
        self.host = FakeHost(tmp_path)
        self.options = Options(state=tmp_path / "state", run=tmp_path / "run")
        self.options.run.mkdir()
        self.tls = TlsFiles(self.options.certificates)
        self.manager_lock = self.options.run / manager_process.PID_FILE
        self.registries: list[str] = []
        self.may_serve = asyncio.Event()
        self.may_serve.set()
        parts.setdefault("supervisor", Supervisor("swarmd", self.host.clock, random.Random(1)))
        self.parts = NodeParts(
            self.options,
            self.host.engine(parts["supervisor"]),
            self.host.images,
            self.host.data_plane,
            self.host.volumes,
            Freezer(self.host.runtime, self.options.run / "frozen"),
            IdleFirewall(self.options.state),
            Proxy(self.options.run / PROXY_DIRECTORY),
            self.host.clock,
            random.Random(1),
            use_registry=self.registries.append,
            until_serving=self.may_serve.wait,
            manager_program=(sys.executable, "-c", LOCKED_MANAGER, str(self.manager_lock)),
            new_session=Session,
            sleep=briefly,
            **parts,
        )
        self.membership = Membership(self.parts, lambda _: None)

    def certify(self, role: types.NodeRole.ValueType) -> Peer:
        """Gives the node a certificate, as a renewal does."""
        material = AUTHORITY.node("n1", role)
        self.tls.write(material.key, material.certificate, material.ca)
        return material.peer

    def begin(self) -> tuple[JoinedNode, Session]:
        """Takes up the membership. Without a certificate the node is a worker."""
        if not self.tls.are_stored():
            self.certify(WORKER)
        member = self.membership.begin(NodeRecord("n1", "c1", "127.0.0.1", listen_address="127.0.0.1", agent_port=0))
        assert isinstance(member.session, Session)
        return member, member.session

    async def running(self, *task_ids: str) -> tuple[JoinedNode, Session]:
        """The member, once these tasks run."""
        member, session = self.begin()
        async with asyncio.timeout(10):
            await session.begun.wait()
            member.tasks.apply(mirror_of(make_revision(), *(make_task(task_id) for task_id in task_ids)))
            await until(lambda: member.tasks.count_by_state()["running"] >= len(task_ids))
        return member, session

    async def close(self) -> None:
        """The daemon ends, and this node's manager with it."""
        if self.membership.member is not None:
            await self.membership.member.role.stop_manager()
        await self.membership.close()


class Renewals:
    """Stands for the managers that renew the node's certificate: as `role`, once `allowed` is set."""

    def __init__(self, node: Node, role: types.NodeRole.ValueType) -> None:
        self.node = node
        self.role = role
        self.failures: list[Exception] = []
        self.asked = 0
        self.began, self.allowed = asyncio.Event(), asyncio.Event()
        self.allowed.set()

    async def renew(self) -> Peer:
        self.asked += 1
        self.began.set()
        await self.allowed.wait()
        if self.failures:
            raise self.failures.pop()
        return self.node.certify(self.role)


def wanted(role: types.NodeRole.ValueType) -> dispatcher.SessionSettings:
    """Managers that want the node to have this role. A demoted manager has left the log already."""
    return dispatcher.SessionSettings(node=types.Node(id="n1", role=WORKER, spec=types.NodeSpec(desired_role=role)))


class SlowDisk:
    """Blocks calls until `resume` is set; `busy` once there is one."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self._loop = asyncio.get_running_loop()
        self.busy, self.resume = asyncio.Event(), threading.Event()
        self.calls: list[Any] = []

    def __call__(self, *arguments: Any) -> Any:
        self.calls.append(arguments)
        self._loop.call_soon_threadsafe(self.busy.set)
        self.resume.wait(10)
        return self._function(*arguments)


async def manager_of(member: JoinedNode) -> ManagerProcess:
    async with asyncio.timeout(30):
        await until(lambda: member.role.manager is not None)
        await member.role.manager.ready.wait()
    return member.role.manager
