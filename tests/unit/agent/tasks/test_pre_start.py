"""The steps that a task runs before its container."""

from swarm.basics.clock import duration
from swarm.v1 import types_pb2 as types

from agent.runtime.interface import BindMount, ContainerPhase
from agent.session.mirror import Mirror
from agent.volumes.leases import NoLease
from tests.support.agents.fakes import FakeContainer, FakeHost, make_revision, make_task, mirror_of
from tests.support.agents.tasks import RUNNING, SHUTDOWN, Agents, agents
from tests.support.waiting import until

__all__ = ["agents"]


def world(desired: types.TaskState.ValueType = RUNNING, timeout: float = 0) -> Mirror:
    first, second = (types.Mount(type=types.MOUNT_TYPE_VOLUME, target=target) for target in ("/a", "/b"))
    revision = make_revision(types.ContainerSpec(image="web", env=["OWN=1"], mounts=[first, second]))
    revision.spec.task.pre_start.add(args=["one"], mounts=[second], start_timeout=duration(timeout))
    revision.spec.task.pre_start.add(args=["two"], image="tools")
    return mirror_of(revision, make_task(desired=desired))


async def running(host: FakeHost, word: str) -> FakeContainer:
    held = host.runtime.held
    await until(
        lambda: [(each.settings.arguments, each.phase) for each in held.values()] == [((word,), ContainerPhase.RUNNING)]
    )
    return held["t1"]


async def test_steps_wait_for_the_turn_of_their_task_and_run_in_order(agents: Agents) -> None:
    host, tasks = agents.host, await agents.start()
    tasks.apply(world(types.TASK_STATE_READY))
    await host.sink.until("t1", types.TASK_STATE_READY)
    assert not host.runtime.held, "the old task may still use the volumes"
    tasks.apply(world())
    step = (await running(host, "one")).settings
    host.runtime.end("t1", 0)
    await running(host, "two")
    host.runtime.end("t1", 0)
    main = (await running(host, "serve")).settings
    await host.sink.until("t1", RUNNING)
    (shared,) = (mount for mount in step.mounts if isinstance(mount, BindMount) and mount.target == "/b")
    assert shared in main.mounts and "OWN=1" not in step.environment


async def test_a_failed_step_rejects_the_task(agents: Agents) -> None:
    (await agents.start()).apply(world())
    await running(agents.host, "one")
    agents.host.runtime.end("t1", 3)
    status = await agents.host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert status.error.startswith("pre-start step 1 of 2: exit code 3") and not agents.host.runtime.held
    assert status.cause == types.TASK_CAUSE_STEP_FAILED


async def test_a_step_that_lacks_a_lease_has_not_failed(agents: Agents) -> None:
    agents.host.runtime.create_error = NoLease("no")
    (await agents.start()).apply(world())
    assert (await agents.host.sink.until("t1", types.TASK_STATE_REJECTED)).cause == types.TASK_CAUSE_HOST_RESTARTED


async def test_a_step_that_takes_too_long_is_killed(agents: Agents) -> None:
    (await agents.start()).apply(world(timeout=0.01))
    status = await agents.host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert "did not finish within 0.01 s" in status.error and not agents.host.runtime.held


async def test_a_new_agent_repeats_the_steps_and_can_stop_them(agents: Agents) -> None:
    host = agents.host
    (await agents.start()).apply(world())
    await running(host, "one")
    host.runtime.end("t1", 0)
    await running(host, "two")
    tasks = await agents.start()
    tasks.apply(world())
    await running(host, "one")
    tasks.apply(world(SHUTDOWN))
    await host.sink.until("t1", SHUTDOWN)
    assert "RUNNING" not in host.sink.states("t1") and not host.runtime.held
