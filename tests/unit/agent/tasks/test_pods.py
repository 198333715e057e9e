"""A task and its sidecar on one node: when they start, when the task is ready, and in which order they stop."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from swarm.specs.networking.networks import attachment_to
from swarm.v1 import types_pb2 as types

from agent.runtime.interface import ExecResult
from agent.tasks import sidecars
from agent.tasks.events import Phase
from agent.tasks.pods import pods_needing_shared_volumes
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.waiting import until

READY, RUNNING = types.TASK_STATE_READY, types.TASK_STATE_RUNNING
SHUTDOWN, FAILED = types.TASK_STATE_SHUTDOWN, types.TASK_STATE_FAILED
CHECK = {"test": ["CMD", "check"], "retries": 1, "start_period": {"seconds": 10**6}}


class Pod:
    """The task `main` and its sidecar `side`. The checks of those in `failing` fail."""

    def __init__(self, path: Path) -> None:
        self.host, self.failing = FakeHost(path), set[str]()
        self.host.runtime.exec = self._check
        self.main, self.side = make_task("main"), make_task("side")
        self.main.sidecars.append("r2")
        self.side.service_id, self.side.service_name, self.side.revision_id = "s2", "proxy", "r2"
        self.side.partner_id = "main"
        self.revision = make_revision()
        self.side_revision = make_revision(types.ContainerSpec(image="web", readiness={"test": ["CMD", "check"]}))
        self.side_revision.id = "r2"
        self.side_revision.spec.task.networks.append(attachment_to("container:web"))
        self.tasks = self.host.supervisor()

    async def _check(self, container_id: str, *_: object, timeout: float) -> ExecResult:
        return ExecResult(int(container_id in self.failing), b"no database")

    def apply(self) -> None:
        tasks = (types.Task.FromString(task.SerializeToString()) for task in (self.main, self.side))
        self.tasks.apply(mirror_of(self.revision, self.side_revision, *tasks))

    async def restart_agent(self) -> None:
        await self.tasks.close()
        self.tasks = self.host.supervisor()
        await self.tasks.prepare_recovery()
        self.apply()

    def status(self, task_id: str) -> types.TaskStatus:
        return self.tasks.workers[task_id].status

    async def shows(self, task_id: str, wanted: Callable[[types.TaskStatus], object]) -> None:
        await until(lambda: wanted(self.status(task_id)))

    async def serves(self) -> None:
        await self.shows("main", lambda it: it.state == RUNNING and it.health != types.HEALTH_STATE_UNHEALTHY)

    async def waits_for_sidecar(self) -> None:
        await self.shows("main", lambda it: re.search("waiting for sidecar proxy: .*no database", it.message))


@pytest.fixture
async def pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pod]:
    made = Pod(tmp_path)

    async def partner_exited(*_: object) -> None:
        await made.host.runtime.held["main"].ended.wait()

    monkeypatch.setattr(sidecars, "wait_for_partner_exit", partner_exited)
    yield made
    await made.tasks.close()


async def test_a_task_is_ready_only_while_its_sidecar_is(pod: Pod) -> None:
    pod.failing.add("side")
    pod.apply()
    await pod.waits_for_sidecar()
    assert pod.status("main").state == types.TASK_STATE_STARTING
    pod.failing.clear()
    await pod.serves()
    pod.failing.add("side")
    await pod.waits_for_sidecar()
    await pod.restart_agent()
    pod.failing.clear()
    await pod.serves()
    assert {held.settings.hostname for held in pod.host.runtime.held.values()} == {"main"}


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_running_task_follows_the_changes_of_its_list(pod: Pod, restarts: bool) -> None:
    del pod.main.sidecars[:]
    pod.failing.add("side")
    pod.apply()
    await pod.serves()
    pod.main.sidecars.append("r2")
    pod.apply()
    await pod.waits_for_sidecar()
    del pod.main.sidecars[:]
    if restarts:
        await pod.restart_agent()
    pod.apply()
    await pod.serves()


async def test_a_prepared_sidecar_has_its_image_and_starts_after_its_partner(pod: Pod) -> None:
    pod.main.desired_state = pod.side.desired_state = READY
    pod.apply()
    await pod.shows("side", lambda status: status.state == READY)
    pod.main.desired_state = pod.side.desired_state = RUNNING
    pod.apply()
    await pod.serves()
    assert [line for line in pod.host.runtime.log if "start" in line] == ["start main", "start side"]


async def test_a_sidecar_may_wait_for_the_health_check_of_its_partner(pod: Pod) -> None:
    pod.revision.spec.task.container.health.CopyFrom(types.HealthConfig(**CHECK))
    pod.side_revision.spec.depends_on.add(service="web", condition=types.DEPENDENCY_CONDITION_HEALTHY)
    pod.failing.add("main")
    pod.apply()
    await until(lambda: pod.host.slept.count(sidecars.POLL) > 200)
    assert "side" not in pod.host.runtime.held
    pod.failing.clear()
    await pod.serves()


async def test_a_sidecar_serves_while_its_partner_drains_and_keeps_the_network_until_it_exits(pod: Pod) -> None:
    pod.main.attachments.add(network_id="net", address="10.0.0.5/20")
    pod.apply()
    await pod.serves()
    withdrawn, runtime = asyncio.Event(), pod.host.runtime
    pod.host.watermark.reached = lambda *_, **__: withdrawn.wait()
    runtime.obeys = False
    pod.main.desired_state = pod.side.desired_state = SHUTDOWN
    pod.apply()
    await until(lambda: all(worker.machine.phase is Phase.DRAINING for worker in pod.tasks.workers.values()))
    assert not runtime.held["side"].signals
    withdrawn.set()
    await until(lambda: runtime.held["side"].signals and runtime.held["main"].signals)
    runtime.end("main", 0)
    await until(lambda: pod.tasks.workers["main"].machine.phase is Phase.CLEANING)
    runtime.end("side", 0)
    await pod.shows("main", lambda status: status.state == SHUTDOWN)
    assert runtime.log[-2:] == ["delete side", "delete main"]


async def test_a_sidecar_whose_partner_crashes_has_not_failed(pod: Pod) -> None:
    pod.apply()
    await pod.serves()
    pod.host.runtime.end("main", 1)
    await pod.shows("side", lambda status: status.state == SHUTDOWN)
    await pod.shows("main", lambda status: status.state != RUNNING)
    assert (pod.status("main").state, pod.status("side").error) == (FAILED, "")


@pytest.mark.parametrize(
    ("history", "lasting"),
    [
        ([("a", "", FAILED)], {"a"}),
        ([("a", "", FAILED), ("b", "a", RUNNING)], {"a"}),
        ([("a", "", FAILED), ("b", "a", SHUTDOWN)], set()),
        ([("a", "", FAILED), ("b", "", RUNNING)], {"b"}),
        ([("a", "", RUNNING), ("b", "", READY)], {"a", "b"}),
    ],
)
def test_shared_volumes_last_while_a_restart_may_continue(history: list[tuple], lasting: set[str]) -> None:
    tasks = [
        (types.Task(id=id_, pod_id=pod_id, slot=1, meta={"created_index": index}), types.TaskStatus(state=state))
        for index, (id_, pod_id, state) in enumerate(history)
    ]
    assert pods_needing_shared_volumes(reversed(tasks)) == lasting
