"""The volumes of a plugin that is as strict as rclone. tests/cluster/test_plugins.py has the real one."""

import asyncio
import json
import os
import re
import socket
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.process import run
from swarm.text.escaping import is_word
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import VolumeSpec

from agent.host.layout import Directories
from agent.host.mounting import unmount, unmount_below
from agent.volumes.mounting import mount
from agent.volumes.plugins.drivers import Drivers
from agent.volumes.plugins.protocol import PluginDown
from agent.volumes.store import VolumeStore
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.waiting import until

pytestmark = pytest.mark.root
SPEC = VolumeSpec(name="data", driver="fake:latest", options={"password": "sesame"})


class Plugin:
    """`answers` replace those of single methods. With None, the call takes effect and is never answered."""

    def __init__(self, root: Path) -> None:
        self.root, self.data = root, root / "data"
        self.data.mkdir()
        self.volumes: dict[str, set[str]] = {}  # the ids of their mounts
        self.answers: dict[str, object] = {}
        self.killed: list[str] = []

    def store(self) -> VolumeStore:
        """That of a new agent process."""

        async def kill(container_id: str) -> None:
            self.killed.append(container_id)

        return VolumeStore(Directories(self.root / "state", self.root / "run"), drivers=Drivers([self.root]), kill=kill)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            method, size = re.search(r"\.(\w+) .*Content-Length: (\d+)", head, re.DOTALL).groups()
            request = json.loads(await reader.readexactly(int(size)))
            answer = self.answers.get(method) or self._answer(method, request.get("Name"), request.get("ID"))
            if self.answers.get(method, True) is None:
                await reader.read()
            body = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
            writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + body)
        except asyncio.IncompleteReadError:
            pass
        finally:
            writer.close()

    def _answer(self, method: str, name: str, id_: str) -> dict:
        mounts = self.volumes.get(name)
        if method == "List":
            return {"Volumes": [{"Name": each} for each in self.volumes] or None}
        if method == "Create" and mounts is None:
            self.volumes[name] = set()
        elif method == "Mount" and mounts is not None and id_ not in mounts:
            mounts.add(id_)
        elif method == "Unmount" and id_ in (mounts or ()):
            mounts.remove(id_)
        elif method == "Remove" and mounts == set():
            del self.volumes[name]
        elif method != "Activate" and (method != "Get" or mounts is None):
            return {"Err": "not possible"}
        return {"Implements": ["VolumeDriver"], "Volume": {"Name": name}, "mountpoint": str(self.data)}


@pytest.fixture
async def plugin(tmp_path: Path) -> AsyncIterator[Plugin]:
    made = Plugin(tmp_path)
    async with await asyncio.start_server(made.serve, "127.0.0.1", 0) as server:
        (tmp_path / "fake.spec").write_text(f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}\n")
        yield made
    unmount_below(tmp_path)


async def test_containers_share_a_mount_across_agents_and_the_first_fills_it(plugin: Plugin, tmp_path: Path) -> None:
    (tmp_path / "image/etc").mkdir(parents=True)
    await plugin.store().provide("one", SPEC, tmp_path / "image")
    mounts, store = set(plugin.volumes["data"]), plugin.store()
    await store.provide("two", VolumeSpec(name="data"), None)
    await store.release("one")
    assert plugin.volumes["data"] == mounts and (store.path("data") / "etc").is_dir()
    assert not store.named_data_volumes() and not store.version_reports()  # or tasks would wait for this node
    await store.release("two")
    await store.remove("data")
    assert not plugin.volumes and not plugin.killed and (plugin.data / "etc").is_dir()


async def test_a_lost_mount_kills_its_holders_and_a_forgotten_volume_is_created_again(plugin: Plugin) -> None:
    store = plugin.store()
    await store.provide("old", SPEC, None)
    unmount(store.path("data"))
    plugin.volumes.clear()
    await store.provide("new", SPEC, None)
    assert (
        plugin.killed == ["old"]
        and store.plugins.describe_lost_mount("old")
        and not store.plugins.describe_lost_mount("new")
    )
    await store.release("old")
    assert store.path("data").samefile(plugin.data)
    unmount(store.path("data"))
    await store.provide("new", SPEC, None)  # as for the next step of its task
    assert not store.plugins.describe_lost_mount("new")


async def test_a_hanging_mount_delays_no_other_volume_and_the_next_agent_undoes_it(plugin: Plugin) -> None:
    store, plugin.answers["Mount"] = plugin.store(), None
    hanging = asyncio.create_task(store.provide("one", SPEC, None))
    await until(lambda: plugin.volumes.get("data"))
    await store.provide("two", VolumeSpec(name="plain"), None)
    assert len(await store.listed(sizes=True)) == 2
    await cancel_and_wait(hanging)
    loop = asyncio.create_task(plugin.store().plugins.run())
    await until(lambda: not plugin.volumes["data"])
    await cancel_and_wait(loop)


@pytest.mark.parametrize(
    ("method", "answer", "problem"),
    [
        ("Activate", {"Implements": ["NetworkDriver"]}, "is not a volume plugin: it implements .'NetworkDriver'"),
        ("Activate", "nonsense", "is not a volume plugin"),
        ("Create", {"Err": "wrong:\tsesame\n\x1b\ud800"}, r"refused Create: wrong: \*+ "),
        ("Create", b'{"Err": "cut o', "answered Create with invalid JSON"),
        ("Mount", {"Err": ""}, "mount point '', which"),
        ("Mount", {"Mountpoint": [1]}, "which the host cannot see"),
        ("Mount", {"Mountpoint": "/nonexistent"}, "cannot be used"),
    ],
)
async def test_a_bad_answer_gives_no_volume(plugin: Plugin, method: str, answer: object, problem: str) -> None:
    store, plugin.answers[method] = plugin.store(), answer
    with pytest.raises(FailedPrecondition, match=problem) as raised:
        await store.provide("one", SPEC, None)
    assert is_word(str(raised.value).encode().decode())
    plugin.answers.clear()
    await store.provide("one", SPEC, None)
    assert store.path("data").samefile(plugin.data)


async def test_no_local_volume_stands_in_and_only_force_removes_without_the_plugin(plugin: Plugin) -> None:
    store = plugin.store()
    await store.create(SPEC)
    (plugin.root / "fake.spec").unlink()
    with pytest.raises(FailedPrecondition, match="fake is not on this node"):
        await store.provide("one", VolumeSpec(name="data"), None)
    await store.release("one")
    with pytest.raises(FailedPrecondition, match="--force"):
        await store.remove("data")
    await store.remove("data", force=True)
    await store.create(VolumeSpec(name="data"))
    with pytest.raises(FailedPrecondition, match="with the driver local, not fake"):
        await store.provide("one", SPEC, None)


async def test_a_refused_removal_counts_only_if_the_plugin_no_longer_lists_the_volume(plugin: Plugin) -> None:
    store = plugin.store()
    await store.create(SPEC)
    for method in ("Remove", "Get", "List"):
        plugin.answers[method] = {"Err": "the token was revoked"}
        with pytest.raises(FailedPrecondition, match="refused Remove: the token was revoked"):
            await store.remove("data")
    plugin.answers.clear()
    plugin.volumes.clear()
    await store.remove("data")
    assert not await store.listed(sizes=False)


def mount_like_juicefs(plugin: Plugin, monkeypatch: pytest.MonkeyPatch) -> None:
    """It mounts only for its first user, and keeps counting that user if it cannot unmount."""
    answer, users = plugin._answer, 0

    def counting(method: str, name: str, id_: str) -> dict:
        nonlocal users
        if method == "Mount" and not users:
            subprocess.run(["mount", "-t", "tmpfs", "storage", plugin.data], check=True)
        if method == "Unmount" and users == 1 and subprocess.run(["umount", plugin.data], check=False).returncode:
            return {"Err": "not mounted"}
        users += (method == "Mount") - (method == "Unmount")
        return answer(method, name, id_)

    monkeypatch.setattr(plugin, "_answer", counting)


async def test_the_plugin_unmounts_its_dead_mount_itself(plugin: Plugin, monkeypatch: pytest.MonkeyPatch) -> None:
    mount_like_juicefs(plugin, monkeypatch)
    store = plugin.store()
    await store.provide("old", SPEC, None)
    (plugin.data / "dead").touch()

    async def is_dead(path: Path) -> bool:
        return (path / "dead").exists()

    monkeypatch.setattr("agent.volumes.plugins.mounts.is_dead_mount", is_dead)
    await store.provide("new", SPEC, None)
    assert plugin.killed == ["old"] and plugin.data.is_mount() and store.path("data").samefile(plugin.data)


async def test_the_directory_below_a_lost_mount_never_stands_in(
    plugin: Plugin, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        mount_like_juicefs(plugin, patch)
        await plugin.store().provide("old", SPEC, None)
        unmount(plugin.data)
        await plugin.store().release("old")
        for _ in range(3):
            with pytest.raises(FailedPrecondition, match="did not mount the volume again"):
                await plugin.store().provide("new", SPEC, None)
    await mount({"type": "tmpfs", "device": "storage"}, plugin.data)
    await plugin.store().provide("new", SPEC, None)
    await plugin.store().release("new")
    unmount(plugin.data)
    await plugin.store().provide("new", SPEC, None)  # after a clean unmount, a plugin may serve a directory


async def test_an_anonymous_volume_is_removed_with_its_task(plugin: Plugin) -> None:
    store = plugin.store()
    await store.provide("one", VolumeSpec(name="anonymous.one.0", driver="fake"), None)
    await store.release("one")
    assert not plugin.volumes and not await store.listed(sizes=False)


async def test_a_task_waits_for_its_plugin_and_holds_the_mount_only_while_it_runs(plugin: Plugin) -> None:
    host = FakeHost(plugin.root / "state")
    host.volumes, host.sleep = plugin.store(), lambda _: asyncio.sleep(0.01)
    container, tasks = types.ContainerSpec(image="web"), host.supervisor()
    container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data").volume.spec.CopyFrom(SPEC)
    plugin.answers["Activate"] = {"Err": "not yet"}
    await tasks.prepare_recovery()
    tasks.apply(mirror_of(make_revision(container), make_task(desired=types.TASK_STATE_READY)))
    await until(lambda: "not yet" in tasks.workers["t1"].status.error)
    plugin.answers.clear()
    for state, mounts in ((types.TASK_STATE_READY, 0), (types.TASK_STATE_RUNNING, 1), (types.TASK_STATE_SHUTDOWN, 0)):
        tasks.apply(mirror_of(make_revision(container), make_task(desired=state), index=state))
        await host.sink.until("t1", state)
        assert len(plugin.volumes["data"]) == mounts
    await tasks.close()


async def test_a_volume_is_unmounted_when_its_plugin_is_back(plugin: Plugin, caplog: pytest.LogCaptureFixture) -> None:
    store = plugin.store()
    await store.provide("one", SPEC, None)
    with pytest.raises(FailedPrecondition, match="the plugin fake stores the volume data"):
        store.local_directory("data")
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(f"/proc/self/fd/{(handle := os.open(plugin.root, os.O_PATH))}/fake.sock")  # the path may be too long
        os.close(handle)
    await store.release("one")
    assert "will be unmounted later: the volume plugin fake does not answer" in caplog.text and plugin.volumes["data"]
    (plugin.root / "fake.sock").unlink()
    loop = asyncio.create_task(store.plugins.run())
    await until(lambda: not plugin.volumes["data"])
    await cancel_and_wait(loop)
    assert not plugin.killed


async def test_a_plugin_that_hangs_or_starts_is_down(plugin: Plugin) -> None:
    drivers, plugin.answers["Get"] = Drivers([plugin.root]), None
    with pytest.raises(PluginDown, match=r"fake did not answer within 0\.01 s"):
        await (await drivers.require("fake")).call("VolumeDriver.Get", 0.01)
    drivers.set_managed(types.VolumeDriver(name="fake"))
    with pytest.raises(PluginDown, match="fake is starting"):
        await drivers.require("fake")


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"CAFile": "pem", "CertFile": "pem"}, ""),
        ({"InsecureSkipVerify": True, "CertFile": "pem", "KeyFile": "pem"}, ""),
        ({"CertFile": "pem"}, "does not answer: .*verify failed"),
        ({"CAFile": "missing"}, "has a TLSConfig whose files cannot be used: No such file"),
    ],
)
async def test_a_plugin_with_tls(plugin: Plugin, monkeypatch: pytest.MonkeyPatch, settings: dict, problem: str) -> None:
    monkeypatch.chdir(plugin.root)
    options = "-newkey ed25519 -nodes -subj /CN=x -addext subjectAltName=IP:127.0.0.1 -keyout - -out -"
    (plugin.root / "pem").write_bytes((await run(["openssl", "req", "-x509", *options.split()])).stdout)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile="pem")
    tls.load_cert_chain("pem")
    tls.verify_mode = ssl.CERT_REQUIRED
    async with await asyncio.start_server(plugin.serve, "127.0.0.1", 0, ssl=tls) as server:
        address = f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        (plugin.root / "secure.json").write_text(json.dumps({"Addr": address, "TLSConfig": settings}))
        with pytest.raises(PluginDown, match=problem) if problem else nullcontext():
            await plugin.store().create(VolumeSpec(name="data", driver="secure"))
    assert bool(plugin.volumes) != bool(problem)


async def test_a_unix_socket_needs_no_tls(plugin: Plugin, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(plugin.root)
    (plugin.root / "near.json").write_text(json.dumps({"Addr": "unix://socket", "TLSConfig": {"CAFile": "missing"}}))
    async with await asyncio.start_unix_server(plugin.serve, "socket"):
        await plugin.store().create(VolumeSpec(name="data", driver="near"))
    assert "data" in plugin.volumes
