"""How a membership ends, whatever else happens meanwhile."""

import asyncio
import errno
import os
import random
import shutil
import signal
import sys
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, ResourceExhausted, Unauthenticated
from swarm.rpc.servers import RpcServer
from swarm.v1 import types_pb2 as types

from agent.host import processes
from agent.host.layout import Directories
from agent.node import manager_process
from agent.node.manager_process import ManagerProcess
from agent.node.parts import LeaveTimeouts
from agent.node.record import NodeFile, NodeRecord
from agent.runtime.interface import ContainerState
from tests.support.agents.fakes import assignments
from tests.support.agents.manager_program import LOCKED_MANAGER, process_of
from tests.support.agents.nodes import Node
from tests.support.managers.certificates import MANAGER
from tests.support.waiting import until


@pytest.fixture
async def node(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    node = Node(tmp_path, leave_timeouts=getattr(request, "param", LeaveTimeouts()))
    yield node
    await node.close()


async def test_a_node_that_is_removed_while_it_leaves_has_left(node: Node) -> None:
    """`swarmctl swarm leave` on a worker, and `swarmctl node rm` of it meanwhile (it is down as soon as it leaves): the command
    hung for two minutes, and then said that tasks have not ended, although nothing was stopping them any more."""
    node.host.runtime.obeys = False
    _, session = await node.running("t1")
    leaving = asyncio.create_task(node.membership.leave(False))
    try:
        await until(lambda: node.host.runtime.held["t1"].signals)
        assert not leaving.done()
        session.removed.set()
        async with asyncio.timeout(20):
            state = await leaving
    finally:
        leaving.cancel()
    assert (state.state, state.node_id) == ("inactive", "")
    assert not node.host.runtime.held


async def test_the_only_holder_of_an_image_leaves_only_by_force(node: Node) -> None:
    member, _ = await node.running()
    holder = types.ImageHolder(node_id=member.record.node_id, confirmed=True)
    variant = types.ImageVariant(image_id="sha256:1", holders=[holder])
    image = types.Image(id="sha256:1", names=[types.ImageName(name="web:1")], used=True, variants=[variant])
    await member.assignments(assignments(1, image, complete=True))
    node.host.images.kept = {image.id}, {image.id}
    with pytest.raises(FailedPrecondition, match=r"only this node keeps the image web:1, .* --force"):
        await node.membership.leave(False)
    assert (await node.membership.leave(True)).state == "inactive"
    assert node.host.images.kept == (set(), set())


async def test_a_container_that_cannot_be_removed_does_not_keep_the_others(node: Node) -> None:
    """`swarmctl node rm --force` of a node on which one container's process hung in the kernel: all the containers after it ran
    on for ever, and no daemon knew of them."""
    _, session = await node.running("t1", "t2", "t3")
    node.host.runtime.delete_errors = [DeadlineExceeded("a process hangs in the kernel")]
    session.removed.set()
    await until(lambda: node.membership.member is None)
    assert len(node.host.runtime.held) == 1


async def test_a_node_that_is_removed_while_nothing_can_be_opened_is_tidied_up_afterwards(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """swarmd had no descriptor left when the managers removed the node: its containers and its manager went on, and the node
    said that it is removed, until an operator made it leave."""
    failures = [OSError(errno.EMFILE, os.strerror(errno.EMFILE))]
    containers = node.host.runtime.containers

    async def refused() -> list[ContainerState]:
        if failures:
            raise failures.pop()
        return await containers()

    _, session = await node.running("t1")
    monkeypatch.setattr(node.host.runtime, "containers", refused)
    session.removed.set()
    await until(lambda: node.membership.member is None)
    assert not failures and not node.host.runtime.held
    assert node.membership.local_state().message == "node n1 was removed from the swarm"


async def test_a_command_that_is_interrupted_does_not_leave_a_node_half_way(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ctrl-C at `swarmctl swarm leave`, once the tasks had ended: the node stayed a member that was down and took no tasks, a
    manager without its manager process, until an operator made it leave again."""
    ending, resume = asyncio.Event(), asyncio.Event()

    async def clear() -> None:
        ending.set()
        await resume.wait()

    monkeypatch.setattr(node.host.data_plane, "clear", clear)
    await node.running("t1")
    leaving = asyncio.create_task(node.membership.leave(False))
    async with asyncio.timeout(20):
        await ending.wait()
        leaving.cancel()
        await asyncio.sleep(0.01)
        resume.set()
        await asyncio.gather(leaving, return_exceptions=True)
    assert leaving.cancelled()
    assert node.membership.member is None and not (node.options.state / "node.json").exists()


@pytest.fixture
async def manager(node: Node) -> AsyncIterator[processes.Handle]:
    """The manager of this node, which an earlier daemon started."""
    program = (sys.executable, "-c", LOCKED_MANAGER, str(node.options.run / manager_process.PID_FILE))
    earlier = ManagerProcess(node.options, lambda: [], random.Random(1), program=program)
    running = asyncio.create_task(earlier.run())
    async with asyncio.timeout(30):
        await earlier.ready.wait()
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    with process_of(int((node.options.run / manager_process.PID_FILE).read_text())) as process:
        yield process
        process.send(signal.SIGKILL)
        await process.exited()


async def test_a_manager_that_its_daemon_has_not_taken_up_yet_is_not_left_behind(
    node: Node, manager: processes.Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    """swarmd had been restarted on a full disk, where it waits for room. `swarmctl swarm leave` did not ask whether the swarm
    can continue without this manager, removed what the last one held, and the process kept the ports: the next membership
    of the host took it for its own."""

    def full(*_: object) -> None:
        raise ResourceExhausted("node.json cannot be written")

    node.certify(MANAGER)
    monkeypatch.setattr(NodeFile, "write", full)
    member, _ = node.begin()
    async with asyncio.timeout(10):
        await until(lambda: member.problem)
        with pytest.raises(FailedPrecondition, match="has not adopted its manager yet"):
            await node.membership.leave(False)
        assert not processes.is_zombie(manager.pid) and node.membership.member is member
        await node.membership.leave(True)
    assert processes.is_zombie(manager.pid) and node.membership.member is None


async def test_a_node_that_has_lost_its_certificate_leaves_by_force(node: Node) -> None:
    _, session = node.begin()
    await session.begun.wait()
    shutil.rmtree(node.options.certificates)
    with pytest.raises(FailedPrecondition, match="cannot be read"):
        await node.membership.leave(False)
    assert (await node.membership.leave(True)).state == "inactive"


async def test_no_secret_stays_on_a_node_that_was_removed(node: Node) -> None:
    _, session = await node.running("t1")
    left = Directories(node.options.state, node.options.run).files / "t1"
    left.mkdir(parents=True)
    (left / "0").write_text("sesame")
    session.removed.set()
    await until(lambda: not left.exists())


async def test_a_node_with_a_damaged_certificate_keeps_running_until_it_leaves_by_force(node: Node) -> None:
    """The file system may have lost the end of the certificate."""
    node.tls.write(b"", b"-----BEGIN CERT", b"")
    _, session = node.begin()
    await asyncio.wait({asyncio.create_task(session.begun.wait())}, timeout=20)
    await asyncio.sleep(0.05)
    assert node.membership.state != "error"
    with pytest.raises(Unauthenticated):
        await node.membership.leave(False)
    assert (await node.membership.leave(True)).state == "inactive"


async def test_a_daemon_that_is_killed_while_it_forgets_a_swarm_is_no_member_of_it(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The host lost power while it left: swarmd went on as a member without certificate, which could neither work nor leave."""

    def killed(path: Path, *_: object, **__: object) -> None:
        if path.is_relative_to(node.options.state):
            raise RuntimeError("killed")

    file = NodeFile(node.options.state)
    file.write(NodeRecord("n1", "c1", "127.0.0.1"))
    (node.options.state / "manager").mkdir()
    monkeypatch.setattr(shutil, "rmtree", killed)
    with pytest.raises(RuntimeError, match="killed"):
        await node.membership.wipe()
    assert file.load() is None


async def test_a_node_that_waits_for_room_says_so(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    write, has_room = NodeFile.write, asyncio.Event()

    def refused(file: NodeFile, record: NodeRecord) -> None:
        if not has_room.is_set():
            raise ResourceExhausted("the disk is full")
        write(file, record)

    monkeypatch.setattr(NodeFile, "write", refused)
    _, session = node.begin()
    async with asyncio.timeout(10):
        await until(lambda: node.membership.local_state().message == "the disk is full")
        assert not session.begun.is_set()
        assert node.registries, "short names of images must not lead to Docker Hub meanwhile"
        has_room.set()
        await session.begun.wait()
    assert not node.membership.local_state().message
    loaded = NodeFile(node.options.state).load()
    assert loaded is not None and loaded.boot_counter == 1


async def test_a_record_that_is_just_written_does_not_come_back_after_the_membership(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`swarmctl swarm leave --force` right after swarmd's start, on a slow disk: once swarmd was started again it was a member
    of the swarm that it had left, without a certificate."""
    write, writing, written = NodeFile.write, asyncio.Event(), threading.Event()
    loop = asyncio.get_running_loop()

    def slow(file: NodeFile, record: NodeRecord) -> None:
        loop.call_soon_threadsafe(writing.set)
        written.wait(10)
        write(file, record)

    monkeypatch.setattr(NodeFile, "write", slow)
    node.begin()
    await writing.wait()
    leaving = asyncio.create_task(node.membership.leave(True))
    await asyncio.wait({leaving}, timeout=0.5)
    written.set()
    await leaving
    await loop.shutdown_default_executor()
    assert not (node.options.state / "node.json").exists()


@pytest.mark.parametrize("node", [LeaveTimeouts(all_stopped=0.05)], indirect=True)
async def test_a_node_that_leaves_by_force_does_not_come_back_for_a_moment(node: Node) -> None:
    """A task did not end: while the manager of that host was being stopped, up to ten seconds, the node said that it stays
    after all, and was given new tasks, which ended with it unnoticed."""

    node.host.runtime.obeys = False
    _, session = await node.running("t1")
    with pytest.raises(DeadlineExceeded, match="have not stopped"):
        await node.membership.leave(False)
    assert session.said == [True, False]
    await node.membership.leave(True)
    assert session.said == [True, False, True] and not node.host.runtime.held


async def test_the_agent_port_answers_only_when_the_daemon_may_serve(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    serves, start = asyncio.Event(), RpcServer.start

    async def serve(server: RpcServer) -> None:
        await start(server)
        serves.set()

    monkeypatch.setattr(RpcServer, "start", serve)
    node.may_serve.clear()
    _, session = node.begin()
    async with asyncio.timeout(10):
        await session.begun.wait()
        assert not serves.is_set()
        node.may_serve.set()
        await serves.wait()
