"""Tasks and standalone containers in one table: how clients find, stop and watch them."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NoSuchContainer
from swarm.basics.ids import container_id
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import ContainerRequest, ListContainersRequest

from agent.containers import states
from agent.containers.events import EXITED, RUNNING
from agent.containers.states import Event, State
from agent.host.layout import ContainerOwner
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.agents.standalone import Host, request

TASK = "0123456789abcdefghijklmno"
NAME = f"web.1.{TASK}"


class Node(Host):
    """Runs the task TASK and the standalone container `db`."""

    async def start(self) -> None:
        self.swarm = FakeHost(self.directories.state)
        self.standalone = await self.agent()
        await self.standalone.create(request("db"))
        await self.standalone.find("db").start()
        self.tasks = self.swarm.supervisor(self.engine)
        await self.tasks.prepare_recovery()
        self.tasks.apply(mirror_of(make_revision(), make_task(TASK)))
        await self.swarm.sink.until(TASK, types.TASK_STATE_RUNNING)

    async def actions(self, id_: str) -> list[str]:
        async with aclosing(
            self.engine.backends.events.watch(0, timestamp(self.clock.wall()).ToNanoseconds())
        ) as events:  # type: ignore[type-var]
            return [event.action async for event in events if event.id == id_]


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node(tmp_path)
    await node.start()
    yield node
    await node.tasks.close()
    await node.close()


async def test_tasks_are_listed_and_found_only_on_request(node: Node) -> None:
    for tasks, expected in ((False, [("db", "")]), (True, [("db", ""), (NAME, TASK)])):
        found = await node.service.List(ListContainersRequest(tasks=tasks), None)
        assert [(one.name, one.task_id) for one in found.containers] == expected
    for reference in (TASK, TASK[:9], NAME, container_id(TASK), container_id(TASK)[:12]):
        task = await node.service.Get(ContainerRequest(reference=reference, tasks=True), None)
        assert (task.id, task.state, task.pid, task.image_id, task.command) == (
            TASK,
            RUNNING,
            4711,
            "sha256:id",
            ["serve"],
        )
        with pytest.raises(NoSuchContainer):
            await node.service.Get(ContainerRequest(reference=reference), None)


async def test_a_task_shows_the_paths_of_its_volumes_and_its_log(node: Node) -> None:
    revision, other = make_revision(), TASK[:-1] + "p"
    revision.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data{{.Task.Slot}}", target="/data")
    node.tasks.apply(mirror_of(revision, make_task(other), index=2))
    await node.swarm.sink.until(other, types.TASK_STATE_RUNNING)
    container = node.engine.find(other)
    (mount,) = container.view.mounts
    assert (mount.name, mount.source) == ("data1", str(node.directories.volumes / "data1"))
    assert container.view.log_path == str(container.log_path)


async def test_a_prefix_never_stops_a_task(node: Node) -> None:
    with pytest.raises(NoSuchContainer):
        await node.service.Stop(containers.StopContainerRequest(reference=TASK[:20]), None)


async def test_a_prefix_of_several_ids_is_refused(node: Node) -> None:
    node.tasks.apply(mirror_of(make_revision(), make_task(TASK), make_task(other := TASK[:-1] + "p"), index=2))
    await node.swarm.sink.until(other, types.TASK_STATE_RUNNING)
    with pytest.raises(InvalidArgument, match="Multiple IDs"):
        node.engine.search(TASK[:-1], tasks=True)


@pytest.mark.parametrize("owner", [ContainerOwner.TASK, ContainerOwner.STANDALONE])
async def test_every_container_is_stopped_in_the_same_way(node: Node, owner: ContainerOwner) -> None:
    (container,) = node.engine.all(owner)
    node.runtime.obeys, held = False, node.runtime.held[container.id]
    waiting = node.service.Wait(containers.WaitContainerRequest(reference=container.id), None)
    await anext(waiting)
    stop = containers.StopContainerRequest(reference=container.id, signal="INT", timeout={"nanos": 1000})
    stopped = await node.service.Stop(stop, None)
    assert (held.signals, stopped.state, stopped.exit_code) == ([2, 9], EXITED, 137)
    assert [response.exit_code async for response in waiting] == [137]
    assert await node.actions(container.docker_id) == ["create", "start", "kill", "kill", "die", "stop"]
    await container.output_complete.wait()
    assert container.state is State.IDLE and container.id not in node.runtime.held


async def test_a_task_that_a_user_kills_has_failed_and_is_listed_until_it_is_forgotten(node: Node) -> None:
    with pytest.raises(FailedPrecondition, match="scale its service down, or force remove"):
        await node.service.Remove(containers.RemoveContainerRequest(reference=TASK), None)
    await node.service.Remove(containers.RemoveContainerRequest(reference=TASK, force=True), None)
    assert node.swarm.sink.last(TASK).state == types.TASK_STATE_FAILED
    assert node.engine.find(TASK).view.state == EXITED
    with pytest.raises(FailedPrecondition, match=r"belongs to a service; use `swarmctl service \S+ web`"):
        await node.service.Stop(containers.StopContainerRequest(reference=TASK), None)
    node.tasks.apply(mirror_of(index=2))
    await node.swarm.sink.until_gone(TASK)
    assert node.engine.all(ContainerOwner.TASK) == []
    assert (await node.actions(container_id(TASK)))[-2:] == ["die", "destroy"]


@pytest.mark.parametrize("call", ["Start", "Pause", "Unpause"])
async def test_only_its_service_changes_a_task(node: Node, call: str) -> None:
    with pytest.raises(FailedPrecondition, match=f"container {NAME} belongs to a service"):
        await getattr(node.service, call)(ContainerRequest(reference=TASK), None)


async def test_a_task_is_not_listed_before_its_start(node: Node) -> None:
    node.tasks.apply(mirror_of(make_revision(), make_task(TASK), make_task("t2", types.TASK_STATE_READY), index=2))
    await node.swarm.sink.until("t2", types.TASK_STATE_READY)
    assert [container.short_name for container in node.engine.listed(tasks=True)] == ["db", "web.1"]


async def test_leaving_the_swarm_spares_standalone_containers(node: Node) -> None:
    await node.tasks.remove_all(10)
    assert set(node.runtime.held) == {node.standalone.find("db").id}


async def test_pausing_emits_events(node: Node) -> None:
    controller = node.standalone.find("db")
    await controller.pause()
    await controller.unpause()
    assert await node.actions(controller.id) == ["create", "start", "pause", "unpause"]


def test_a_container_can_be_cleaned_up_in_every_state_and_removed_only_afterwards() -> None:
    for state in State:
        assert states.after(state, Event.CLEANED_UP) in (State.IDLE, State.REMOVED)
        if state is not State.IDLE:
            with pytest.raises(AssertionError, match="is impossible"):
                states.after(state, Event.REMOVED)
