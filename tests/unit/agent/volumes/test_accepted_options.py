"""A service that has run with other options than its volume starts again. Every other request is refused."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.host import durable
from swarm.v1 import types_pb2 as types

from agent.volumes.store import SwarmHooks, VolumeStore
from tests.support.agents.fakes import FakeHost, assignments, make_revision, make_task, mirror_of
from tests.support.agents.nodes import Node
from tests.support.agents.standalone import Host, request
from tests.support.waiting import until

PLAIN = types.VolumeSpec(name="data")
ASKED = types.VolumeSpec(name="data", options={"type": "tmpfs", "device": "first"})
CHANGED = types.VolumeSpec(name="data", options={"type": "tmpfs", "device": "second"})
MOUNT = types.Mount(
    type=types.MOUNT_TYPE_VOLUME, source="data", target="/data", volume={"spec": {"options": ASKED.options}}
)
REVISION = make_revision(types.ContainerSpec(image="web", mounts=[MOUNT]))


@pytest.fixture
async def host(tmp_path: Path) -> FakeHost:
    """It has the volume without options, and ignores other options."""
    made = FakeHost(tmp_path)
    await made.volumes.create(PLAIN)
    os.utime(made.volumes.path("data").with_name(".data.spec"), (0, 0))
    return made


async def run_task(host: FakeHost, state: types.TaskState.ValueType) -> None:
    tasks = host.supervisor()
    await tasks.prepare_recovery()
    tasks.apply(mirror_of(REVISION, make_task()))
    if state == types.TASK_STATE_COMPLETE:
        await host.sink.until("t1", types.TASK_STATE_RUNNING)
        host.runtime.end("t1", 0)
    await host.sink.until("t1", state)
    if state != types.TASK_STATE_RUNNING:
        await tasks.workers["t1"].finished.wait()
    await tasks.close()


async def upgrade(host: FakeHost) -> None:
    """Starts an agent that checks the options, and stops it again."""
    host.volumes.swarm, tasks = SwarmHooks("n1"), host.supervisor()
    await tasks.prepare_recovery()
    tasks.apply(mirror_of(REVISION, make_task()), is_confirmed=False)
    await tasks.accept_volume_options()
    await tasks.close()


async def accepts(volumes: VolumeStore, wanted: types.VolumeSpec) -> bool:
    try:
        await volumes.provide("t2", wanted, None)
    except FailedPrecondition as error:
        assert "exists on this node with other options" in str(error)
        return False
    finally:
        await volumes.release("t2")
    return True


@pytest.mark.parametrize("state", [types.TASK_STATE_RUNNING, types.TASK_STATE_COMPLETE], ids=["running", "exited"])
async def test_only_the_options_that_a_task_has_run_with_stay_accepted(
    host: FakeHost, tmp_path: Path, state: int
) -> None:
    await run_task(host, state)
    await upgrade(host)
    restarted = FakeHost(tmp_path).volumes
    restarted.swarm = SwarmHooks("n1")
    assert [await accepts(restarted, wanted) for wanted in (CHANGED, ASKED, PLAIN)] == [False, True, True]


async def test_options_that_the_node_has_refused_stay_refused(host: FakeHost) -> None:
    host.volumes.swarm = SwarmHooks("n1")
    await run_task(host, types.TASK_STATE_REJECTED)
    await upgrade(host)
    assert not await accepts(host.volumes, ASKED)


async def test_a_new_volume_of_the_same_name_accepts_nothing_for_the_old_one(host: FakeHost) -> None:
    await run_task(host, types.TASK_STATE_COMPLETE)
    await upgrade(host)
    await host.volumes.remove("data")
    await host.volumes.create(PLAIN)
    os.utime(host.volumes.path("data").with_name(".data.spec"), (host.clock.wall() + 1,) * 2)
    await upgrade(host)
    assert not await accepts(host.volumes, ASKED)


async def test_a_full_disk_does_not_reject_the_service(host: FakeHost, monkeypatch: pytest.MonkeyPatch) -> None:
    await run_task(host, types.TASK_STATE_RUNNING)
    with monkeypatch.context() as full:
        full.setattr(durable, "write_atomically", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        await upgrade(host)
    assert await accepts(host.volumes, ASKED)


async def test_a_member_accepts_the_options_before_its_first_session(tmp_path: Path) -> None:
    node = Node(tmp_path)
    await node.host.volumes.create(PLAIN)
    member, session = node.begin()
    await session.begun.wait()
    node.host.volumes.swarm = SwarmHooks()  # it ignores other options, as a release before this one
    await member.assignments(assignments(1, REVISION, make_task(), complete=True))
    await until(lambda: member.tasks.count_by_state()["running"])
    await node.close()
    _, session = node.begin()
    await session.begun.wait()
    assert [await accepts(node.host.volumes, wanted) for wanted in (CHANGED, ASKED)] == [False, True]
    await node.close()


async def test_a_standalone_container_keeps_the_volume_that_it_was_created_with(tmp_path: Path) -> None:
    host = Host(tmp_path)
    agent, wanted = await host.agent(), request("db")
    wanted.spec.task.container.mounts.append(MOUNT)
    await host.engine.backends.volumes.create(PLAIN)
    await agent.create(wanted)
    host.engine.backends.volumes.swarm = SwarmHooks("n1")
    await agent.find("db").start()
    wanted.name = "another"
    with pytest.raises(FailedPrecondition, match="other options"):
        await agent.create(wanted)
    await host.close()
