"""A node whose host shuts down, with managers that help, managers that fail, and none."""

import asyncio
import signal
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.node.member import JoinedNode
from agent.node.shutdown import Timeouts, stop_containers
from tests.support.agents.fakes import make_revision, make_task, mirror_of
from tests.support.agents.nodes import Node
from tests.support.waiting import until

PATIENT = Timeouts(manager=600, replacement=600)


class Standalone:
    is_stopped = False

    async def stop_with_host(self) -> None:
        self.is_stopped = True


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node(tmp_path)
    yield node
    await node.close()


async def confirm(member: JoinedNode) -> None:
    stored = types.Node(description=types.NodeDescription(shutting_down=True))
    await member.settings(dispatcher.SessionSettings(node=stored))


async def test_containers_run_until_the_managers_have_replaced_the_tasks(node: Node) -> None:
    member, session = await node.running("t1", "t2")
    session.connected_to, standalone = "manager", Standalone()
    assert not member.described().shutting_down
    stopping = asyncio.create_task(stop_containers(member, standalone, PATIENT))
    await until(lambda: member.described().shutting_down)
    await confirm(member)
    replaced = make_task("t1", types.TASK_STATE_SHUTDOWN)
    member.tasks.apply(mirror_of(make_revision(), replaced, make_task("t2")))
    await member.tasks.workers["t1"].finished.wait()
    assert not node.host.runtime.held["t2"].signals and not standalone.is_stopped
    member.tasks.apply(mirror_of(make_revision(), replaced, make_task("t2", types.TASK_STATE_SHUTDOWN)))
    await member.tasks.workers["t2"].finished.wait()
    session.connected_to = ""  # no manager confirms the statuses
    await stopping
    assert standalone.is_stopped and not session.said


@pytest.mark.parametrize("managers", ["none", "silent", "lost", "slow"])
async def test_tasks_stop_without_the_managers_and_do_not_count_as_failed(node: Node, managers: str) -> None:
    node.host.runtime.obeys = False
    member, session = await node.running("t1")
    session.connected_to = "manager" if managers in ("silent", "slow") else ""
    if managers in ("lost", "slow"):
        await confirm(member)
    timeouts = replace(PATIENT, replacement=0) if managers == "slow" else replace(PATIENT, manager=0)
    stopping = asyncio.create_task(stop_containers(member, Standalone(), timeouts))
    await until(lambda: node.host.runtime.held["t1"].signals == [signal.SIGTERM])
    member.tasks.apply(mirror_of(make_revision(), make_task("t1"), make_task("late")))
    session.connected_to = ""
    node.host.runtime.end("t1", 143)
    await stopping
    assert member.tasks.count_by_state() == {"shutdown": 1}
    assert not session.said
