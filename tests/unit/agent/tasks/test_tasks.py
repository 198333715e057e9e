"""Tasks on a host of memory: from assignment to end, and over restarts of the agent."""

import asyncio
import errno
from typing import Any

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import CommandNotFound, NotFound, ResourceExhausted
from swarm.v1 import types_pb2 as types

from agent.host.layout import ContainerOwner, Directories
from agent.images.messages import ImageNotFound, RegistryDenied
from agent.images.peers.acquisition import Undelivered
from agent.runtime.interface import ContainerState, ExecResult
from agent.runtime.order import Rank
from agent.session.mirror import Mirror, NotOnNode
from agent.tasks.records import TaskRecord, TaskRecords
from agent.volumes import guard
from agent.volumes.leases import NoLease
from tests.support.agents.fakes import make_revision, make_task, mirror_of
from tests.support.agents.tasks import RUNNING, SHUTDOWN, Agents, agents
from tests.support.nesting import nest
from tests.support.waiting import idle, until

__all__ = ["agents"]


def world(*tasks: types.Task, container: types.ContainerSpec | None = None, index: int = 1) -> Mirror:
    return mirror_of(make_revision(container), *tasks, index=index)


async def test_the_trouble_of_a_pull_shows_while_it_is_waited_for_and_not_afterwards(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.images.troubles, host.images.pulling = ["the registry has not answered yet"], asyncio.Event()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", types.TASK_STATE_PREPARING)
    await until(lambda: host.sink.last("t1").error == "the registry has not answered yet")
    assert host.sink.last("t1").state == types.TASK_STATE_PREPARING
    host.images.pulling.set()
    assert (await host.sink.until("t1", RUNNING)).error == ""


async def test_a_task_shows_the_progress_of_its_image(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.images.progress, host.images.pulling = "1MiB of 2MiB", asyncio.Event()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", types.TASK_STATE_PREPARING)
    await until(lambda: host.sink.last("t1").message.endswith(": 1MiB of 2MiB"))
    assert not host.sink.last("t1").error


async def test_a_task_runs(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    status = await host.sink.until("t1", RUNNING)
    assert host.sink.states("t1")[0] == "PREPARING"
    assert status.container.image_digest == "sha256:digest"
    assert status.container.pid == 4711
    assert status.HasField("running_since")
    settings = host.runtime.held["t1"].settings
    assert settings.arguments == ("serve",)
    assert settings.hostname == "t1"


async def test_placeholders_are_filled_in_for_the_task(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    env = ["SLOT={{.Task.Slot}}", "ON={{.Node.Hostname}}"]
    container = types.ContainerSpec(image="web", hostname="web-{{.Task.Slot}}", env=env)
    tasks.apply(world(make_task(), container=container))
    await host.sink.until("t1", RUNNING)
    settings = host.runtime.held["t1"].settings
    assert settings.hostname == "web-1"
    assert {"SLOT=1", "ON=host", "HOSTNAME=web-1"} <= set(settings.environment)


async def test_a_stop_is_reported_when_container_and_network_are_gone(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    seen: list[tuple[bool, bool]] = []
    put = host.sink.status

    def look(task_id: str, status: types.TaskStatus, *, urgent: bool) -> None:
        if status.state == SHUTDOWN:
            seen.append(("t1" in host.runtime.held, "t1" in host.data_plane.namespaces))
        put(task_id, status, urgent=urgent)

    host.sink.status = look  # type: ignore[method-assign]
    tasks.apply(world(make_task(desired=SHUTDOWN), index=2))
    await host.sink.until("t1", SHUTDOWN)
    assert seen == [(False, False)]


async def test_the_stop_signal_waits_for_the_watermark_and_for_open_connections(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task(attached=True)))
    await host.sink.until("t1", RUNNING)
    host.data_plane.open_connections = [2, 1, 0]
    tasks.apply(world(make_task(desired=SHUTDOWN, attached=True), index=9))
    await idle()
    assert host.runtime.held["t1"].signals == []
    host.watermark.advance(8)
    await idle()
    assert host.runtime.held["t1"].signals == []
    host.watermark.advance(9)
    await host.sink.until("t1", SHUTDOWN)
    assert host.data_plane.open_connections == []


async def test_the_version_of_the_task_says_which_watermark_is_enough(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task(attached=True)))
    await host.sink.until("t1", RUNNING)
    stopped = make_task(desired=SHUTDOWN, attached=True)
    stopped.meta.version = 5
    host.watermark.advance(5)
    tasks.apply(world(stopped, index=9))
    await host.sink.until("t1", SHUTDOWN)


async def test_drain_ends_with_the_grace_period(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    container = types.ContainerSpec(image="web", stop_grace_period=duration(3))
    tasks.apply(world(make_task(attached=True), container=container))
    await host.sink.until("t1", RUNNING)
    host.watermark.advance(9)
    host.data_plane.open_connections = [1] * 1000
    tasks.apply(world(make_task(desired=SHUTDOWN, attached=True), container=container, index=2))
    await host.sink.until("t1", SHUTDOWN)
    assert 980 < len(host.data_plane.open_connections) < 1000  # asked sparsely, and not for ever


@pytest.mark.parametrize(("polls", "is_shown"), [(2, False), (30, True)])
async def test_a_long_drain_shows_in_the_status_while_it_lasts(agents: Agents, polls: int, is_shown: bool) -> None:
    host, tasks = agents.host, await agents.start()
    container = types.ContainerSpec(image="web", stop_grace_period=duration(120))
    tasks.apply(world(make_task(attached=True), container=container))
    await host.sink.until("t1", RUNNING)
    host.watermark.advance(9)
    seen, left = set(), [1] * polls

    async def connections(_: str) -> int:
        seen.add((host.sink.last("t1").message, host.sink.last("t1").cause))
        return left.pop() if left else 0

    host.data_plane.connections, host.runtime.obeys = connections, False
    tasks.apply(world(make_task(desired=SHUTDOWN, attached=True), container=container, index=2))
    await until(lambda: host.runtime.held["t1"].signals)
    waiting = (
        "running; waiting up to 120 s for active connections to finish before it stops",
        types.TASK_CAUSE_AWAITS_CONNECTIONS,
    )
    assert (waiting in seen) == is_shown
    assert "waits" not in host.sink.last("t1").message


async def test_a_rollback_that_hurries_ends_the_wait_for_connections(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    container = types.ContainerSpec(image="web", stop_grace_period=duration(600))
    tasks.apply(world(make_task(attached=True), container=container))
    await host.sink.until("t1", RUNNING)
    host.watermark.advance(9)
    stopping, hurried, polls = (
        make_task(desired=SHUTDOWN, attached=True),
        make_task(desired=SHUTDOWN, attached=True),
        [],
    )
    hurried.drops_connections = True

    async def connections(task_id: str) -> int:
        polls.append(task_id)
        if len(polls) == 3:
            tasks.apply(world(hurried, container=container, index=3))
        return 1

    host.data_plane.connections = connections
    tasks.apply(world(stopping, container=container, index=2))
    await host.sink.until("t1", SHUTDOWN)
    assert len(polls) == 3


async def test_an_unfit_node_waits_for_no_connections(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task(attached=True)))
    await host.sink.until("t1", RUNNING)
    host.watermark.advance(9)
    host.is_unfit, host.data_plane.open_connections = True, [1] * 1000
    tasks.apply(world(make_task(desired=SHUTDOWN, attached=True), index=2))
    await host.sink.until("t1", SHUTDOWN)
    assert len(host.data_plane.open_connections) == 999


async def test_a_container_that_ignores_its_stop_signal_is_killed_after_the_grace_period(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.runtime.obeys = False
    container = types.ContainerSpec(image="web", stop_signal="INT", stop_grace_period=duration(0.05))
    tasks.apply(world(make_task(), container=container))
    await host.sink.until("t1", RUNNING)
    held = host.runtime.held["t1"]
    tasks.apply(world(make_task(desired=SHUTDOWN), container=container, index=2))
    status = await host.sink.until("t1", SHUTDOWN)
    assert held.signals[:2] == [2, 9]
    assert status.container.exit_code == 137


async def test_a_restore_shortens_a_grace_period_that_has_begun(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.runtime.obeys = False
    container = types.ContainerSpec(image="web", stop_grace_period=duration(3600))
    tasks.apply(world(make_task(), container=container))
    await host.sink.until("t1", RUNNING)
    held, stopping = host.runtime.held["t1"], make_task(desired=SHUTDOWN)
    tasks.apply(world(stopping, container=container, index=2))
    await until(lambda: held.signals == [15])
    stopping.has_short_grace = True
    tasks.apply(world(stopping, container=container, index=3))
    assert (await host.sink.until("t1", SHUTDOWN)).container.exit_code == 137


@pytest.mark.parametrize("outcome", ["passes", "fails", "cannot run", "hangs"])
async def test_a_pre_stop_hook_runs_before_the_signal_and_never_prevents_it(agents: Agents, outcome: str) -> None:
    host, tasks = agents.host, await agents.start()
    calls = []

    async def hook(container_id: str, arguments: tuple[str, ...], *, timeout: float) -> ExecResult:
        calls.append((arguments, list(held.signals)))
        if outcome == "cannot run":
            raise OSError(errno.EMFILE, "Too many open files")
        if outcome == "hangs":
            await asyncio.Event().wait()
        return ExecResult(int(outcome == "fails"), b"")

    host.runtime.exec = hook
    container = types.ContainerSpec(image="web", pre_stop={"command": ["quit"]}, stop_grace_period=duration(0.05))
    tasks.apply(world(make_task(), container=container))
    await host.sink.until("t1", RUNNING)
    held = host.runtime.held["t1"]
    tasks.apply(world(make_task(desired=SHUTDOWN), container=container, index=2))
    await host.sink.until("t1", SHUTDOWN)
    assert (calls, held.signals[0]) == ([(("quit",), [])], 15)


async def test_a_pre_stop_hook_runs_once_and_before_the_wait_for_connections(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    unasked = []

    async def hook(container_id: str, arguments: tuple[str, ...], *, timeout: float) -> ExecResult:
        unasked.append(len(host.data_plane.open_connections))
        return ExecResult(0, b"")

    host.runtime.exec = hook
    container = types.ContainerSpec(image="web", pre_stop={"command": ["dismiss-clients"]})
    tasks.apply(world(make_task(attached=True), container=container))
    await host.sink.until("t1", RUNNING)
    host.watermark.advance(9)
    host.data_plane.open_connections = [1, 1, 0]
    tasks.apply(world(make_task(desired=SHUTDOWN, attached=True), container=container, index=2))
    await host.sink.until("t1", SHUTDOWN)
    assert (unasked, host.data_plane.open_connections) == ([3], [])


@pytest.mark.parametrize(
    ("user", "state"), [("", types.TASK_STATE_REJECTED), ("00:5", types.TASK_STATE_REJECTED), ("5:0", RUNNING)]
)
async def test_a_task_that_must_not_be_root_is_rejected(agents: Agents, user: str, state: int) -> None:
    tasks = await agents.start()
    tasks.apply(world(make_task(), container=types.ContainerSpec(image="web", user=user, non_root=True)))
    status = await agents.host.sink.until("t1", state)
    assert ("would run as root" in status.error) == (state != RUNNING)


@pytest.mark.parametrize("error", [OSError(errno.EMFILE, "Too many open files"), RuntimeError("a defect")])
async def test_a_stop_ends_although_the_wait_for_the_containers_end_failed(
    agents: Agents, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """The stopped task stayed RUNNING for ever, its addresses and its place in the update with it: the container had ended, and
    nothing was watching it any more, while the log said every ten seconds that it had not ended after SIGKILL."""
    host, tasks = agents.host, await agents.start()
    wait, fails = host.runtime.wait, asyncio.Event()
    errors = [error]

    async def fail_once(container_id: str) -> ContainerState:
        if errors:
            await fails.wait()
            raise errors.pop()
        return await wait(container_id)

    monkeypatch.setattr(host.runtime, "wait", fail_once)
    tasks.apply(world(make_task(attached=True)))
    await host.sink.until("t1", RUNNING)
    tasks.apply(world(make_task(desired=SHUTDOWN, attached=True), index=9))
    await idle()  # it drains: not all nodes have withdrawn it
    fails.set()
    await idle()
    host.watermark.advance(9)
    await host.sink.until("t1", SHUTDOWN)
    assert host.runtime.held == {}


async def test_a_crash_is_reported_although_the_log_cannot_be_read(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The exit code was lost with the last line: "exit code -1: the node daemon failed unexpectedly (OSError …)"."""
    host = agents.host

    async def fail(*_: object) -> str:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(host, "last_line", fail)
    tasks = await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    host.runtime.end("t1", 3)
    status = await host.sink.until("t1", types.TASK_STATE_FAILED)
    assert (status.error, status.container.exit_code) == ("exit code 3", 3)


async def test_a_wait_that_fails_once_costs_no_container(agents: Agents, monkeypatch: pytest.MonkeyPatch) -> None:
    """A host that was short of descriptors for a moment lost a container that ran well: FAILED with exit code -1."""
    host, tasks = agents.host, await agents.start()
    wait, waits = host.runtime.wait, 0

    async def fail_once(container_id: str) -> ContainerState:
        nonlocal waits
        waits += 1
        if waits == 1:
            raise OSError(errno.EMFILE, "Too many open files")
        return await wait(container_id)

    monkeypatch.setattr(host.runtime, "wait", fail_once)
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    await until(lambda: waits >= 2)
    await idle()
    assert (waits, host.sink.states("t1")[-1]) == (2, "RUNNING")
    assert "t1" in host.runtime.held


async def test_a_crash_says_code_and_last_line(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    host.runtime.end("t1", 3)
    status = await host.sink.until("t1", types.TASK_STATE_FAILED)
    assert status.error == "exit code 3: cannot bind"
    assert (status.container.exit_code, status.container.last_output) == (3, "cannot bind")
    await until(lambda: not (host.runtime.held or host.images.rootfs or host.data_plane.namespaces))


async def test_an_image_that_is_not_there_rejects_the_task_and_leaves_nothing(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.images.error = NotFound("there is no image web")
    tasks.apply(world(make_task()))
    status = await host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert status.error == "there is no image web"
    await until(lambda: not (host.data_plane.namespaces or host.images.rootfs))


@pytest.mark.virtual_time
async def test_a_task_outlasts_a_peer_that_does_not_deliver_its_image(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.images.error = Undelivered("m1 did not deliver it")
    tasks.apply(world(make_task()))
    await asyncio.sleep(45)
    assert not host.images.held, "images can be pruned meanwhile"
    host.images.error = None
    await host.sink.until("t1", types.TASK_STATE_RUNNING)


async def test_a_port_that_a_program_of_the_host_uses_rejects_the_task(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.data_plane.programs = {("tcp", 22): "sshd (pid 812)", ("tcp", 80): "nginx (pid 7)"}
    task = make_task()
    task.host_ports.add(published_port=22, target_port=80, mode=types.PUBLISH_MODE_HOST)
    tasks.apply(world(task))
    status = await host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert status.error == "port 22/tcp of this node is used by sshd (pid 812); publish another port"


async def test_a_full_disk_rejects_the_task_with_a_sentence(agents: Agents, monkeypatch: pytest.MonkeyPatch) -> None:
    host, tasks = agents.host, await agents.start()

    async def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(host.runtime, "create", fail)
    tasks.apply(world(make_task()))
    status = await host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert status.error == "the disk of this node is full; free some space, `swarmctl image prune` helps"


async def test_a_task_is_stopped_while_its_image_is_pulled(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.images.pulling = asyncio.Event()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", types.TASK_STATE_PREPARING)
    tasks.apply(world(make_task(desired=SHUTDOWN), index=2))
    await host.sink.until("t1", SHUTDOWN)
    assert host.runtime.held == {}


async def test_a_clean_up_that_fails_is_tried_until_it_succeeds(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    host.runtime.delete_errors = [ResourceExhausted("busy"), ResourceExhausted("busy")]
    tasks.apply(world(make_task(desired=SHUTDOWN), index=2))
    await host.sink.until("t1", SHUTDOWN)
    assert host.runtime.held == {}


async def test_a_task_that_is_taken_away_is_stopped_and_forgotten(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    tasks.apply(world(index=2))
    await host.sink.until_gone("t1")
    assert host.runtime.held == {}
    assert list((host.state / "tasks").iterdir()) == []


async def test_a_removed_services_task_is_forgotten_once_the_managers_have_forgotten_it(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    tasks.apply(world(make_task(desired=types.TASK_STATE_REMOVE), index=2))
    await host.sink.until("t1", SHUTDOWN)
    await idle()
    assert [path.name for path in (host.state / "tasks").iterdir()] == ["t1"]
    tasks.apply(world(index=3))
    await host.sink.until_gone("t1")
    assert list((host.state / "tasks").iterdir()) == []


async def test_a_health_check_decides_when_a_task_runs(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.runtime.probe_results = [1, 1, 0]
    container = types.ContainerSpec(image="web", health=types.HealthConfig(test=["CMD", "check"]))
    tasks.apply(world(make_task(), container=container))
    status = await host.sink.until("t1", RUNNING)
    assert status.health == types.HEALTH_STATE_HEALTHY
    assert host.runtime.probe_results == []


async def test_a_task_can_name_its_node(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    container = types.ContainerSpec(image="web", hosts=["host-gateway node", "10.0.0.1 host-gateway"])
    tasks.apply(world(make_task(), container=container))
    await host.sink.until("t1", RUNNING)
    assert host.data_plane.extra_hosts == ("192.0.2.7 node", "10.0.0.1 host-gateway")


async def test_each_kill_for_memory_counts_once_until_the_service_is_gone(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    for host.runtime.kills in (2, 2, 3):
        await tasks.workers["t1"].report_memory_kills()
    assert host.counters.oom_kills == {("web", ""): 3} and host.sink.last("t1").memory_kills.count == 3
    tasks = await agents.start()
    tasks.apply(world(make_task()))
    host.runtime.kills += 1
    host.runtime.end("t1", 0)
    assert (await host.sink.until("t1", types.TASK_STATE_COMPLETE)).memory_kills.count == 4
    assert host.counters.oom_kills == {("web", ""): 4}
    host.counters.failed_probes["web", ""] = 1
    tasks.apply(mirror_of(index=2))
    await until(lambda: not tasks.workers)
    assert not host.counters.oom_kills and not host.counters.failed_probes


@pytest.mark.parametrize(("own", "defaults"), [(0, ("pids",)), (100, ())])
async def test_the_limit_of_a_service_is_no_default(agents: Agents, own: int, defaults: tuple[str, ...]) -> None:
    host, tasks, task, revision = agents.host, await agents.start(), make_task(), make_revision()
    task.team_limits.CopyFrom(types.TaskLimits(pids=4096, pids_by_default=True))
    revision.spec.task.limits.pids = own
    tasks.apply(mirror_of(revision, task))
    await host.sink.until("t1", RUNNING)
    assert host.runtime.held["t1"].settings.default_limits == defaults


async def test_an_unhealthy_task_fails(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.runtime.probe_results = [0] + [1] * 3
    container = types.ContainerSpec(image="web", health=types.HealthConfig(test=["CMD", "check"], retries=3))
    tasks.apply(world(make_task(), container=container))
    status = await host.sink.until("t1", types.TASK_STATE_FAILED)
    assert status.error == "unhealthy: probed"
    assert status.health == types.HEALTH_STATE_UNHEALTHY
    assert host.counters.failed_probes == {("web", ""): 3}


async def test_a_defect_of_the_health_check_stops_the_container_as_a_failed_one_does(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The container was killed without its stop signal, with an exit code that it never had."""
    host, tasks = agents.host, await agents.start()

    async def fail(*_: object, timeout: float) -> ExecResult:
        raise RuntimeError("a defect")

    monkeypatch.setattr(host.runtime, "exec", fail)
    container = types.ContainerSpec(image="web", health=types.HealthConfig(test=["CMD", "check"]))
    tasks.apply(world(make_task(), container=container))
    status = await host.sink.until("t1", types.TASK_STATE_FAILED)
    assert status.error.startswith("unhealthy: the node daemon failed unexpectedly (RuntimeError: a defect)")
    assert status.container.exit_code == 128 + 15


@pytest.mark.virtual_time
async def test_a_health_check_that_cannot_be_forked_once_ends_no_container(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A host that was short of processes or memory for a moment lost a healthy container: FAILED with exit code -1, "the node
    daemon failed unexpectedly (BlockingIOError …)", the container removed without a stop signal."""
    host, tasks = agents.host, await agents.start()
    probes = 0

    async def execute(*_: object, timeout: float) -> ExecResult:
        nonlocal probes
        probes += 1
        if probes == 2:
            raise OSError(errno.EAGAIN, "Resource temporarily unavailable")
        await asyncio.sleep(0.001)
        return ExecResult(0, b"")

    monkeypatch.setattr(host.runtime, "exec", execute)
    container = types.ContainerSpec(image="web", health=types.HealthConfig(test=["CMD", "check"], retries=3))
    tasks.apply(world(make_task(), container=container))
    await until(lambda: probes >= 4 or "FAILED" in host.sink.states("t1"))
    assert host.sink.states("t1")[-1] == "RUNNING"
    assert "t1" in host.runtime.held


# ----------------------------------------------------------------------------------------------------------- restarts


async def test_the_agents_end_leaves_containers_alone_and_a_new_one_adopts_them(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    tasks = await agents.start()
    assert host.runtime.held["t1"].signals == []
    host.sink.reported.clear()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)  # reported again: the managers may not have received it
    host.runtime.end("t1", 1)
    await host.sink.until("t1", types.TASK_STATE_FAILED)
    assert host.runtime.log.count("create t1") == 1


@pytest.mark.parametrize("restarts", [False, True], ids=["at once", "while no agent ran"])
async def test_a_task_that_turns_out_to_be_a_database_gets_that_rank_and_runs_on(
    agents: Agents, restarts: bool
) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    assert host.runtime.held["t1"].settings.rank is Rank.TASK
    database = make_task()
    database.is_database = True
    if restarts:
        tasks = await agents.start()
    tasks.apply(world(database, index=2))
    await until(lambda: host.runtime.held["t1"].settings.rank is Rank.DATABASE)
    assert host.runtime.log.count("create t1") == 1


async def test_a_container_that_ended_while_no_agent_ran_is_reported(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    await agents.kill()
    host.runtime.end("t1", 5)
    tasks = await agents.start()
    tasks.apply(world(make_task()))
    status = await host.sink.until("t1", types.TASK_STATE_FAILED)
    assert status.container.exit_code == 5


async def test_a_container_that_a_reboot_took_is_reported(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    await agents.kill()
    host.runtime.held.clear()
    tasks = await agents.start()
    tasks.apply(world(make_task()))
    status = await host.sink.until("t1", types.TASK_STATE_SHUTDOWN)
    assert "did the host restart" in status.error


async def test_a_task_that_exits_when_its_host_shuts_down_has_not_finished(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    await agents.kill()
    host.runtime.end("t1", 0)
    host.runtime.held["t1"].before_boot = True
    tasks = await agents.start()
    tasks.apply(world(make_task()))
    assert (await host.sink.until("t1", types.TASK_STATE_SHUTDOWN)).error == "the host restarted"


async def test_a_task_that_the_guard_killed_says_so(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task("t1"), make_task("t2")))
    for task_id in ("t1", "t2"):
        await host.sink.until(task_id, RUNNING)
    run = host.engine().backends.directories.run
    run.mkdir(exist_ok=True)
    guard.write_leases(run, {"t1": guard.GuardedLease("/swarm", 0.0), "t2": guard.GuardedLease("/swarm", float("inf"))})
    for task_id in ("t1", "t2"):
        host.runtime.end(task_id, 137)
        status = await host.sink.until(task_id, types.TASK_STATE_FAILED)
        assert ("lease" in status.error) == (status.cause == types.TASK_CAUSE_HOST_RESTARTED) == (task_id == "t1")


async def test_a_task_that_is_killed_while_it_waits_for_its_turn_is_not_to_blame(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task(desired=types.TASK_STATE_READY)))
    await host.sink.until("t1", types.TASK_STATE_READY)
    host.runtime.end("t1", 137)
    tasks.apply(world(make_task()))
    assert (await host.sink.until("t1", types.TASK_STATE_REJECTED)).cause == types.TASK_CAUSE_HOST_RESTARTED


async def test_a_singleton_stays_prepared_until_it_has_its_lease(agents: Agents) -> None:
    tasks, task = await agents.start(), make_task()
    task.lease = types.TASK_LEASE_RENEWED
    tasks.apply(world(task))
    await agents.host.sink.until("t1", types.TASK_STATE_READY)
    await idle()
    assert (tasks.workers["t1"].status.state, tasks.needs_lease_by_task()) == (types.TASK_STATE_READY, {"t1": True})
    agents.host.leases.granted.set()
    await agents.host.sink.until("t1", RUNNING)


async def test_a_task_that_stops_with_its_host_has_that_cause_also_after_the_boot(agents: Agents) -> None:
    tasks = await agents.start()
    tasks.apply(world(make_task()))
    await agents.host.sink.until("t1", RUNNING)
    await tasks.stop_with_host()
    tasks = await agents.start()
    tasks.apply(world(make_task()))
    assert tasks.workers["t1"].status.cause == types.TASK_CAUSE_HOST_RESTARTED


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (ImageNotFound("no"), types.TASK_CAUSE_IMAGE_NOT_FOUND),
        (RegistryDenied("no"), types.TASK_CAUSE_IMAGE_DENIED),
        (CommandNotFound("no"), types.TASK_CAUSE_COMMAND_NOT_FOUND),
        (NoLease("no"), types.TASK_CAUSE_HOST_RESTARTED),
        (NotOnNode("no"), types.TASK_CAUSE_HOST_RESTARTED),
        (NotFound("the directory /image was not found"), types.TASK_CAUSE_NONE),
    ],
)
async def test_the_class_of_an_error_gives_the_cause(agents: Agents, error: NotFound, cause: int) -> None:
    agents.host.runtime.create_error = error
    (await agents.start()).apply(world(make_task()))
    assert (await agents.host.sink.until("t1", types.TASK_STATE_REJECTED)).cause == cause


async def test_an_interrupted_preparation_resumes(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.images.pulling = asyncio.Event()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", types.TASK_STATE_PREPARING)
    tasks = await agents.start()
    host.images.pulling = None
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)


async def test_a_container_whose_network_was_not_there_yet_is_recreated_by_the_next_agent(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    host.data_plane.attaching = asyncio.Event()
    tasks.apply(world(make_task()))
    await until(lambda: "t1" in host.runtime.held)
    await idle()
    assert host.sink.last("t1").state == types.TASK_STATE_PREPARING
    tasks = await agents.start()
    host.data_plane.attaching = None
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    assert host.runtime.log == ["create t1", "delete t1", "create t1", "start t1"]
    etc = Directories(host.state, host.state / "run").etc("t1", ContainerOwner.TASK)
    assert {path.name: path.read_text() for path in etc.iterdir()} == {
        "hostname": "t1\n", "hosts": "127.0.0.1 localhost\n", "resolv.conf": "nameserver 127.0.0.53\n"
    }  # fmt: skip


@pytest.mark.parametrize("desired", [RUNNING, types.TASK_STATE_READY])
async def test_a_container_that_a_reboot_kept_from_starting_is_recreated(
    agents: Agents, desired: types.TaskState.ValueType
) -> None:
    """`service ps` showed a task that had never run as RUNNING and then as FAILED with exit code 137, also one that was only to
    be ready; it was replaced, after a backoff as for a crash."""
    host, tasks = agents.host, await agents.start()
    if desired == RUNNING:
        host.data_plane.attaching = asyncio.Event()
    tasks.apply(world(make_task(desired=desired)))
    await until(lambda: "t1" in host.runtime.held)
    if desired != RUNNING:
        await host.sink.until("t1", desired)
    await agents.kill()
    host.runtime.end("t1", 137)  # its bundle is there, and nothing runs
    host.data_plane.attaching = None
    host.sink.reported.clear()
    tasks = await agents.start()
    tasks.apply(world(make_task(desired=desired)))
    await host.sink.until("t1", desired)
    await until(lambda: host.runtime.log.count("create t1") >= 2)
    await idle()
    assert host.sink.states("t1")[-1] == types.TaskState.Name(desired).removeprefix("TASK_STATE_")
    assert "FAILED" not in host.sink.states("t1")


async def test_a_task_whose_files_cannot_be_removed_is_forgotten_all_the_same(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    """swarmd lacked descriptors as the task's files were to go: the task was never forgotten until swarmd's next start, and the
    node could not leave the swarm before."""

    def refused(*_: object) -> Any:
        raise OSError(errno.EMFILE, "Too many open files")

    async def unmount(task_id: str) -> None:
        refused()

    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    monkeypatch.setattr(host.images, "discard", unmount)
    monkeypatch.setattr(host.volumes, "release", refused)
    tasks.apply(world())
    await until(lambda: tasks.workers.get("t1") is None)


@pytest.mark.slow
async def test_an_anonymous_volume_of_directories_however_deep_goes_with_its_task(agents: Agents) -> None:
    """A program nested a thousand directories in it: the task's worker failed, and the task was never forgotten."""
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    volume = Directories(host.state, host.state / "run").volumes / "anonymous.t1.0"
    volume.mkdir(parents=True)
    nest(volume, 1500)
    tasks.apply(world())
    await until(lambda: tasks.workers.get("t1") is None)
    assert not volume.exists()


async def test_leftovers_that_belong_to_no_task_are_removed(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    await agents.kill()
    host.data_plane.namespaces.add("old")
    host.images.rootfs.add("old")
    tasks = await agents.start()
    tasks.apply(world(make_task()))
    await until(lambda: "old" not in host.images.rootfs and "old" not in host.data_plane.namespaces)
    assert "t1" in host.runtime.held and "t1" in host.data_plane.namespaces and "t1" in host.images.rootfs


async def test_leftovers_are_removed_once_there_are_descriptors(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    """swarmd lacked descriptors for a moment at its start: containers, networks and root filesystems of tasks that are gone
    stayed, and their memory and disk with them, until its next start."""
    host = agents.host
    host.data_plane.namespaces.add("old")
    host.images.rootfs.add("old")
    attached, detach, discard = host.data_plane.attached, host.data_plane.detach, host.images.discard
    short: list[str] = []

    async def once(what: str, function: Any, *arguments: str) -> Any:
        if what not in short:
            short.append(what)
            raise OSError(errno.EMFILE, "Too many open files")
        return await function(*arguments)

    monkeypatch.setattr(host.data_plane, "attached", lambda: once("attached", attached))
    monkeypatch.setattr(host.data_plane, "detach", lambda task_id: once("detach", detach, task_id))
    monkeypatch.setattr(host.images, "discard", lambda task_id: once("discard", discard, task_id))
    tasks = await agents.start()
    tasks.apply(world())
    await until(lambda: "old" not in host.images.rootfs and "old" not in host.data_plane.namespaces)
    assert sorted(short) == ["attached", "detach", "discard"]


async def test_nothing_is_touched_before_the_assignments_are_known(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    await agents.start()
    await idle()
    assert host.runtime.held["t1"].signals == []


async def test_a_lost_record_is_made_up_from_what_the_managers_remember(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    await agents.kill()
    (host.state / "tasks" / "t1").write_text("{")
    task = make_task()
    task.status.state = RUNNING
    tasks = await agents.start()
    tasks.apply(world(task))
    await idle()
    assert host.runtime.log.count("create t1") == 1
    assert host.runtime.held["t1"].signals == []


@pytest.mark.parametrize("recorded", [None, types.TASK_STATE_PREPARING])
async def test_after_a_power_cut_a_task_starts_only_if_a_manager_confirms_it(agents: Agents, recorded: Any) -> None:
    host, names = agents.host, ("replaced", "removed", "ran", "new")
    for name in names if recorded else ():
        TaskRecords(host.state / "tasks").write(TaskRecord(name, types.TaskStatus(state=recorded)))
    tasks = await agents.start()
    tasks.apply(world(*map(make_task, names)), is_confirmed=False)
    await idle()
    assert not tasks.workers and not host.runtime.held
    ran = make_task("ran")
    ran.status.state = RUNNING
    tasks.apply(world(make_task("replaced", SHUTDOWN), ran, make_task("new")))
    await host.sink.until("new", RUNNING)
    await host.sink.until("replaced", SHUTDOWN)
    await until(lambda: "removed" not in tasks.workers and tasks.workers["ran"].machine.finished)
    assert [line for line in host.runtime.log if line.startswith("create")] == ["create new"]


async def test_leaving_ends_and_forgets_everything(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task("t1"), make_task("t2")))
    await host.sink.until("t1", RUNNING)
    await host.sink.until("t2", RUNNING)
    await tasks.remove_all(10)
    assert host.runtime.held == {} and host.images.rootfs == set() and host.data_plane.namespaces == set()
    assert host.sink.states("t1")[-1] == "SHUTDOWN"


async def test_a_task_that_a_restored_snapshot_takes_for_running_is_reported_as_ended(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(make_task()))
    await host.sink.until("t1", RUNNING)
    tasks.apply(world(make_task(desired=SHUTDOWN), index=2))
    await host.sink.until("t1", SHUTDOWN)
    host.sink.reported.clear()
    remembered = make_task()
    remembered.status.state = RUNNING
    restored = world(remembered)
    restored.epoch += 1
    tasks.apply(restored)
    await host.sink.until("t1", SHUTDOWN)
    await idle()
    assert host.sink.states("t1") == ["SHUTDOWN"]


async def test_a_task_starts_beside_a_stopping_one_that_only_reads_the_same_volume(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    container = types.ContainerSpec(image="web", stop_grace_period={"seconds": 600})
    container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="models", target="/models", read_only=True)
    tasks.apply(world(make_task(), container=container))
    await host.sink.until("t1", RUNNING)
    may_stop, signal = asyncio.Event(), host.runtime.signal

    async def slow_signal(container_id: str, number: int) -> None:
        await may_stop.wait()
        await signal(container_id, number)

    host.runtime.signal = slow_signal
    tasks.apply(world(make_task(desired=types.TASK_STATE_SHUTDOWN), make_task("t2"), container=container, index=2))
    await host.sink.until("t2", RUNNING)
    assert host.sink.last("t1").state == RUNNING
    may_stop.set()


async def test_a_task_waits_for_a_writer_of_its_volume_that_the_managers_have_forgotten(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    container = types.ContainerSpec(image="web")
    container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    tasks.apply(world(make_task(), container=container))
    await host.sink.until("t1", RUNNING)
    may_stop, signal = asyncio.Event(), host.runtime.signal

    async def slow_signal(container_id: str, number: int) -> None:
        await may_stop.wait()
        await signal(container_id, number)

    host.runtime.signal = slow_signal
    new = make_task("t2")
    new.service_id = "s2"
    tasks.apply(world(new, container=container, index=2))
    await host.sink.until("t2", types.TASK_STATE_STARTING)
    await asyncio.sleep(0.05)
    assert "RUNNING" not in host.sink.states("t2")
    may_stop.set()
    await host.sink.until("t2", RUNNING)
