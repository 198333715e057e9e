"""No container starts with an empty directory of the host in place of one that had data, unless a user wants that."""

import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import CreateContainerRequest, RestartRule

from agent.containers import host_paths
from agent.containers.host_paths import ExpectedPaths, Loss
from agent.host.mounting import unmount
from agent.tasks.supervisor import TaskSupervisor
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.agents.standalone import Host, request
from tests.support.waiting import until

RUNNING = types.TASK_STATE_RUNNING


@pytest.fixture
def data(tmp_path: Path) -> Path:
    (path := tmp_path / "disk" / "my data").mkdir(parents=True)
    return path


@pytest.fixture
def disk(data: Path) -> Iterator[Path]:
    """A file system that is mounted over `data`'s parent, and hides that older directory."""
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", data.parent], check=True)
    data.mkdir()
    yield data.parent
    subprocess.run(["umount", "-q", data.parent], check=False)


@pytest.fixture
def expected(tmp_path: Path) -> ExpectedPaths:
    return ExpectedPaths(tmp_path / "markers")


def follow(advice: str) -> None:
    subprocess.run(advice.partition("start empty: ")[2], shell=True, check=True)


def test_a_directory_is_lost_only_after_its_first_use(expected: ExpectedPaths, data: Path) -> None:
    assert expected.loss(data / "new") is None
    expected.add(data)
    assert expected.loss(data) is None and expected.loss(data / "new") is None
    data.rmdir()
    assert expected.loss(data) == expected.loss(data / "new") == Loss(data)
    follow(Loss(data).advice)
    assert expected.loss(data) is None


@pytest.mark.root
@pytest.mark.parametrize("is_mount_point", [False, True])
def test_what_an_unmounted_disk_leaves_is_not_its_data(
    expected: ExpectedPaths, data: Path, disk: Path, is_mount_point: bool
) -> None:
    path = disk if is_mount_point else data
    expected.add(path)
    unmount(disk)
    assert expected.loss(path) == Loss(path, str(disk))
    while expected.loss(path):  # file times advance only every few milliseconds
        follow(Loss(path).advice)
    expected.add(path)
    assert expected.loss(path) is None


@pytest.mark.root
def test_what_the_host_empties_at_a_boot_is_not_lost(expected: ExpectedPaths, data: Path, disk: Path) -> None:
    expected.add(data)
    data.rmdir()
    assert expected.loss(data) and not replace(expected, boot_id=lambda: "the next").loss(data)


def test_the_first_use_of_a_directory_outlasts_later_ones(expected: ExpectedPaths, data: Path) -> None:
    assert expected.first_use(data) is None
    expected.add(data)
    (marker,) = expected.directory.iterdir()
    created_at = marker.stat().st_mtime
    os.utime(marker, (0, created_at + 100))
    assert expected.first_use(data) == pytest.approx(created_at, abs=1)


def test_a_file_gets_no_marker(expected: ExpectedPaths, data: Path) -> None:
    (data / "file").touch()
    expected.add(data / "file")
    assert not expected.directory.exists()


def test_the_least_recently_used_are_forgotten(
    expected: ExpectedPaths, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_paths, "MAX_REMEMBERED", 2)
    for name in "abac":
        for marker in expected.directory.glob("*"):
            os.utime(marker, (0, marker.stat().st_mtime - 10))
        (data / name).mkdir(exist_ok=True)
        expected.add(data / name)
    shutil.rmtree(data)
    assert [name for name in "abc" if expected.loss(data / name)] == ["a", "c"]


def bind(path: Path) -> types.Mount:
    return types.Mount(type=types.MOUNT_TYPE_BIND, source=str(path), target="/data", create_source=True)


@pytest.fixture
def host(tmp_path: Path) -> FakeHost:
    return FakeHost(tmp_path / "state")


@pytest.fixture
async def tasks(host: FakeHost) -> AsyncIterator[TaskSupervisor]:
    tasks = host.supervisor()
    await tasks.prepare_recovery()
    yield tasks
    await tasks.close()


async def start_task(host: FakeHost, tasks: TaskSupervisor, mount: types.Mount, task_id: str) -> types.TaskStatus:
    """Its status once it runs, or waits for its directory."""
    revision = make_revision(types.ContainerSpec(image="web", mounts=[mount]))
    tasks.apply(mirror_of(revision, make_task(task_id)))
    await until(lambda: host.sink.states(task_id))
    await until(lambda: host.sink.last(task_id).state >= RUNNING or host.sink.last(task_id).error)
    return host.sink.last(task_id)


@pytest.mark.parametrize(("source", "target"), [("/proc", "/host/proc"), ("", "/var/log/app")])
async def test_a_directory_without_data_gets_no_marker(
    host: FakeHost, tasks: TaskSupervisor, data: Path, source: str, target: str
) -> None:
    mount = types.Mount(type=types.MOUNT_TYPE_BIND, source=source or str(data), target=target)
    assert (await start_task(host, tasks, mount, "t1")).state == RUNNING
    assert not list(data.parents[1].rglob("paths-expected"))


async def test_a_task_waits_for_its_directory(host: FakeHost, tasks: TaskSupervisor, data: Path) -> None:
    data.rmdir()
    assert (await start_task(host, tasks, bind(data), "t1")).state == RUNNING
    data.rmdir()
    status = await start_task(host, tasks, bind(data), "t2")
    assert (status.state, status.cause) == (types.TASK_STATE_PREPARING, types.TASK_CAUSE_AWAITS_PATH)
    assert f"the directory {data} is missing on " in status.message and not data.exists()
    follow(status.error)
    assert not (await host.sink.until("t2", RUNNING)).error


async def test_a_task_waits_on_a_new_host_with_the_name_of_its_removed_one(
    host: FakeHost, tasks: TaskSupervisor, data: Path
) -> None:
    data.rmdir()
    task = make_task("t1")
    task.expected_directories.append(str(data))
    tasks.apply(mirror_of(make_revision(types.ContainerSpec(image="web", mounts=[bind(data)])), task))
    await until(lambda: host.sink.states("t1") and host.sink.last("t1").error)
    assert host.sink.last("t1").cause == types.TASK_CAUSE_AWAITS_PATH and not data.exists()
    follow(host.sink.last("t1").error)
    assert not (await host.sink.until("t1", RUNNING)).error


@pytest.mark.root
@pytest.mark.parametrize("is_volume", [False, True])
async def test_tasks_of_every_swarm_wait_for_an_unmounted_disk(
    host: FakeHost, tasks: TaskSupervisor, disk: Path, is_volume: bool
) -> None:
    volume = types.Mount(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    volume.volume.spec.options.update(type="none", o="bind", device=str(disk))
    mount = volume if is_volume else bind(disk)
    assert (await start_task(host, tasks, mount, "t1")).state == RUNNING
    unmount(disk)
    assert f"nothing is mounted at {disk}" in (await start_task(host, tasks, mount, "t2")).message
    tasks.apply(mirror_of())
    for task_id in ("t1", "t2"):
        await host.sink.until_gone(task_id)


@pytest.fixture
async def standalone(tmp_path: Path) -> AsyncIterator[Host]:
    host = Host(tmp_path / "state")
    yield host
    await host.close()


def database(name: str, path: Path) -> CreateContainerRequest:
    wanted = request(name, restart=RestartRule(name="always"))
    wanted.spec.task.container.mounts.append(bind(path))
    return wanted


async def test_only_a_user_starts_a_container_whose_directory_was_removed(standalone: Host, data: Path) -> None:
    agent = await standalone.agent()
    container_id = (await agent.create(database("db", data))).id
    await (db := agent.find("db")).start()
    data.rmdir()
    standalone.runtime.end(container_id, 1)
    await until(lambda: "is missing on this node" in db.record.error)
    assert not data.exists()
    await db.stop()
    await db.start()
    assert db.container.is_running
    data.rmdir()
    assert "so it starts empty" in (await agent.create(database("other", data))).warnings[0] and data.exists()


@pytest.mark.root
async def test_not_even_a_user_starts_one_without_its_disk(standalone: Host, data: Path, disk: Path) -> None:
    agent = await standalone.agent()
    await agent.create(database("db", data))
    unmount(disk)
    with pytest.raises(FailedPrecondition, match="nothing is mounted"):
        await agent.find("db").start()
