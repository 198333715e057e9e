"""Builds add only the changes of a large COPY to its earlier layer. Nothing that users get differs from a clean build."""

import asyncio
import contextlib
import io
import json
import os
import random
import shutil
import socket
import struct
import subprocess
import tarfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from agent.images.build import builder, execution
from agent.images.build.files import patches
from agent.images.storage import layer_archives
from agent.images.storage.layers import PATCH
from agent.images.store import BuildahImages
from agent.runtime import cgroups
from orchestrator.lab import hosts
from orchestrator.lab.disks import Disk
from tests.support import docker26
from tests.support.building import build_with
from tests.support.disks import expose_missing_syncs
from tests.support.image_archives import save
from tests.support.images import registry as registries
from tests.support.images.build_node import SHELL, TAG, Node, node
from tests.support.images.peers import NATIVE, Swarm
from tests.support.waiting import eventually

__all__ = ["node"]

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("buildah") is None, reason="needs root and buildah"),
]

SECRET = b"a password that was removed"
WHOLE = "FROM scratch\nCOPY project /app\n"
DOCKERFILES = [
    "FROM scratch\nCOPY below /app\nCOPY --chown=5:6 project /app\nCOPY below /seen\n",
    f"FROM scratch AS files\nCOPY project /built\n{SHELL}COPY below /app\n"
    "COPY --from=files --link --chmod=g+w --exclude=**/c /built /app\nRUN --network=none find /app | sort >/seen\n",
]
ROUNDS = 10
Files = dict[str, tuple[object, ...]]
TIME = 5  # its position in these tuples


@pytest.fixture(autouse=True)
def small_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(patches, "MIN_BYTES", 1 << 20)
    monkeypatch.setattr(builder, "TIDY_DELAY", 3600)  # the tests decide when the cache reaches the disk


def write_project(context: Path) -> Path:
    for name in ("project/a/a", "project/a/b/a", "project/b/a", "project/d", "below/a/a", "below/e"):
        (context / name).parent.mkdir(parents=True, exist_ok=True)
        (context / name).write_text(name)
    (context / "project/large").write_bytes(random.Random(0).randbytes(2 << 20))
    return context / "project"


def described(archive: bytes) -> Files:
    """Only the files in /app have the same times in each build."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {
            one.name: (
                *(one.type, one.mode & 0o7777, one.uid, one.gid, one.linkname),
                int(one.mtime) if one.name.startswith("app/") else 0,
                hash(tar.extractfile(one).read()) if one.isfile() else 0,
            )
            for one in tar
            if one.name.split("/")[0] in ("app", "seen")
        }


async def files_of(images: BuildahImages, name: str = TAG, digest: str = "") -> Files:
    """What a container sees."""
    root = await images.mount("look", await images.ensure(name, digest, own=bool(digest)))
    try:
        with tarfile.open(fileobj=(archive := io.BytesIO()), mode="w") as tar:
            tar.add(root, "")
        return described(archive.getvalue())
    finally:
        await images.discard("look")


async def count_patches(images: BuildahImages, image_id: str) -> int:
    history = (await images.storage.intact_layers()).document(image_id.removeprefix("sha256:"))["history"]
    return sum(entry["created_by"].startswith(PATCH) for entry in history)


async def deploy(node: Node, text: str = WHOLE, **options: Any) -> int:
    """Returns the number of patches in the image."""
    return await count_patches(node.images, (await node.build(text, "", patch_layers=True, **options)).image_id)


def bytes_in(directory: Path) -> int:
    return sum(path.lstat().st_size for path in directory.rglob("*") if path.is_file() and not path.is_symlink())


# ------------------------------------------------------------------------------------------------------------ examples


@pytest.mark.essential
async def test_a_deployment_writes_only_changes_and_a_saved_image_has_no_old_files(node: Node) -> None:
    project, state = write_project(node.context), node.directory / "state"
    (project / "edited").write_bytes(SECRET)
    assert await deploy(node) == 0
    before = bytes_in(state)
    (project / "edited").write_text("clean")
    assert await deploy(node) == 1
    assert bytes_in(state) - before < 50_000

    stored = await node.images.images(nameless=True)
    await save(node.images, [TAG], archive := node.directory / "saved.tar")
    assert SECRET not in archive.read_bytes()
    assert [one.id for one in await node.images.images(nameless=True)] == [one.id for one in stored]
    assert len((await node.images.storage.intact_layers()).records()) == 2
    (node.directory / "other").mkdir()
    other = Node(node.directory / "other").images
    await other.load(archive)
    assert await files_of(other) == await files_of(node.images)
    assert len((await other.storage.intact_layers()).complete()) == 1


@pytest.mark.parametrize("text", [WHOLE, f"{WHOLE}FROM scratch\nCOPY --from=0 /app /app\n"], ids=["context", "stage"])
async def test_a_file_that_is_no_longer_copied_is_in_no_layer(node: Node, text: str) -> None:
    project = write_project(node.context)

    async def holds_secret() -> bool:
        built = await node.build(text, "", patch_layers=True)
        layers = await node.images.storage.intact_layers()
        diff_ids = layers.document(built.image_id.removeprefix("sha256:"))["rootfs"]["diff_ids"]
        return any(SECRET in b"".join(layer_archives.read_layer(layers, each)) for each in diff_ids)

    for place in ("base", "patch"):
        (project / ".env").write_bytes(SECRET)
        assert await holds_secret(), place
        (project / "d").write_text(place)
        assert await holds_secret(), place
        (project / ".env").unlink()
        assert not await holds_secret(), place


async def test_a_patch_of_level_10_is_saved_without_the_files_that_it_deletes(node: Node) -> None:
    (write_project(node.context) / "a/b/secret").write_bytes(SECRET)
    await node.build(f"{SHELL}COPY project /app\nRUN --network=none rm -r /app/a/b /app/d\n", "")
    layers = await node.images.storage.intact_layers()
    document = layers.document((await node.images.require(TAG)).id.removeprefix("sha256:"))
    *earlier, last = document["history"]
    patched = document | {"history": [*earlier, last | {"created_by": f"{PATCH}COPY project /app"}]}
    await node.images.tag(await node.images.add(json.dumps(patched).encode(), {}), TAG)
    await save(node.images, [TAG], archive := node.directory / "saved.tar")
    assert SECRET not in archive.read_bytes()
    (node.directory / "other").mkdir()
    other = Node(node.directory / "other").images
    await other.load(archive)
    assert await files_of(other) == await files_of(node.images)


def check_out(project: Path, seconds: int) -> None:
    """Gives everything a new time, as a fresh checkout does."""
    for path in project.rglob("*"):
        os.utime(path, (seconds, seconds), follow_symlinks=False)


@pytest.mark.parametrize("text", [WHOLE, f"{WHOLE}FROM scratch\nCOPY --from=0 /app /app\n"], ids=["context", "stage"])
async def test_a_fresh_checkout_writes_only_changed_files_and_they_get_new_times(node: Node, text: str) -> None:
    project, sizes = write_project(node.context), []
    for seconds, content in enumerate(["one", "two", "one"], 1):
        (project / "d").write_text(content)
        (project / "version").write_text(str(seconds))
        check_out(project, seconds)
        await deploy(node, text, ignore_times=True)
        files = await files_of(node.images)
        assert (files["app/d"][TIME], files["app/large"][TIME]) == (seconds, 1)
        sizes.append(bytes_in(node.directory / "state"))
        node.restart()
    assert sizes[-1] - sizes[0] < 50_000


async def test_an_image_that_is_built_on_a_patched_one_is_saved_without_old_files(node: Node) -> None:
    (secret := write_project(node.context) / "secret").write_bytes(SECRET)
    await deploy(node)
    secret.write_text("clean")
    assert await deploy(node) == 1
    await node.build(f"FROM {TAG}\nCOPY below /seen\n", "", tags=["localhost/child"])
    await save(node.images, ["localhost/child", TAG], archive := node.directory / "saved.tar")
    assert SECRET not in archive.read_bytes()
    with tarfile.open(archive) as saved:
        assert [len(image["Layers"]) for image in json.load(saved.extractfile("manifest.json"))] == [2, 1]


@pytest.mark.parametrize(
    "options",
    [{"tags": ["localhost/other"]}, {"limits": {"cache": "team"}}, {"push": True}, {"no_cache": True}],
    ids=["repository", "team", "push", "no-cache"],
)
async def test_other_builds_neither_make_nor_find_a_patch(node: Node, options: dict[str, Any]) -> None:
    project = write_project(node.context)
    await deploy(node)
    (project / "d").write_text("changed")
    assert await deploy(node) == 1
    assert await deploy(node, **options) == 0


async def test_an_unchanged_deployment_keeps_its_image_until_a_build_without_the_cache(node: Node) -> None:
    project = write_project(node.context)
    await deploy(node)
    (project / "d").write_text("changed")
    patched = await node.build(WHOLE, "", patch_layers=True)
    assert await count_patches(node.images, (await node.build(WHOLE, "")).image_id) == 0
    node.restart()
    again = await node.build(WHOLE, "", patch_layers=True)
    assert (again.image_id, again.executed) == (patched.image_id, [])
    fresh = await node.build(WHOLE, "", no_cache=True)
    node.restart()
    assert (await node.build(WHOLE, "", patch_layers=True)).image_id == fresh.image_id


async def test_a_patch_takes_its_owner_and_destination_from_the_layers_below_its_base(node: Node) -> None:
    project = write_project(node.context)
    for directory, uid in ((node.context / "below", 5), (project, 6)):
        (directory / "etc").mkdir()
        (directory / "etc/passwd").write_text(f"web:x:{uid}:{uid}::/:/bin/sh\n")
    (node.context / "below/here").symlink_to("/")
    (project / "here").symlink_to("/a")
    text = "FROM scratch\nCOPY below /\nCOPY --chown=web project /here\n"
    await deploy(node, text)
    (project / "d").write_text("changed")
    assert await deploy(node, text) == 1
    assert (await node.files())["d"][1:] == (5, b"changed")


async def test_a_deleted_file_uncovers_that_of_the_layer_below(node: Node) -> None:
    project = write_project(node.context)
    await deploy(node, DOCKERFILES[0])
    (project / "a/a").unlink()
    assert await deploy(node, DOCKERFILES[0]) == 0
    assert (await node.files())["app/a/a"][2] == b"below/a/a"


async def test_a_step_gets_a_whole_layer_if_a_patch_is_not_possible(node: Node, monkeypatch) -> None:
    project = write_project(node.context)
    await deploy(node)
    next(node.directory.glob("state/build-cache/*/listing")).write_text('{"damaged')
    (project / "d").write_text("1")
    assert await deploy(node) == 0
    (project / "d").write_text("2")
    assert await deploy(node) == 1
    monkeypatch.setattr(execution, "MAX_LAYERS", 1)
    assert await deploy(node) == 0


async def test_the_files_of_a_removed_image_go_if_a_power_cut_brought_them_back(node: Node) -> None:
    write_project(node.context)
    await deploy(node)
    layers = await node.images.storage.intact_layers()
    for listing in (layers.image_list, layers.layer_list):  # only these are synced at once
        listing.write_text("[]")
    node.restart()
    await node.images.storage.intact_layers()
    await node.images.prune(every=True)
    assert bytes_in(node.directory / "state") < 50_000


# ---------------------------------------------------------------------------------------------------- random histories


def change(project: Path, chance: random.Random, *, may_delete: bool) -> None:
    """One edit, deletion, rename, mode, time or link. The names repeat, so files and directories replace each other."""
    paths = sorted(path for path in project.rglob("*") if path.name != "large")
    directories = [project, *(path for path in paths if path.is_dir() and not path.is_symlink())]
    new = chance.choice(directories) / chance.choice(["a", "b", "c", "d", "é" * 60])
    old = chance.choice(paths)
    kind = chance.choice(["file", "file", "directory", "delete", "rename", "mode", "time", "symlink", "link", "pipe"])
    if kind == "time":
        os.utime(old, (9, 9), follow_symlinks=False)
        return
    if kind == "mode":
        if not old.is_symlink():
            old.chmod(chance.choice([0o700, 0o2755, 0o4711]))
        return
    replaced = old if kind == "delete" else new
    if replaced in (project / "a", project / "a/a"):  # the layer below has them too, and COPY cannot change their types
        return
    is_edit = kind == "file" and new.is_file() and not new.is_symlink()
    if not may_delete and not is_edit and (kind == "rename" or replaced in paths):
        return
    if replaced in directories:
        shutil.rmtree(replaced)
    else:
        replaced.unlink(missing_ok=True)
    with contextlib.suppress(OSError):  # such as a rename into itself
        if kind == "file":
            new.write_bytes(chance.randbytes(chance.choice([0, 4, 4, 700])))
        elif kind == "directory":
            new.mkdir()
            (new / "a").write_text("inside")
        elif kind == "rename" and old != project / "a":
            old.rename(new)
        elif kind == "symlink":
            new.symlink_to(chance.choice(["b", "../d", "missing"]))
        elif kind == "link" and old.is_file() and not old.is_symlink():
            new.hardlink_to(old)
        elif kind == "pipe":
            os.mkfifo(new)


class Hosts(Swarm):
    """A builder and a receiver on one disk. Each boot gives them new names and run directories."""

    boots = 0

    def store(self, name: str) -> BuildahImages:
        state, own = self.base / "disk" / name.partition("-")[0], self.base / name
        return BuildahImages(state, own / "run", own / "tls", cgroup_parent=f"/{self.base.name}")

    async def boot(self) -> None:
        await Disk(self.base / "disk").cut_power()
        await Disk(self.base / "disk").mount()
        expose_missing_syncs(self.base / "disk")
        self.boots += 1
        self.builder = await self.node(f"builder-{self.boots}")
        self.receiver = await self.node(f"receiver-{self.boots}")

    async def received(self, image_id: str) -> Files:
        digest = self.world.publish("app:1", [f"builder-{self.boots}"], 4 << 20, **{NATIVE: image_id})
        self.world.add_task(f"receiver-{self.boots}", digest)
        return await files_of(self.receiver, "app:1", digest)


@pytest.fixture
async def swarm(base: Path) -> AsyncIterator[Hosts]:
    async with contextlib.AsyncExitStack() as stack:
        made = Hosts(base, stack)
        await made.start()
        await made.boot()
        yield made
    cgroups.remove_parent(cgroups.hierarchies(), f"/{base.name}")


@pytest.fixture(scope="module")
def docker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[docker26.Client, str]]:
    """Yields Docker and a registry's address. A second registry serves the same files in Docker's own network."""
    directory = tmp_path_factory.mktemp("registry")
    with contextlib.ExitStack() as stack:
        registry = registries.start(directory, None)
        stack.callback(registry.stop)
        client = stack.enter_context(docker26.daemon())
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(client.host.removeprefix("unix://"))
            (pid,) = struct.unpack("i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 4))
        words = ["docker-registry", "serve", str(directory / "registry.yml")]
        inside = hosts.spawn(words, namespace=Path(f"/proc/{pid}/ns/net"), log=directory / "inside.log")
        stack.callback(inside.wait)
        stack.callback(inside.kill)
        listening = ["nsenter", f"--net=/proc/{pid}/ns/net", "ss", "--listening", "--tcp", "--numeric"]
        eventually(lambda: registry.address in subprocess.check_output(listening, text=True))
        yield client, registry.address


async def pulled_by_docker(images: BuildahImages, docker: tuple[docker26.Client, str]) -> Files:
    client, name = docker[0], f"{docker[1]}/app:1"
    await images.tag(TAG, name)
    async for _ in images.push(name):
        pass
    client("pull", name)
    assert PATCH not in client("history", "--no-trunc", name)
    return described(client.run("export", client("create", "--network=none", name, "none")).stdout)


def with_kept_times(clean: Files, before: Files, found: Files) -> Files:
    """The files of a clean build. Those that are the same as `before` may have kept their time."""
    wanted = dict(clean)
    for name, old in before.items():
        if name in clean and found.get(name) == old:
            wanted[name] = (*clean[name][:TIME], old[TIME], *clean[name][TIME + 1 :])
    return wanted


@pytest.mark.parametrize(("history", "ignore_times"), [(0, False), (13, False), (0, True), (13, True)])
async def test_each_image_equals_a_clean_build_after_any_changes_and_power_cuts(
    swarm: Hosts, base: Path, docker: tuple[docker26.Client, str], history: int, ignore_times: bool
) -> None:
    chance, clean = random.Random(history), Node(base)
    project, patched = write_project(clean.context), 0
    clean.write(DOCKERFILES[history % 2], "")
    options = {"tags": [TAG], "patch_layers": True, "ignore_times": ignore_times}
    before: Files = {}
    for number in range(ROUNDS):
        for _ in range(chance.randint(1, 5)):
            change(project, chance, may_delete=number % 4 == 0)  # a deletion gives no patch
        (project / "version").unlink(missing_ok=True)
        (project / "version").write_text(str(number))  # a change of times alone would be a cached build
        if ignore_times:
            check_out(project, 100 + number)
        await build_with(clean.images, clean.context, tags=[TAG], no_cache=True)
        wanted, cut = await files_of(clean.images), chance.choice(["during", "after", "after a sync", "", "", ""])
        if cut == "during":
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(chance.uniform(0, 0.1)):
                    await build_with(swarm.builder, clean.context, **options)
            await swarm.boot()
        built = await build_with(swarm.builder, clean.context, **options)
        if ignore_times:
            wanted = before = with_kept_times(wanted, before, await files_of(swarm.builder))
        assert await swarm.received(built.image_id) == wanted, f"round {number}"
        if cut != "after":
            await swarm.builder.builder.tidy()
        if cut.startswith("after"):
            await swarm.boot()
            assert await files_of(swarm.receiver, "app:1", built.image_id) == wanted, f"round {number}"
        assert await files_of(swarm.builder) == wanted, f"round {number}"
        if await count_patches(swarm.builder, built.image_id):
            patched += 1
            if patched % 4 == 2:
                assert await pulled_by_docker(swarm.builder, docker) == wanted, f"round {number}"
    assert patched >= 4

    for images in (swarm.builder, swarm.receiver):
        await images.builder.tidy()
        await images.prune(every=True)
    assert bytes_in(base / "disk") < 50_000
