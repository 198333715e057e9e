"""A host loses power right after a write was acknowledged, and boots with only what had reached its disk.

No sync may hide a missing one. So each write has its own content and its own power cut. The tests run alone, because the
containers of other tests call `sync`, which covers all disks of the machine.
"""

import os
import secrets
import shutil
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from swarm.host import durable
from swarm.identity.peers import TlsFiles

from agent.volumes.history import VersionHistory
from orchestrator.lab import hosts
from orchestrator.lab.disks import Disk
from orchestrator.servers.installation import installing, layout
from tests.support import daemon_logs
from tests.support.disks import expose_missing_syncs
from tests.support.lab import LOGS, TestLab, isolate, temporary_lab
from tests.support.programs import DOCKER
from tests.support.waiting import eventually

pytestmark = pytest.mark.exclusive

REGISTRY = "127.0.0.1:5000"  # in the namespace of w1
Check = Callable[[], object]


def prepare(lab: TestLab, *names: str) -> None:
    """Call this after hosts have booted."""
    isolate(lab, *names)
    for name in names:
        expose_missing_syncs(lab.host(name).state_directory)


@pytest.fixture(scope="module")
def disk_lab() -> Iterator[TestLab]:
    with temporary_lab(1, 1, with_registry=False, disks=True) as lab:
        prepare(lab, "m1", "w1")
        lab.import_busybox("box", "cat", "sleep")
        lab.swarmctl("image", "pull", "box", "--node", "w1")
        subprocess.run(["sync", "--file-system", *(host.state_directory for host in lab.layout.hosts)], check=True)
        yield lab


class Write:
    """One write, usually on the host w1. It has a `name`, and the file `rows` in `files`."""

    def __init__(self, lab: TestLab, name: str, directory: Path) -> None:
        self.lab, self.name, self.directory = lab, name, directory
        self.state = lab.host("w1").state_directory
        self.rows, self.files = secrets.token_hex(4000), directory / "files"
        self.files.mkdir()
        (self.files / "rows").write_text(self.rows)
        (self.files / "Dockerfile").write_text("FROM box\nCOPY rows /data/rows\n")

    def on_host(self, *words: str) -> str:
        return self.lab.swarmctl(*words, node="w1")

    def docker(self, *words: str) -> str:
        command = [DOCKER, f"--host=unix://{self.lab.host('w1').docker_socket}", *words]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=90, check=True).stdout

    def build(self, node: str) -> None:
        self.lab.swarmctl("image", "build", "-t", self.name, str(self.files), node=node)

    def check_image(self, tag: str = "") -> None:
        run = "run", "--rm", "--pull=never", "--network=none"
        assert self.on_host(*run, tag or self.name, "cat", "/data/rows") == self.rows

    def restore(self, node: str) -> None:
        archive = shutil.make_archive(str(self.directory / "backup"), "tar", self.files)
        self.lab.shell(f"volume restore --node {node} {self.name} <{archive}")

    def serve(self) -> None:
        mount = f"--mount=type=volume,source={self.name},target=/data"
        self.lab.swarmctl("service", "create", "--name", self.name, "--stop-signal=KILL", mount, "box", "sleep", "999")

    def check_volume(self) -> None:
        assert (self.state / "volumes" / self.name / "rows").read_text() == self.rows
        eventually(lambda: self.name in self.lab.swarmctl("volume", "ls", "--quiet").split())

    def branches(self) -> set[int]:
        """Of the volume's version, by which the managers compare it with copies and backups."""
        about = VersionHistory(self.state / "volumes").read(self.name)
        return {branch.id for branch in about.version.branches} if about else set()

    def check_service(self, branches: set[int]) -> None:
        self.check_volume()
        assert branches and branches <= self.branches(), "the volume has lost its version"
        eventually(lambda: self.lab.swarmctl("exec", self.name, "cat", "/data/rows") == self.rows)
        self.lab.remove_services()


def cut_power(lab: TestLab, *names: str) -> None:
    logs = daemon_logs.files(lab.layout.state_directory, LOGS)  # they lose their last lines
    lab.swarmctl("lab", "kill", *names)
    lab.swarmctl("lab", "start", *names)
    prepare(lab, *names)
    assert not [error for log in logs.values() for error in daemon_logs.errors_in(log)]
    eventually(lambda: lab.swarmctl("image", "pull", "box", "--node", "w1"))  # the hosts reach each other again
    lab.wait_ready()


def join(write: Write) -> Check:
    lab = write.lab
    write.on_host("swarm", "leave")
    lab.swarmctl("node", "rm", "--force", "w1")
    token = lab.swarmctl("swarm", "join-token", "-q", "worker").strip()
    write.on_host("swarm", "join", "--advertise-addr", lab.host("w1").address, "--token", token, lab.host("m1").address)
    return lab.wait_ready


def rotation(write: Write) -> Check:
    authority = write.lab.swarmctl("swarm", "ca", "--rotate").strip()

    def check() -> None:
        assert authority in write.lab.swarmctl("swarm", "ca")
        assert authority in TlsFiles(write.state / "certificates").read().ca.decode()

    return check


def build(write: Write) -> Check:
    write.build("w1")
    # The worst case: the lists of the cache and of the context reach the disk, and their files do not.
    durable.sync(*write.state.glob("build-cache/*/entry.json"), *write.state.glob("build-contexts/*/list"))

    def check() -> None:
        write.check_image()
        write.on_host("image", "rm", "--force", write.name)
        write.build("w1")
        write.check_image()

    return check


def pull(write: Write) -> Check:
    tag, settings = f"{REGISTRY}/pulled", write.directory / "registry.yml"
    storage = f"{{filesystem: {{rootdirectory: {write.directory}}}}}"
    settings.write_text(f"version: 0.1\nstorage: {storage}\nhttp: {{addr: '{REGISTRY}'}}\n")
    namespace, log = write.lab.host("w1").namespace_path, write.directory / "registry.log"
    registry = hosts.spawn(["docker-registry", "serve", str(settings)], namespace=namespace, log=log)
    try:
        eventually(lambda: "listening on" in log.read_text())
        load(write)
        write.on_host("image", "tag", write.name, tag)
        write.on_host("image", "push", tag)
        write.on_host("image", "rm", "--force", write.name, tag)
        write.on_host("image", "pull", tag)
    finally:
        registry.kill()
        registry.wait()
    return lambda: write.check_image(tag)


def fetch(write: Write) -> Check:
    write.build("m1")
    write.lab.swarmctl("image", "pull", write.name, "--node", "w1")
    return write.check_image


def load(write: Write) -> Check:
    archive = str(write.directory / "image.tar")
    write.build("m1")
    write.lab.swarmctl("image", "save", "--output", archive, write.name)
    write.on_host("image", "load", "--input", archive)
    return write.check_image


def restore(write: Write) -> Check:
    write.restore("w1")
    return write.check_volume


def move(write: Write) -> Check:
    write.restore("m1")
    write.serve()
    write.lab.swarmctl("service", "move", write.name, "w1")
    return partial(write.check_service, write.branches())


def volume_promotion(write: Write) -> Check:
    lab, write.state = write.lab, write.lab.host("m1").state_directory
    write.restore("w1")
    lab.swarmctl("volume", "create", "--copies=1", "--every=2s", write.name)
    write.serve()
    eventually((write.state / "volumes/.copies" / write.name / "complete").exists)
    lab.cut("w1")
    eventually(lambda: lab.swarmctl("volume", "promote", "--force", "--node=m1", write.name))
    eventually(lambda: lab.running(write.name)[0].node == "m1")
    return partial(write.check_service, write.branches())


def node_promotion(write: Write) -> Check:
    lab = write.lab
    lab.swarmctl("node", "promote", "w1")
    eventually(lambda: lab.nodes()["w1"]["manager_status"] == "Reachable")
    return lambda: eventually(lambda: lab.nodes("w1")["w1"]["manager_status"] in ("Leader", "Reachable"))


def container(write: Write) -> Check:
    """Its volume is filled from the image. The rename replaces its record, and so does its exit."""
    fetch(write)

    docker = write.docker
    docker("create", "--name=first", "--network=none", f"-v{write.name}:/data", write.name, "cat", "/data/rows")
    docker("rename", "first", write.name)

    def check() -> None:
        assert docker("start", "--attach", write.name) == write.rows
        write.check_volume()
        (write.state / "journal").touch()
        durable.sync(write.state / "journal")  # stores all names, but no other content
        cut_power(write.lab, "w1")
        assert docker("start", "--attach", write.name) == write.rows

    return check


def removal(write: Write) -> Check:
    """The power fails while the files are in the trash. The container goes last, so no other removal syncs for it."""
    load(write)
    write.docker("create", f"--name={write.name}", "--network=none", "box", "cat")
    write.docker("run", "--rm", "--network=none", f"-v{write.name}:/data", write.name, "cat", "/data/rows")
    subprocess.run(["sync", "--file-system", write.state], check=True)
    for kind in ("image", "volume", "container"):
        write.docker(kind, "rm", write.name)

    def check() -> None:
        for listing in (("image", "ls"), ("volume", "ls"), ("ps", "--all")):
            eventually(lambda listing=listing: write.name not in write.docker(*listing))
        eventually(lambda: not [file for file in write.state.rglob("rows") if file.read_text() == write.rows])
        assert len(list(write.state.glob("engine/rootfs/*"))) == len(write.docker("ps", "--all", "--quiet").split())

    return check


def test_a_write_that_was_not_synced_is_lost(disk_lab: TestLab) -> None:
    state = disk_lab.host("w1").state_directory
    (state / "synced").write_text("kept")
    (state / "unsynced").write_text("lost")
    subprocess.run(["sync", state / "synced", state], check=True)
    cut_power(disk_lab, "w1")
    assert [(state / name).read_text() for name in ("synced", "unsynced")] == ["kept", ""]


# The build comes last, because the build cache syncs the whole disk a few seconds later.
@pytest.mark.parametrize(
    "kind",
    [join, rotation, pull, fetch, load, container, removal, restore, move, volume_promotion, node_promotion, build],
)
def test_an_acknowledged_write_survives(disk_lab: TestLab, tmp_path: Path, kind: Callable[[Write], Check]) -> None:
    check = kind(Write(disk_lab, kind.__name__, tmp_path))
    cut_power(disk_lab, *(("m1", "w1") if kind in (join, rotation, volume_promotion) else ("w1",)))
    check()


async def test_a_disk_has_the_options_of_a_server_unless_a_test_changes_them(base: Path) -> None:
    disk = Disk(base / "server")
    await disk.mount()
    device = disk.directory.stat().st_dev
    name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    options = Path(f"/proc/fs/ext4/{name}/options")
    assert {"commit=5", "auto_da_alloc"} <= set(options.read_text().split())
    expose_missing_syncs(disk.directory)
    assert {"commit=30", "noauto_da_alloc"} <= set(options.read_text().split())


async def test_an_upgrade_survives(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The test servers share one disk. So this installs on a disk of the lab, and leaves out systemd and the groups."""
    disk = Disk(base / "server")
    await disk.mount()
    for name, path in list(vars(layout).items()):
        if isinstance(path, Path):
            monkeypatch.setattr(layout, name, disk.directory / path.relative_to("/"))
    for program in ("systemctl", "groupadd"):
        (base / program).symlink_to("/bin/true")
    monkeypatch.setenv("PATH", str(base), prepend=os.pathsep)

    def script(version: str) -> str:
        return f"#!/bin/sh\n# {version}\n"

    for version in ("1", "2"):
        expose_missing_syncs(disk.directory)
        (layout.ROOT / version / "bin").mkdir(parents=True)
        for program in ("swarmd", "swarmctl"):
            (layout.ROOT / version / "bin" / program).write_text(script(version))
            (layout.ROOT / version / "bin" / program).chmod(0o755)
        await installing.install(layout.ROOT / version, restart=False)
        await disk.cut_power()
        await disk.mount()
        assert (layout.CURRENT / "bin/swarmd").read_text() == layout.COMMAND.read_text() == script(version)
    assert (layout.PREVIOUS / "bin/swarmd").read_text() == script("1")
