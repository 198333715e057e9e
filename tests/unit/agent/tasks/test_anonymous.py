"""What tasks write to the `VOLUME` of their image."""

import asyncio
import os
import time
from copy import deepcopy
from dataclasses import replace
from math import inf
from pathlib import Path

import pytest
from swarm.basics.clock import timestamp
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.storage.anonymous import SET_ASIDE_FOR, lasting_name, owner_of_anonymous, set_aside_name
from swarm.v1 import types_pb2 as types

from agent.tasks import anonymous
from agent.volumes import discarding
from agent.volumes.discarding import AnonymousVolumeCleaner
from tests.support.agents.fakes import make_revision, make_task, mirror_of
from tests.support.agents.tasks import RUNNING, SHUTDOWN, Agents, agents
from tests.support.waiting import until

__all__ = ["agents"]

NAME = lasting_name(make_task(), "/data")


class Node:
    """Runs tasks of an image with `VOLUME /data` and `VOLUME /var/log`."""

    def __init__(self, agents: Agents, image: Path) -> None:
        self.agents, self.host, self.image, self.revision = agents, agents.host, image, make_revision()
        self.tasks: dict[str, types.Task] = {}

    async def apply(self, task: types.Task, state: types.TaskState.ValueType) -> types.TaskStatus:
        self.tasks[task.id] = task
        (self.agents.current or await self.agents.start()).apply(mirror_of(self.revision, *self.tasks.values()))
        return await self.host.sink.until(task.id, state)

    async def start(self, task_id: str = "t1", inherited=(), *, is_interchangeable: bool = False) -> Path:
        """Returns the directory that the task has at /data."""
        task = make_task(task_id)
        task.inherited.extend(inherited)
        task.is_interchangeable = is_interchangeable
        await self.apply(task, RUNNING)
        await asyncio.sleep(0.02)  # the times of files are coarse
        return next(each.source for each in self.host.runtime.held[task_id].settings.mounts if each.target == "/data")

    async def stop(self, task_id: str = "t1") -> list[types.AnonymousVolume]:
        status = await self.apply(make_task(task_id, SHUTDOWN), SHUTDOWN)
        await until(
            lambda: not self.host.volumes.anonymous_volumes_of(task_id) and not self.host.volumes.used_by(task_id)
        )
        return [each for each in status.anonymous_volumes if each.name]

    def volumes(self) -> list[str]:
        return [each.name for each in self.host.volumes.named_data_volumes()]


@pytest.fixture
def node(agents: Agents, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    images, root, mount = agents.host.images, tmp_path / "image", agents.host.images.mount
    (root / "data").mkdir(parents=True)
    images.image = replace(images.image, config=replace(images.image.config, volumes=("/data", "/var/log")))

    async def mounted(*args, **kwargs) -> Path:
        await mount(*args, **kwargs)
        return root

    async def image_of(_: str):
        return replace(await images.inspect("web"), config={"Volumes": {"/data": {}, "/var/log": {}}})

    monkeypatch.setattr(images, "mount", mounted)
    monkeypatch.setattr(images, "image_of", image_of)
    return Node(agents, root / "data")


async def test_a_write_just_before_the_exit_is_in_the_final_status_and_the_heir_mounts_it(node: Node) -> None:
    data = await node.start()
    (data / "dump").write_text("rows")
    (data.with_suffix(".1") / "log").write_text("no data")
    left = await node.stop()
    assert [(each.target, each.name) for each in left] == [("/data", NAME)] and node.volumes() == [NAME]
    assert (await node.start("t2", left) / "dump").read_text() == "rows"
    assert [each.name for each in await node.stop("t2")] == [NAME] and node.volumes() == [NAME]


async def test_a_running_task_reports_its_data(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(anonymous, "FIRST_PAUSE", 0.01)
    (await node.start() / "rows").write_text("1")
    await until(lambda: node.host.sink.last("t1").anonymous_volumes[0].name == NAME)
    assert node.host.volumes.users(NAME) == ["t1"]


async def test_directories_and_empty_files_are_no_data(node: Node) -> None:
    data = await node.start()
    (data / "run").mkdir()
    (data / "run" / "lock").touch()
    assert not await node.stop() and not node.volumes()


@pytest.mark.parametrize("kind", ["fresh", "job"])
async def test_jobs_and_fresh_services_keep_nothing(node: Node, kind: str) -> None:
    if kind == "job":
        node.revision.spec.mode.replicated_job.SetInParent()
    else:
        node.revision.spec.labels["swarm.fresh"] = "true"
    (await node.start() / "rows").write_text("1")
    assert not await node.stop() and not node.volumes()


@pytest.mark.parametrize("is_written", [True, False])
async def test_a_volume_with_files_of_the_image_is_set_aside_if_it_was_written(node: Node, is_written: bool) -> None:
    (node.image / "index.html").write_text("v1")
    data = await node.start()
    (data / "index.html").chmod(0o600)
    if is_written:
        (data / "upload").write_text("photo")
        os.utime(data / "upload", (1, 1))
    assert not await node.stop()
    assert [owner_of_anonymous(name).has_image_files for name in node.volumes()] == [True] * is_written


async def test_a_volume_that_is_set_aside_late_is_named_after_its_last_write(node: Node) -> None:
    (node.image / "index.html").write_text("v1")
    upload = await node.start() / "upload"
    upload.write_text("photo")
    at = upload.stat().st_ctime
    node.host.clock.advance(3600)
    await node.stop()
    assert node.volumes() == [set_aside_name(make_task(), "/data", at)]


async def test_an_image_with_files_of_its_own_leaves_the_inherited_volume_alone(node: Node) -> None:
    (await node.start() / "rows").write_text("1")
    left = await node.stop()
    (node.image / "index.html").write_text("v2")
    assert [each.name for each in (await node.start("t2", left)).iterdir()] == ["index.html"]
    assert [(each.name, each.is_unused) for each in await node.stop("t2")] == [(NAME, True)]


@pytest.mark.parametrize("has_image_files", [True, False])
async def test_a_task_of_the_earlier_release_keeps_its_data(node: Node, has_image_files: bool) -> None:
    if has_image_files:
        (node.image / "index.html").write_text("v1")
        os.utime(node.image / "index.html", (time.time() - 60,) * 2)
    data = await node.start()
    await node.agents.kill()
    data.with_name(f".{data.name}.spec").write_bytes(b"")  # it has no labels
    await asyncio.sleep(0.02)
    (data / "rows").write_text("1")
    assert len(await node.stop()) == (not has_image_files)
    (name,) = node.volumes()
    assert (data.with_name(name) / "rows").exists()


@pytest.mark.parametrize("was_renamed", [True, False])
async def test_a_power_cut_that_loses_all_unsynced_records_loses_no_data(node: Node, was_renamed: bool) -> None:
    data = await node.start()
    await node.agents.kill()
    (data / "rows").write_text("1")
    if was_renamed:
        node.host.volumes.rename(data.name, NAME)
    node.host.volumes.record_uses_ended("t1")
    (node.host.state / "tasks" / "t1").unlink()
    await node.host.runtime.delete("t1")
    task = make_task()
    task.status.state = RUNNING
    node.tasks["t1"] = task
    (await node.agents.start()).apply(mirror_of(node.revision, task))
    await until(lambda: node.host.sink.last("t1").state > RUNNING)
    assert node.host.sink.last("t1").anonymous_volumes[0].name == NAME and node.volumes() == [NAME]


async def test_a_node_discards_only_anonymous_volumes(node: Node) -> None:
    (await node.start() / "rows").write_text("1")
    await node.stop()
    await node.host.volumes.create(types.VolumeSpec(name="named"))
    discarder = AnonymousVolumeCleaner(node.host.volumes, node.host.clock)
    discarder.update_from_node(types.Node(discarded=[NAME, "named"]))
    running = asyncio.create_task(discarder.run())
    await until(lambda: node.volumes() == ["named"])
    await cancel_and_wait(running)


async def test_logs_and_pid_files_are_no_data(node: Node) -> None:
    data = await node.start()
    for name in ("server.pid", "app.log"):
        (data / name).write_text("1")
    assert not await node.stop() and not node.volumes()


async def test_all_that_a_database_writes_is_data_even_before_it_opens_its_port(node: Node) -> None:
    (await node.start() / "journal.log").write_text("1")
    task = make_task("t1", SHUTDOWN)
    task.status.open_ports.append(5432)
    assert (await node.apply(task, SHUTDOWN)).anonymous_volumes[0].name == NAME


async def test_the_status_shows_a_volume_with_files_of_the_image(node: Node) -> None:
    (node.image / "README").write_text("v1")
    await node.start()
    assert [(each.target, each.has_image_files) for each in node.host.sink.last("t1").anonymous_volumes] == [
        ("/data", True)
    ]


async def test_a_task_of_a_removed_service_keeps_what_it_writes_at_its_stop(node: Node) -> None:
    (await node.start() / "dump").write_text("rows")
    await node.apply(make_task("t1", types.TASK_STATE_REMOVE), SHUTDOWN)
    assert node.volumes() == [NAME]


async def filled(node: Node, **options) -> Path:
    """Starts a task that copies its code to /data, and then opens a port."""
    node.host.listeners = list
    data = await node.start(**options)
    (data / "index.php").write_text("v1")
    node.host.listeners = lambda: [types.Listener(address="0.0.0.0", port=80)]
    await until(lambda: node.host.sink.last("t1").anonymous_volumes[0].was_filled)
    await asyncio.sleep(0.02)
    return data.with_name(NAME)


@pytest.mark.parametrize("restarts_agent", [False, True])
@pytest.mark.parametrize(("file", "writes"), [("access.log", anonymous.AT_START), ("upload", anonymous.LASTING)])
async def test_the_status_says_whether_data_was_written_after_the_port_opened(
    node: Node, file: str, writes: int, restarts_agent: bool
) -> None:
    data = await filled(node)
    if restarts_agent:
        await node.agents.kill()
    (data / file).write_text("1")
    assert [(each.writes, each.was_filled) for each in await node.stop()] == [(writes, True)]


async def test_without_a_port_or_a_check_every_write_counts(node: Node) -> None:
    node.host.listeners = list
    (await node.start() / "rows").write_text("1")
    assert [each.writes for each in await node.stop()] == [anonymous.LASTING]


async def test_a_successor_knows_of_a_write_after_its_assignment(node: Node) -> None:
    data = await filled(node)
    inherited = deepcopy(list(node.host.sink.last("t1").anonymous_volumes))
    (data / "upload").write_text("photo")
    await node.stop()
    await node.start("t2", inherited)
    await until(lambda: node.host.sink.last("t2").anonymous_volumes[0].ready_time != inherited[0].ready_time)
    assert [each.writes for each in await node.stop("t2")] == [anonymous.LASTING]


@pytest.mark.parametrize(("was_single", "writes"), [(True, anonymous.LASTING), (False, anonymous.OF_REPLICAS)])
async def test_a_write_just_before_scaling_up_is_that_of_a_single_replica(
    node: Node, was_single: bool, writes: int
) -> None:
    (await filled(node, is_interchangeable=not was_single) / "upload").write_text("photo")
    task = make_task("t1", SHUTDOWN)
    task.is_interchangeable = True
    assert (await node.apply(task, SHUTDOWN)).anonymous_volumes[0].writes == writes


@pytest.mark.parametrize("has_image_files", [False, True])
async def test_a_rollback_takes_back_the_volume_of_a_removed_service(node: Node, has_image_files: bool) -> None:
    if has_image_files:
        (node.image / "README").write_text("v1")
    (await node.start() / "rows").write_text("1")
    await node.stop()
    (name,) = node.volumes()
    other = name.replace(f"-{make_task().service_id}-", "-removed-")
    node.host.volumes.rename(name, other)
    await node.host.volumes.expected.discard(name)
    taken = types.AnonymousVolume(target="/data", name=other, taken_by=make_task().service_id)
    assert (await node.start("t2", [taken]) / "rows").read_text() == "1"
    await node.stop("t2")
    (kept,) = node.volumes()
    assert owner_of_anonymous(kept) == owner_of_anonymous(name) and not node.host.volumes.lost_volumes()


@pytest.mark.parametrize("cause", ["time", "disk"])
async def test_a_volume_is_set_aside_until_its_time_is_over_or_its_disk_runs_short(
    node: Node, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [lasting_name(make_task(task_id), "/data") for task_id in ("t1", "t2")]
    listed, now = types.Node(), node.host.clock.wall()
    for name in names:
        await node.host.volumes.create(types.VolumeSpec(name=name))
        listed.set_aside.add(volume={"name": name}, since=timestamp(now), binds=name == names[0])
    if cause == "time":
        listed.set_aside[1].since.CopyFrom(timestamp(now - SET_ASIDE_FOR - 1))
    monkeypatch.setattr(discarding, "file_reserve", lambda _: 0)
    monkeypatch.setattr(discarding, "reserve", lambda _: inf if cause == "disk" and len(node.volumes()) == 2 else 0)
    discarder = AnonymousVolumeCleaner(node.host.volumes, node.host.clock)
    discarder.update_from_node(listed)
    running = asyncio.create_task(discarder.run())
    await until(lambda: len(node.volumes()) < 2)
    await cancel_and_wait(running)
    assert node.volumes() == names[:1]
