"""A crashed task restarts in place while no leader confirms its statuses."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from swarm.basics.errors import ResourceExhausted
from swarm.v1 import types_pb2 as types

from agent.runtime.interface import ContainerPhase, ExecResult
from agent.tasks.supervisor import TaskSupervisor
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.agents.tasks import RUNNING, SHUTDOWN, Agents, agents
from tests.support.waiting import until

__all__ = ["agents"]

FAILED = types.TASK_STATE_FAILED
CHECKED = {"container": {"health": {"test": ["CMD", "check"], "retries": 1}}}
DATA = {"container": {"mounts": [{"type": types.MOUNT_TYPE_VOLUME, "source": "data", "target": "/data"}]}}


class Node:
    """It runs the task t1."""

    tasks: TaskSupervisor

    def __init__(self, processes: Agents) -> None:
        self.agents, self.host = processes, processes.host
        self.task, self.revision = make_task(attached=True), make_revision()

    async def start(self, spec: dict[str, Any] | None = None) -> FakeHost:
        self.revision.spec.task.MergeFrom(types.TaskSpec(**spec or {}))
        self.tasks = await self.agents.start()
        self.tasks.apply(mirror_of(self.revision, self.task))
        await self.host.sink.until("t1", RUNNING)
        self.host.sink.has_leader = False
        return self.host

    @property
    def status(self) -> types.TaskStatus:
        return self.host.sink.last("t1")

    @property
    def starts(self) -> int:
        return self.host.runtime.log.count("start t1")

    async def crash(self, code: int = 1) -> None:
        """Waits until the task has started again, or has ended."""
        before = self.status.message
        self.host.runtime.end("t1", code)
        await until(lambda: self.status.state > RUNNING or self.status.message != before)


@pytest.fixture
def node(agents: Agents) -> Node:
    return Node(agents)


async def test_it_restarts_with_a_backoff_until_a_leader_is_back(node: Node) -> None:
    host, delays = await node.start(DATA), []
    (host.volumes.path("data") / "file").touch()
    for ran in (0, 0, 0, 0, 0, 0, 60):
        host.clock.advance(ran)
        await node.crash()
        delays.append(sum(host.sink.waited))
        host.sink.waited.clear()
    assert delays == [5, 10, 20, 40, 60, 60, 5]
    assert (node.status.state, node.starts) == (RUNNING, 8)
    assert node.status.message == "running; restarted 7 times while no leader was reachable (exit code 1)"
    assert (host.volumes.path("data") / "file").exists() and await host.data_plane.attached() == {"t1"}

    host.sink.has_leader = True
    await node.crash(3)
    assert (node.status.state, node.status.container.exit_code, node.starts) == (FAILED, 3, 8)


async def test_it_waits_for_the_delay_of_its_policy(node: Node) -> None:
    host = await node.start({"restart": {"delay": {"seconds": 90}}})
    await node.crash(0)
    assert (sum(host.sink.waited), node.starts) == (90, 2)


async def test_an_unhealthy_task_restarts_and_serves_only_after_its_check(node: Node) -> None:
    host = await node.start({**CHECKED, "restart": {"condition": types.RESTART_CONDITION_ON_FAILURE}})
    host.runtime.probe_results = [1]
    await until(lambda: "restarted once" in node.status.message)
    assert node.status.message.endswith("(unhealthy)")
    assert [status.health for _, status in host.sink.reported[-2:]] == [
        types.HEALTH_STATE_STARTING,
        types.HEALTH_STATE_HEALTHY,
    ]


def leased(node: Node) -> None:
    volume = types.Volume(spec={"name": "data", "copies": {"count": 1, "failover": {"seconds": 60}}})
    node.host.volumes.swarm = replace(node.host.volumes.swarm, declared=lambda _: volume)


def on_a_file_server(node: Node) -> None:
    node.host.volumes._write_spec(types.VolumeSpec(name="data", options={"type": "nfs"}))


EXCLUDED: dict[str, tuple[dict[str, Any], Callable[[Node], object]]] = {
    "no restarts": ({"restart": {"condition": types.RESTART_CONDITION_NONE}}, id),
    "limited attempts": ({"restart": {"max_attempts": 3}}, id),
    "a job": ({}, lambda node: node.tasks.workers["t1"].spec.mode.replicated_job.SetInParent()),
    "a pod": ({}, lambda node: node.tasks.workers["t1"].task.sidecars.append("r2")),
    "a lease": (DATA, leased),
    "shared storage": (DATA, on_a_file_server),
    "a directory of the host": ({"container": {"mounts": [{"source": "/tmp", "target": "/tmp"}]}}, id),
    "a failed restart": ({}, lambda node: setattr(node.host.runtime, "create_error", ResourceExhausted("full"))),
}


@pytest.mark.parametrize("case", EXCLUDED)
async def test_these_stay_failed(node: Node, case: str) -> None:
    spec, arrange = EXCLUDED[case]
    await node.start(spec)
    arrange(node)
    await node.crash()
    assert (node.status.state, node.status.container.exit_code, node.starts) == (FAILED, 1, 1)
    assert bool(node.host.sink.waited) == (case == "a failed restart")  # the others must not even try


async def test_a_clean_exit_is_no_failure(node: Node) -> None:
    await node.start({"restart": {"condition": types.RESTART_CONDITION_ON_FAILURE}})
    await node.crash(0)
    assert node.status.state == types.TASK_STATE_COMPLETE


@pytest.mark.parametrize("is_restarting", [False, True])
async def test_it_stops_when_the_node_learns_that_it_was_replaced(node: Node, is_restarting: bool) -> None:
    host = await node.start()
    if is_restarting:
        host.images.pulling = asyncio.Event()
        host.runtime.end("t1", 1)
        await until(lambda: not host.runtime.held)
    else:
        await node.crash()
    replaced = make_task(desired=SHUTDOWN, attached=True)
    host.watermark.advance(2)
    node.tasks.apply(mirror_of(node.revision, replaced, index=2))
    await host.sink.until("t1", FAILED if is_restarting else SHUTDOWN)
    assert not host.runtime.held and not await host.data_plane.attached()


async def test_an_agent_that_was_killed_during_the_restart_leaves_the_task_to_the_managers(node: Node) -> None:
    host = await node.start()
    await node.agents.kill()
    host.runtime.held["t1"].phase = ContainerPhase.CREATED
    await node.start()
    assert (await host.sink.until("t1", SHUTDOWN)).cause == types.TASK_CAUSE_HOST_RESTARTED


async def test_the_next_agent_finishes_the_health_check_of_a_restarted_task(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hang(*_: object, timeout: float) -> ExecResult:
        return await asyncio.Future()

    host = await node.start(CHECKED)
    with monkeypatch.context() as patch:
        patch.setattr(host.runtime, "exec", hang)
        host.runtime.end("t1", 1)
        await until(lambda: node.status.health == types.HEALTH_STATE_STARTING)
        await node.agents.kill()
    await node.start()
    await until(lambda: node.status.health == types.HEALTH_STATE_HEALTHY)
