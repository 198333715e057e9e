"""A node that leaves the swarm while its managers still send."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from functools import partialmethod
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.basics.errors import FailedPrecondition, Unavailable
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.node.leaving import CALL_TIMEOUT, DEMOTION_TIMEOUT, DRAIN_TIMEOUT, REPORT_TIMEOUT
from agent.node.manager_process import READY_TIMEOUT, STOP_TIMEOUT
from agent.node.parts import LeaveTimeouts
from agent.session import mirror_file
from agent.session.assigned import Assigned
from agent.session.mirror import Mirror, Self
from agent.session.mirror_file import MirrorEntry, MirrorFile
from orchestrator.cli.commands.swarm import membership as commands
from tests.support.agents.fakes import FakeDataPlane, assignments, make_revision, make_task, mirror_of
from tests.support.agents.nodes import Node, SlowDisk
from tests.support.waiting import idle, until


@pytest.fixture
async def node(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    node = Node(tmp_path, leave_timeouts=getattr(request, "param", LeaveTimeouts()))
    yield node
    await node.close()


class Receiver:
    """What is assigned to a node, and what was put in force of it."""

    def __init__(self, tmp_path: Path) -> None:
        self.path = tmp_path / "assignments"
        self.applied: list[Mirror] = []
        self.assigned = Assigned(
            self.path,
            FakeDataPlane(),
            random.Random(1),
            lambda: Self("n1", 1, "10.0.0.1"),
            apply_tasks=self.applied.append,
            apply_proxy=lambda _: asyncio.sleep(0),
            acknowledge=lambda _: None,
        )


async def test_assignments_that_are_written_while_the_node_leaves_bring_no_new_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node has already begun to stop all tasks, so nothing would stop the new ones."""
    receiver, disk = Receiver(tmp_path), SlowDisk(MirrorFile.write)
    monkeypatch.setattr(MirrorFile, "write", partialmethod(disk))
    receiving = asyncio.create_task(
        receiver.assigned.receive(assignments(1, make_revision(), make_task(), complete=True))
    )
    await disk.busy.wait()
    receiver.assigned.refusing = True
    disk.resume.set()
    await receiving
    assert not receiver.applied and receiver.assigned.mirror.index == 1


async def test_assignments_that_are_read_from_the_disk_while_the_node_leaves_bring_no_new_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    receiver, disk = Receiver(tmp_path), SlowDisk(lambda _: mirror_of(make_revision(), make_task("t1")))
    monkeypatch.setattr(MirrorFile, "load", partialmethod(disk))
    loading = asyncio.create_task(receiver.assigned.load())
    await disk.busy.wait()
    receiver.assigned.refusing = True
    disk.resume.set()
    await loading
    assert not receiver.applied and receiver.assigned.mirror.index == 1


async def test_a_leaving_node_takes_no_tasks_once_it_began_to_stop_them(node: Node) -> None:
    node.host.runtime.obeys = False
    member, session = await node.running("t1")
    leaving = asyncio.create_task(node.membership.leave(False))
    async with asyncio.timeout(10):
        await until(lambda: node.host.runtime.held["t1"].signals)
        await member.assignments(assignments(1, make_revision(), make_task("t2"), complete=True))
        node.host.runtime.end("t1", 0)
        assert (await leaving).state == "inactive"
    assert "create t2" not in node.host.runtime.log and session.said == [True]


@pytest.mark.parametrize("node", [LeaveTimeouts(stop_request=DRAIN_TIMEOUT)], indirect=True)  # for a busy host
async def test_tasks_drain_also_while_the_session_goes_to_another_manager(node: Node) -> None:

    member, session = await node.running("t1")
    session.started = 1
    leaving = asyncio.create_task(node.membership.leave(False))
    await asyncio.wait({leaving}, timeout=0.1)
    stopped = make_task("t1", types.TASK_STATE_SHUTDOWN, attached=True)
    await member.assignments(assignments(2, make_revision(), stopped, complete=True))
    await asyncio.wait({leaving}, timeout=0.3)
    assert not node.host.runtime.held["t1"].signals, "other nodes may still send requests to it"
    member.watermark(2)
    async with asyncio.timeout(10):
        assert (await leaving).state == "inactive"


async def test_sets_of_assignments_are_written_one_after_the_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if a session ends meanwhile. And the caller that ends the membership waits: the file would come back."""
    receiver, disk = Receiver(tmp_path), SlowDisk(MirrorFile.write)
    monkeypatch.setattr(MirrorFile, "write", partialmethod(disk))

    def written() -> list[int]:
        entries: list[MirrorEntry] = [entry for _, entry in disk.calls]
        return [entry.parts[0].index for entry in entries]

    receiving = asyncio.create_task(receiver.assigned.receive(assignments(1, make_revision(), complete=True)))
    await disk.busy.wait()
    receiving.cancel()  # its session is over
    async with asyncio.timeout(20):
        await asyncio.gather(receiving, return_exceptions=True)
    receiving = asyncio.create_task(receiver.assigned.receive(assignments(2, make_revision(), complete=True)))
    ending = asyncio.create_task(receiver.assigned.written())
    await asyncio.wait({receiving, ending}, timeout=0.1)
    assert written() == [1] and not ending.done()
    disk.resume.set()
    await asyncio.gather(receiving, ending)
    assert written() == [1, 2]
    loaded = MirrorFile(receiver.path).load()
    assert loaded is not None and loaded.index == 2


async def test_what_a_session_writes_down_is_not_changed_by_the_next_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another thread serialises the mirror while a new session fills it."""
    receiver, written = Receiver(tmp_path), list[bytes]()
    resume = asyncio.Event()
    in_thread = asyncio.to_thread

    async def later(function: Callable[..., Any], *arguments: Any) -> Any:
        await resume.wait()
        return await in_thread(function, *arguments)

    monkeypatch.setattr(asyncio, "to_thread", later)
    monkeypatch.setattr(mirror_file, "write_atomically", lambda _, data: written.append(data))
    first: dispatcher.Assignments = assignments(1, make_revision(), complete=True)
    receiving = [asyncio.create_task(receiver.assigned.receive(first))]
    await idle()
    receiving.append(asyncio.create_task(receiver.assigned.receive(assignments(2, complete=True))))
    await idle()
    resume.set()
    await asyncio.gather(*receiving)
    held = []
    for number, data in enumerate(written):
        (tmp_path / f"{number}").write_bytes(data)
        loaded = MirrorFile(tmp_path / f"{number}").load()
        assert loaded is not None
        held.append((loaded.index, len(loaded.revisions)))
    assert held == [(1, 1), (2, 0)]


async def test_a_node_that_stays_after_all_takes_tasks_again(node: Node) -> None:
    """Ctrl-C at `swarmctl swarm leave` while the managers have not confirmed how the tasks ended."""
    member, session = await node.running()
    session.connected_to = "10.0.0.1:2378"
    session.status("t1", types.TaskStatus(), urgent=True)  # it is never confirmed
    leaving = asyncio.create_task(node.membership.leave(False))
    await asyncio.wait({leaving}, timeout=0.2)
    leaving.cancel()
    await asyncio.gather(leaving, return_exceptions=True)
    assert session.said == [True, False]
    await member.assignments(assignments(1, make_revision(), make_task("t2"), complete=True))
    await until(lambda: member.tasks.count_by_state()["running"])


def test_a_request_to_leave_waits_until_the_node_has_left_or_says_why_not() -> None:
    """`swarmctl swarm leave --force` must not give up a moment before swarmd leaves without waiting any more."""
    demotion = 4 * CALL_TIMEOUT + DEMOTION_TIMEOUT
    tasks = DRAIN_TIMEOUT + LeaveTimeouts().all_stopped + 2 * REPORT_TIMEOUT
    assert demotion + tasks + READY_TIMEOUT + STOP_TIMEOUT < commands.LEAVE_TIMEOUT


@pytest.mark.parametrize("answer", ["only this node has data", "", Unavailable("no leader")])
async def test_a_node_stays_only_if_a_manager_confirms_that_it_alone_has_a_volume(node: Node, answer) -> None:
    _, session = await node.running()
    session.why_not_leave = AsyncMock(side_effect=[answer])
    if is_refused := answer == "only this node has data":
        with pytest.raises(FailedPrecondition, match=answer):
            await node.membership.leave(False)
        assert not session.said, "nothing has changed"
    await node.membership.leave(is_refused)
    assert node.membership.member is None
