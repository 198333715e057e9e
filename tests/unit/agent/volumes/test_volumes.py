"""New volumes are filled from the image: completely, once, and without others waiting for it."""

import asyncio
import os
import shutil
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import FailedPrecondition, InUse, NotFound, ResourceExhausted, Unavailable
from swarm.host.process import Completed, run
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ListNodeVolumesRequest

from agent.host.layout import Directories
from agent.images.interface import Image
from agent.runtime.interface import BindMount
from agent.services.volumes import NodeVolumesService
from agent.tasks.supervisor import TaskSupervisor
from agent.volumes import store
from agent.volumes.store import VolumeStore
from agent.volumes.subpaths import create_subpath, pinned_subpaths
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of

RUNNING = types.TASK_STATE_RUNNING
FILES = {f"{number}": f"content {number}" for number in range(20)}


@pytest.fixture
def host(tmp_path: Path) -> FakeHost:
    """Its images hold FILES in /data."""
    host = FakeHost(tmp_path)
    root = tmp_path / "image"
    (root / "data").mkdir(parents=True)
    for name, content in FILES.items():
        (root / "data" / name).write_text(content)

    async def mount(container_id: str, image: Image, **_: object) -> Path:
        return root

    host.images.mount = mount  # type: ignore[method-assign]
    return host


@pytest.fixture
async def tasks(host: FakeHost) -> AsyncIterator[TaskSupervisor]:
    tasks = host.supervisor()
    await tasks.prepare_recovery()
    yield tasks
    await tasks.close()


def with_volume() -> types.ServiceRevision:
    mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    return make_revision(types.ContainerSpec(image="web", mounts=[mount]))


def files_of(volume: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in volume.iterdir()}


@pytest.mark.parametrize(("no_copy", "own"), [(False, {}), (True, {}), (False, {"own": "text"})])
async def test_a_task_fills_an_empty_subpath(
    host: FakeHost, tasks: TaskSupervisor, monkeypatch: pytest.MonkeyPatch, no_copy: bool, own: dict
) -> None:
    monkeypatch.setattr("agent.volumes.subpaths.bind", Mock())
    monkeypatch.setattr("agent.volumes.subpaths.unmount", Mock())
    part = host.volumes.path("data") / "part"
    part.mkdir(mode=0o700, parents=True)
    for name, content in own.items():
        (part / name).write_text(content)
    revision = with_volume()
    revision.spec.task.container.mounts[0].volume.MergeFrom(types.VolumeOptions(subpath="part", no_copy=no_copy))
    tasks.apply(mirror_of(revision, make_task("t1")))
    await host.sink.until("t1", RUNNING)
    assert files_of(part) == (own if own or no_copy else FILES)
    assert (list(part.parent.iterdir()), part.stat().st_mode & 0o777) == ([part], 0o700)


async def start_with_volume(host: FakeHost, tasks: TaskSupervisor, target: str = "/data", **options: object) -> Path:
    revision = with_volume()
    revision.spec.task.container.mounts[0].MergeFrom(types.Mount(target=target, volume=options))
    tasks.apply(mirror_of(revision, make_task("t1")))
    assert (await host.sink.until("t1", RUNNING)).message == "running"
    return host.volumes.path("data")


@pytest.mark.root
@pytest.mark.parametrize(("labels", "owner"), [({}, 65534), ({"swarm.owner": "1000"}, 1000)])
async def test_a_volume_that_exists_but_is_empty_gets_files_and_owner(
    host: FakeHost, tasks: TaskSupervisor, tmp_path: Path, labels: dict, owner: int
) -> None:
    for path in (tmp_path / "image/data", tmp_path / "image/data/1"):
        os.chown(path, 65534, 65534)
    await host.volumes.create(types.VolumeSpec(name="data", labels=labels))
    volume = await start_with_volume(host, tasks)
    assert files_of(volume) == FILES
    assert (volume.stat().st_uid, (volume / "1").stat().st_gid) == (owner, owner)


@pytest.mark.parametrize("reason", ["nocopy", "restored", "has files"])
async def test_some_volumes_are_never_filled(host: FakeHost, tasks: TaskSupervisor, reason: str) -> None:
    await host.volumes.create(types.VolumeSpec(name="data"))
    own = {"own": "text"} if reason == "has files" else {}
    for name, text in own.items():
        (host.volumes.path("data") / name).write_text(text)
    if reason == "restored":
        host.volumes.record_if_restored_empty("data", host.volumes.path("data"))
    assert files_of(await start_with_volume(host, tasks, no_copy=reason == "nocopy")) == own


@pytest.mark.parametrize("link", ["/data", "../../data"])
async def test_a_volume_is_filled_through_a_link_of_the_image(
    host: FakeHost, tasks: TaskSupervisor, tmp_path: Path, link: str
) -> None:
    (tmp_path / "image/current").symlink_to(link)
    assert files_of(await start_with_volume(host, tasks, "/current")) == FILES


async def test_a_link_of_the_image_leads_to_no_file_of_the_host(
    host: FakeHost, tasks: TaskSupervisor, tmp_path: Path
) -> None:
    (tmp_path / "image/current").symlink_to(tmp_path / "image/data")
    assert not files_of(await start_with_volume(host, tasks, "/current"))


async def test_filling_a_subpath_follows_no_link_out_of_the_volume(host: FakeHost, tmp_path: Path) -> None:
    volume, outside = host.volumes.path("data"), tmp_path / "outside"
    volume.mkdir(parents=True)
    outside.mkdir()
    (volume / "part").symlink_to(outside)
    await host.volumes.fill_if_empty("t1", types.VolumeSpec(name="data"), "part", tmp_path / "image/data")
    assert not files_of(outside)


async def test_replicas_that_share_a_new_volume_both_find_it_complete(
    host: FakeHost, tasks: TaskSupervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second replica removed what was being copied for the first; the first then ran, and so did all after it, with a
    volume in which files of the image were missing, and no error was reported."""
    copies: list[object] = []
    copied, resume, never = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def copy(words: list[str | Path], *, timeout: float) -> Completed:
        copies.append(words)
        if len(copies) > 1:
            await never.wait()
        done = await run(words, timeout=timeout)
        copied.set()
        await resume.wait()
        return done

    monkeypatch.setattr("agent.volumes.mounting.run", copy)
    tasks.apply(mirror_of(with_volume(), make_task("t1")))
    await copied.wait()
    tasks.apply(mirror_of(with_volume(), make_task("t1"), make_task("t2"), index=2))
    await asyncio.sleep(0.1)  # t2 comes as far as it can
    resume.set()
    await host.sink.until("t1", RUNNING)
    assert files_of(host.state / "volumes" / "data") == FILES
    await host.sink.until("t2", RUNNING)
    assert len(copies) == 1
    assert [volume.spec.name for volume in await host.volumes.listed(sizes=False)] == ["data"]


async def test_a_task_without_volumes_starts_while_a_large_volume_is_filled(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a host with few cores all other tasks stayed PREPARING for as long as one volume was copied, up to ten minutes."""
    host.starts = 1
    tasks = host.supervisor()
    await tasks.prepare_recovery()
    copying = asyncio.Event()

    async def copy(words: list[str | Path], *, timeout: float) -> None:
        copying.set()
        await asyncio.Event().wait()

    monkeypatch.setattr("agent.volumes.mounting.run", copy)
    other = make_revision()
    other.id = "r2"
    task = make_task("t2")
    task.revision_id = "r2"
    tasks.apply(mirror_of(with_volume(), make_task("t1")))
    await copying.wait()
    tasks.apply(mirror_of(with_volume(), other, make_task("t1"), task, index=2))
    await host.sink.until("t2", RUNNING)
    assert host.sink.states("t1")[-1] == "PREPARING"
    await tasks.close()


async def test_an_interrupted_copy_starts_over(
    host: FakeHost, tasks: TaskSupervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupted(words: list[str | Path], *, timeout: float) -> Completed:
        (Path(words[-1]) / "half").write_text("hal")
        raise ResourceExhausted("the disk is full")

    with monkeypatch.context() as patched:
        patched.setattr("agent.volumes.mounting.run", interrupted)
        tasks.apply(mirror_of(with_volume(), make_task("t1")))
        await host.sink.until("t1", types.TASK_STATE_REJECTED)
    tasks.apply(mirror_of(with_volume(), make_task("t1"), make_task("t2"), index=2))
    await host.sink.until("t2", RUNNING)
    assert files_of(host.state / "volumes" / "data") == FILES


async def test_a_volume_without_copy_starts_empty_and_has_the_labels_of_the_mount(
    host: FakeHost, tasks: TaskSupervisor
) -> None:
    revision = with_volume()
    options = revision.spec.task.container.mounts[0].volume
    options.no_copy = True
    options.spec.labels["tier"] = "gold"
    tasks.apply(mirror_of(revision, make_task("t1")))
    await host.sink.until("t1", RUNNING)
    (volume,) = await host.volumes.listed(sizes=True)
    assert files_of(Path(volume.mountpoint)) == {}
    assert dict(volume.spec.labels) == {"tier": "gold"}


async def test_a_declared_volume_is_made_as_it_was_declared(host: FakeHost, tasks: TaskSupervisor) -> None:
    """Its object comes to the node as all objects that a task names."""
    revision = with_volume()
    revision.spec.task.container.mounts[0].declared.id = "v1"
    declared = types.Volume(id="v1", spec=types.VolumeSpec(name="data", labels={"owner": "me"}))
    mirror = mirror_of(revision, declared, make_task("t1"))
    host.objects.update(mirror)
    tasks.apply(mirror)
    await host.sink.until("t1", RUNNING)
    (volume,) = await host.volumes.listed(sizes=False)
    assert dict(volume.spec.labels) == {"owner": "me"}


@pytest.mark.root
@pytest.mark.parametrize(("labels", "owner"), [({}, 7), ({"swarm.owner": "8"}, 8)])
async def test_a_mount_gives_its_owner_to_a_declared_volume_without_one(
    host: FakeHost, tasks: TaskSupervisor, labels: dict[str, str], owner: int
) -> None:
    revision = with_volume()
    revision.spec.task.container.mounts[0].declared.id = "v1"
    revision.spec.task.container.mounts[0].volume.spec.labels["swarm.owner"] = "7"
    declared = types.Volume(id="v1", spec=types.VolumeSpec(name="data", labels=labels))
    mirror = mirror_of(revision, declared, make_task("t1"))
    host.objects.update(mirror)
    tasks.apply(mirror)
    await host.sink.until("t1", RUNNING)
    assert host.volumes.path("data").stat().st_uid == owner


async def test_a_mount_may_say_that_a_missing_declared_volume_is_a_cache(host: FakeHost, tasks: TaskSupervisor) -> None:
    revision = with_volume()
    revision.spec.task.container.mounts[0].declared.id = "v1"
    revision.spec.task.container.mounts[0].volume.spec.labels["swarm.fresh"] = "true"
    host.volumes.expected.add("data")
    declared = types.Volume(id="v1", spec=types.VolumeSpec(name="data", labels={"owner": "me"}))
    mirror = mirror_of(revision, declared, make_task("t1"))
    host.objects.update(mirror)
    tasks.apply(mirror)
    await host.sink.until("t1", RUNNING)
    (volume,) = await host.volumes.listed(sizes=False)
    assert dict(volume.spec.labels) == {"owner": "me"}


def mounted(host: FakeHost) -> bool:
    return f" {host.state / 'volumes' / 'data'} " in Path("/proc/self/mountinfo").read_text()


@pytest.mark.root
@pytest.mark.parametrize("kind", ["tmpfs", "none"])
async def test_a_volume_with_options_is_mounted_while_tasks_use_it(
    host: FakeHost, tasks: TaskSupervisor, tmp_path: Path, kind: str
) -> None:
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    options = {
        "tmpfs": {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,mode=0750"},
        "none": {"type": "none", "device": str(elsewhere), "o": "bind"},
    }
    revision = with_volume()
    revision.spec.task.container.mounts[0].volume.spec.options.update(options[kind])
    tasks.apply(mirror_of(revision, make_task("t1"), make_task("t2")))
    await host.sink.until("t1", RUNNING)
    await host.sink.until("t2", RUNNING)
    try:
        assert mounted(host)
        assert files_of(host.state / "volumes" / "data") == FILES, "an empty file system is filled from the image"
        assert bool(files_of(elsewhere)) == (kind == "none")
        tasks.apply(mirror_of(revision, make_task("t2"), index=2))
        await host.sink.until_gone("t1")
        assert mounted(host), "t2 still uses it"
    finally:
        tasks.apply(mirror_of(revision, index=3))
        await host.sink.until_gone("t2")
    assert not mounted(host)


async def test_a_volume_that_cannot_be_mounted_gives_a_clear_error(host: FakeHost, tasks: TaskSupervisor) -> None:
    revision = with_volume()
    options = {"type": "nosuch", "device": ":/export", "o": "addr=localhost"}
    revision.spec.task.container.mounts[0].volume.spec.options.update(options)
    tasks.apply(mirror_of(revision, make_task("t1")))
    status = await host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert status.error.startswith("the volume data (nosuch :/export) cannot be mounted on this node: ")
    assert "\n" not in status.error


async def test_a_volume_that_a_task_uses_is_not_removed_not_even_after_a_restart(
    host: FakeHost, tasks: TaskSupervisor
) -> None:

    tasks.apply(mirror_of(with_volume(), make_task("t1")))
    await host.sink.until("t1", RUNNING)
    restarted = VolumeStore(Directories(host.state, host.state / "run"), release_timeout=0.1)
    with pytest.raises(InUse, match="t1"):
        await restarted.remove("data")
    tasks.apply(mirror_of(with_volume(), index=2))
    await host.sink.until_gone("t1")
    assert await restarted.remove("data", counts=True) >= sum(map(len, FILES.values()))
    assert await restarted.listed(sizes=False) == []
    with pytest.raises(NotFound):
        await restarted.remove("data")


@pytest.mark.root
def test_a_directory_in_a_volume_is_mounted_and_a_link_is_not(tmp_path: Path) -> None:
    """A container that mounts the whole volume could put a link to a directory of the host there."""
    (tmp_path / "data" / "own" / "deep").mkdir(parents=True)
    (tmp_path / "data" / "link").symlink_to("/etc")
    whole, inner = BindMount(tmp_path / "data", "/a"), BindMount(tmp_path / "data" / "own" / "deep", "/b")
    (tmp_path / "data" / "own" / "deep" / "note").write_text("kept")
    places = tmp_path / "places"
    with pinned_subpaths([whole, inner], tmp_path, places) as (first, second):
        assert first == whole and isinstance(second, BindMount)
        assert (second.source / "note").read_text() == "kept"
    assert not places.exists()
    os.mkfifo(tmp_path / "data" / "pipe")
    for path in ("link", "link/ssh", "missing", "pipe"):
        with (
            pytest.raises(NotFound),
            pinned_subpaths([BindMount(tmp_path / "data" / path, "/b")], tmp_path, places),
        ):
            pass


def test_a_created_subpath_has_the_mode_of_its_volume_and_follows_no_link(tmp_path: Path) -> None:
    volume = tmp_path / "data"
    volume.mkdir()
    volume.chmod(0o777)
    (volume / "link").symlink_to(tmp_path)
    for subpath in ("a/b", "link/outside"):
        create_subpath(volume, subpath)
    assert (volume / "a/b").stat().st_mode == volume.stat().st_mode and not (tmp_path / "outside").exists()
    assert not [link for link in Path("/proc/self/fd").iterdir() if link.resolve().is_relative_to(volume)]


def bound(source: str) -> types.ContainerSpec:
    mount = types.Mount(type=types.MOUNT_TYPE_BIND, source=source, target="/data")
    return types.ContainerSpec(image="web", mounts=[mount])


@pytest.fixture
def lose(host: FakeHost, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[Path], None]]:
    """Loses the file server of a path: every access hangs, here until the test is over."""
    found, stat, back = set[Path](), Path.stat, threading.Event()
    monkeypatch.setattr(Path, "stat", lambda path, **how: back.wait(30) if path in found else stat(path, **how))

    host.mount_timeout = 1.0
    yield found.add
    back.set()


@pytest.mark.slow
async def test_a_bind_mount_whose_file_server_is_gone_blocks_nothing(
    lose: Callable[[Path], None], host: FakeHost, tasks: TaskSupervisor
) -> None:
    """One service with a bind mount of an NFS directory, and its server gone: swarmd hung, the node was down, and so was the
    next one that the task was placed on."""
    lose(Path("/nfs/data"))
    tasks.apply(mirror_of(make_revision(bound("/nfs/data")), make_task("t1")))
    async with asyncio.timeout(20):
        status = await host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert "the bind mount /nfs/data could not be checked within 1 s" in status.error


@pytest.mark.slow
async def test_a_mounted_volume_whose_file_server_is_gone_blocks_nothing(
    lose: Callable[[Path], None], host: FakeHost, tasks: TaskSupervisor
) -> None:
    tasks.apply(mirror_of(with_volume(), make_task("t1")))
    await host.sink.until("t1", RUNNING)
    lose(host.state / "volumes" / "data")
    tasks.apply(mirror_of(with_volume(), make_task("t1"), make_task("t2"), index=2))
    async with asyncio.timeout(20):
        status = await host.sink.until("t2", types.TASK_STATE_REJECTED)
    assert "the volume data could not be checked within 1 s" in status.error


@pytest.mark.root
async def test_a_volume_that_cannot_be_unmounted_blocks_nothing(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = {"type": "tmpfs", "device": "tmpfs"}
    await host.volumes.provide("t1", types.VolumeSpec(name="data", options=options), None)
    begun, back, unmount = threading.Event(), threading.Event(), store.unmount

    def slow(path: Path) -> None:
        begun.set()
        back.wait(30)
        unmount(path)

    monkeypatch.setattr(store, "unmount", slow)
    releasing = asyncio.create_task(host.volumes.release("t1"))
    assert await asyncio.to_thread(begun.wait, 20) and not releasing.done()
    back.set()
    await releasing
    assert not mounted(host)


async def test_a_bind_mount_with_an_invalid_path_gives_a_clear_error(
    host: FakeHost, tasks: TaskSupervisor, caplog: pytest.LogCaptureFixture
) -> None:
    """The task said that the node daemon failed unexpectedly, and swarmd's log had a traceback for each attempt."""
    tasks.apply(mirror_of(make_revision(bound("/" + "x" * 300)), make_task("t1")))
    status = await host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert status.error.endswith("cannot be used on this node: File name too long") and "Traceback" not in caplog.text


async def test_standalone_use_does_not_count_as_use_by_a_task(host: FakeHost) -> None:
    async def use(container_id: str) -> types.UsedVolume:
        await host.volumes.provide(container_id, types.VolumeSpec(name="data"), None)
        await host.volumes.release(container_id)
        return host.volumes.named_data_volumes()[0]

    (host.state / "engine/containers" / ("a" * 64)).mkdir(parents=True)
    made = await use("a" * 64)
    assert made.by_hand and made.empty
    (host.volumes.path("data") / "rows").touch()
    left = await use("t1")
    assert not left.by_hand and not left.empty
    await asyncio.sleep(0.02)  # the clock of files is coarse
    assert await use("a" * 64) == left


async def test_a_removed_volume_leaves_no_file(host: FakeHost) -> None:
    await host.volumes.create(types.VolumeSpec(name="data"))
    await host.volumes.remove("data")
    assert not list(host.volumes.path("data").parent.glob("*data*"))


@pytest.mark.parametrize("change", ["create", "remove"])
async def test_a_crash_during_a_change_leaves_no_record_of_a_missing_volume(tmp_path, monkeypatch, change) -> None:
    volumes, rename = VolumeStore(Directories(tmp_path / "state", tmp_path / "run")), Path.rename

    def copy_the_disk_while_the_volume_is_missing(source: Path, target: Path) -> None:
        if change == "remove":
            rename(source, target)
        shutil.copytree(tmp_path / "state", tmp_path / "crashed")
        if change == "create":
            rename(source, target)

    await volumes.create(types.VolumeSpec(name="other"))
    if change == "remove":
        await volumes.create(types.VolumeSpec(name="data.1"))
    monkeypatch.setattr(Path, "rename", copy_the_disk_while_the_volume_is_missing)
    await (volumes.remove("data.1") if change == "remove" else volumes.create(types.VolumeSpec(name="data.1")))
    records = tmp_path / "crashed/volumes"
    assert list(records.glob(".data.1.*"))

    VolumeStore(Directories(tmp_path / "crashed", tmp_path / "run")).remove_records_of_interrupted_changes()
    assert not list(records.glob(".data.1.*")) and (records / ".other.spec").exists()


async def test_a_node_knows_a_volume_by_any_trace(host: FakeHost) -> None:
    host.volumes.copies.complete_directory("copied").mkdir(parents=True)
    host.volumes.expected.add("lost")
    for name in ("copied", "lost"):
        assert host.volumes.has_trace_of(name)
        await host.volumes.remove(name)
        assert not host.volumes.has_trace_of(name)


@pytest.mark.virtual_time
async def test_no_container_gets_a_locked_volume(host: FakeHost) -> None:
    await host.volumes.create(spec := types.VolumeSpec(name="data"))
    async with host.volumes.locked(["data"]):
        providing = asyncio.create_task(host.volumes.provide("t1", spec, None))
        await asyncio.sleep(60)
        assert not host.volumes.users("data")
    await providing
    assert host.volumes.users("data")


async def test_only_a_new_volume_gets_its_mode(host: FakeHost) -> None:
    for container, mode in (("t1", 0o700), ("t2", 0o777)):
        await host.volumes.provide(container, types.VolumeSpec(name="data"), None, mode=mode)
        assert host.volumes.path("data").stat().st_mode & 0o777 == 0o700


async def test_after_a_power_cut_a_volume_was_last_used_when_it_was_written(tmp_path: Path) -> None:
    before, after = (VolumeStore(Directories(tmp_path, tmp_path / "run")) for _ in range(2))
    await before.provide("t1", types.VolumeSpec(name="data"), None)
    rows = before.path("data") / "rows"
    rows.write_text("1")
    await asyncio.sleep(0.05)
    await after.release("t1")
    assert after.named_data_volumes()[0].used_at.ToNanoseconds() == pytest.approx(rows.stat().st_ctime_ns, abs=1e7)


async def test_a_volume_whose_options_were_lost_is_still_listed(tmp_path: Path) -> None:
    volumes = VolumeStore(Directories(tmp_path / "state", tmp_path / "run"))
    await volumes.create(types.VolumeSpec(name="data"))
    volumes.path(".data.spec").write_bytes(b"")
    assert [volume.spec.name for volume in await volumes.listed(sizes=False)] == ["data"]


@pytest.mark.root
async def test_only_a_new_volume_gets_its_owner(host: FakeHost, tmp_path: Path) -> None:
    image, outside, volumes = (
        tmp_path / "image/data",
        tmp_path / "outside",
        VolumeStore(Directories(host.state, host.state / "run")),
    )
    outside.mkdir()
    (image / "link").symlink_to(outside)
    for container, owner in (("t1", "1000:33"), ("t2", "7")):
        await volumes.provide(container, types.VolumeSpec(name="data", labels={"swarm.owner": owner}), image)
        paths = [volumes.path("data"), *volumes.path("data").iterdir()]
        assert {(path.lstat().st_uid, path.lstat().st_gid) for path in paths} == {(1000, 33)}
    assert outside.stat().st_uid == 0


async def test_only_a_volume_with_files_on_this_node_can_be_copied(host: FakeHost) -> None:
    with pytest.raises(NotFound, match="there is no volume data on this node"):
        host.volumes.local_directory("data")
    await host.volumes.create(types.VolumeSpec(name="data", options={"type": "nfs", "device": ":/export"}))
    with pytest.raises(FailedPrecondition, match="are on :/export, which its driver options mount"):
        host.volumes.local_directory("data")


async def test_without_the_managers_the_volumes_of_tasks_are_unconfirmed(host: FakeHost) -> None:
    await host.volumes.create(types.VolumeSpec(name="mine"))
    for name in ("data", "anonymous.t1.0"):
        await host.volumes.provide("t1", types.VolumeSpec(name=name), None)
    service = NodeVolumesService(host.volumes, Mock(), Mock(), AsyncMock(side_effect=Unavailable("no manager")))
    assert (await service.List(ListNodeVolumesRequest(services=True), None)).unconfirmed == ["data"]
