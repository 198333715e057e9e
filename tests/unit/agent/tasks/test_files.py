"""Secrets and configs reach the container as files of its own, and are gone with it."""

import gzip
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.packing import packed
from swarm.specs.containers.files import MAX_UNPACKED_BYTES
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.runtime.interface import BindMount, ContainerPhase
from agent.runtime.secret_variables import SecretVariables
from agent.session.mirror import Mirror
from agent.tasks.supervisor import TaskSupervisor
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.waiting import until


@pytest.fixture
def host(tmp_path: Path) -> FakeHost:
    return FakeHost(tmp_path)


@pytest.fixture
async def tasks(host: FakeHost) -> AsyncIterator[TaskSupervisor]:
    tasks = host.supervisor()
    await tasks.prepare_recovery()
    yield tasks
    await tasks.close()


def deliver(host: FakeHost, *files: types.Secret | types.Config) -> None:
    """What a session brings."""
    message = dispatcher.Assignments(epoch=1, index=1, complete=True)
    for file in files:
        message.changes.add(other=packed(file), memory_only=True)
    mirror = Mirror()
    mirror.receive(message)
    host.objects.update(mirror)


def secret(id_: str, data: bytes, template_driver: str = "") -> types.Secret:
    return types.Secret(id=id_, spec=types.FileSpec(name=id_, data=data, template_driver=template_driver))


def files_in(host: FakeHost, task_id: str = "t1") -> dict[str, Path]:
    """What the container sees, by path."""
    mounts = [mount for mount in host.runtime.held[task_id].settings.mounts if isinstance(mount, BindMount)]
    found = {mount.target: mount.source for mount in mounts if not mount.target.startswith("/etc")}
    assert all(mount.read_only for mount in mounts if mount.target in found)
    return found


@pytest.mark.root
async def test_files_have_their_path_owner_and_mode(host: FakeHost, tasks: TaskSupervisor) -> None:
    def use(name: str, **values: Any) -> types.FileReference:
        return types.FileReference(id=name, name=name, **values)

    secrets, configs = (
        [use("key"), use("key", target="/key", mode=0o400)],
        [use("site"), use("site", target="srv/site")],
    )
    container = types.ContainerSpec(image="web", secrets=secrets, configs=configs)
    config = types.Config(id="site", spec=types.FileSpec(name="site", data=b"listen 80"))
    deliver(host, secret("key", b"sesame"), config)
    tasks.apply(mirror_of(make_revision(container), make_task()))
    await host.sink.until("t1", types.TASK_STATE_RUNNING)
    files = files_in(host)
    assert {target: (path.read_bytes(), path.stat().st_mode & 0o7777) for target, path in files.items()} == {
        "/run/secrets/key": (b"sesame", 0o444),
        "/key": (b"sesame", 0o400),
        "/site": (b"listen 80", 0o444),
        "/srv/site": (b"listen 80", 0o444),
    }
    assert {path.parent for path in files.values()} == {host.state / "run/files/t1"}
    host.runtime.end("t1", 0)
    tasks.apply(Mirror())
    await host.sink.until_gone("t1")
    assert not (host.state / "run/files/t1").exists()


@pytest.mark.root
async def test_placeholders_are_filled_in_for_each_task(host: FakeHost, tasks: TaskSupervisor) -> None:
    container = types.ContainerSpec(
        image="web", env=["USER={{.Service.Name}}"],
        secrets=[types.FileReference(id="url", name="url"), types.FileReference(id="key", name="key")],
    )  # fmt: skip
    template = b'{{ env "USER" }}:{{ secret "key" }}@db-{{.Task.Slot}}{{ env "NONE" }}'
    deliver(host, secret("url", template, "golang"), secret("key", b"\xff{{.Task.Slot}}"))
    tasks.apply(mirror_of(make_revision(container), make_task()))
    await host.sink.until("t1", types.TASK_STATE_RUNNING)
    files = files_in(host)
    assert files["/run/secrets/url"].read_bytes() == b"web:\xff{{.Task.Slot}}@db-1"
    assert files["/run/secrets/key"].read_bytes() == b"\xff{{.Task.Slot}}", "this one did not ask for it"


async def test_a_placeholder_for_a_file_that_the_service_lacks_is_an_error(
    host: FakeHost, tasks: TaskSupervisor
) -> None:
    container = types.ContainerSpec(image="web", secrets=[types.FileReference(id="key", name="key")])
    template = secret("key", b'{{ config "none" }}', "golang")
    deliver(host, template)
    tasks.apply(mirror_of(make_revision(container), make_task()))
    status = await host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert status.error.startswith('the template of "key": a placeholder names the config "none", which the service')


async def test_files_of_tasks_that_are_gone_are_removed_at_the_next_start(host: FakeHost) -> None:
    left = host.state / "run/files/gone"
    left.mkdir(parents=True)
    (left / "0").write_text("sesame")
    tasks = host.supervisor()
    await tasks.prepare_recovery()
    tasks.apply(mirror_of(make_revision(), make_task()))
    await host.sink.until("t1", types.TASK_STATE_RUNNING)
    await until(lambda: not left.exists())
    await tasks.close()


def with_variable() -> types.ContainerSpec:
    references = [types.FileReference(id="key", name="key", target="KEY")]
    return types.ContainerSpec(image="web", env=["KEY=secret://key"], secret_variables=references)


async def test_a_secret_variable_is_only_beside_the_files(host: FakeHost, tasks: TaskSupervisor) -> None:
    deliver(host, secret("key", b"sesame={{\n"))
    tasks.apply(mirror_of(make_revision(with_variable()), make_task()))
    await host.sink.until("t1", types.TASK_STATE_RUNNING)
    assert "sesame" not in f"{host.runtime.held['t1'].settings} {tasks.workers['t1'].container.view}"
    variables = SecretVariables(host.engine().backends.directories.files / "t1")
    assert variables.added_to({"env": ["KEY=secret://key", "A=1"]}) == {"env": ["KEY=sesame={{", "A=1"]}


@pytest.mark.root
@pytest.mark.parametrize("in_step", [False, True])
async def test_a_status_has_no_secret_of_the_task_or_its_steps(
    host: FakeHost, tasks: TaskSupervisor, in_step: bool
) -> None:
    revision = make_revision(with_variable())
    task = revision.spec.task
    for name in ("url", "filled", "packed"):
        task.container.secrets.add(id=name, name=name, gzip=name == "packed")
    task.container.configs.add(id="site", name="site")
    task.pre_start.add(args=["migrate"]).secrets.add(id="admin", name="admin")
    deliver(
        host,
        secret("key", b"sesame\n"),
        secret("url", b"postgres://app:hunter2@db/shop\n"),
        secret("filled", b"slot-{{.Task.Slot}}", "golang"),
        secret("packed", gzip.compress(b"unpacked")),
        secret("admin", b"root-password"),
        types.Config(id="site", spec=types.FileSpec(name="site", data=b"listen 80")),
    )
    host.printed = b"listen 80: sesame hunter2 unpacked root-password" + b" slot-1" * (not in_step)
    tasks.apply(mirror_of(revision, make_task()))
    await until(lambda: any(each.phase is ContainerPhase.RUNNING for each in host.runtime.held.values()))
    if not in_step:
        host.runtime.end("t1", 0)
        await host.sink.until("t1", types.TASK_STATE_RUNNING)
    host.runtime.end("t1", 1)
    await until(lambda: tasks.workers["t1"].status.error)
    assert tasks.workers["t1"].status.error.endswith("exit code 1: listen 80:" + " ********" * (5 - in_step))


@pytest.mark.parametrize("rest", [b"\0", b"\xff", b"x" * 200_000], ids=["nul", "binary", "long"])
async def test_a_secret_that_is_no_text_is_no_variable(host: FakeHost, tasks: TaskSupervisor, rest: bytes) -> None:
    deliver(host, secret("key", b"sesame" + rest))
    tasks.apply(mirror_of(make_revision(with_variable()), make_task()))
    await host.sink.until("t1", types.TASK_STATE_REJECTED)
    error = tasks.workers["t1"].status.error
    assert 'secret "key" cannot be the variable KEY' in error and "sesame" not in error


@pytest.mark.root
@pytest.mark.parametrize(("size", "end"), [(5, None), (5, -4), (MAX_UNPACKED_BYTES + 1, None)])
async def test_a_compressed_file_is_unpacked_whole_or_refused(
    host: FakeHost, tasks: TaskSupervisor, size: int, end: int | None
) -> None:
    container = types.ContainerSpec(image="web", secrets=[types.FileReference(id="seed", name="seed", gzip=True)])
    deliver(host, secret("seed", gzip.compress(bytes(size), 1)[:end]))
    tasks.apply(mirror_of(make_revision(container), make_task()))
    is_valid = (size, end) == (5, None)
    await host.sink.until("t1", types.TASK_STATE_RUNNING if is_valid else types.TASK_STATE_REJECTED)
    assert not is_valid or files_in(host)["/run/secrets/seed"].read_bytes() == bytes(size)
