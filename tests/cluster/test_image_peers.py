"""Real image stores send images to each other over mutual TLS on loopback, as the real tracker advises."""

import asyncio
import contextlib
import http.client
import json
import os
import re
import shutil
import subprocess
import threading
from functools import partial

import pytest
from swarm.basics.errors import InternalError, InUse, PermissionDenied, ResourceExhausted, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.images.documents import digest_of
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer
from swarm.v1.image_peers_pb2 import FetchImageRequest
from swarm.v1.image_peers_pb2_grpc import ImagePeersStub
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, TASK_STATE_RUNNING, LoginSpec

from agent.images.peers.acquisition import TooSlow
from agent.images.peers.receiving import Limits
from agent.images.storage import layer_archives
from agent.images.storage.usage import sharing
from agent.images.store import BuildahImages
from agent.services.image_peers import MAX_UPLOADS_TO_ONE
from orchestrator.api.forwarding.channels import agent_address
from orchestrator.api.images.tracker import permitted
from orchestrator.core.store import Remove, kinds
from tests.support.images import registry as registries
from tests.support.images.peers import BASE, NATIVE, OTHER, TOP, Swarm, layer, sending, swarm
from tests.support.images.stores import NEEDS_BUILDAH, lines
from tests.support.waiting import until

__all__ = ["sending", "swarm"]

pytestmark = NEEDS_BUILDAH


class Pause:
    """A filter for `sending` that stops after the first piece, until the context ends."""

    def __init__(self) -> None:
        self._reached, self._resumed = threading.Event(), threading.Event()

    def __call__(self, _, pieces):
        yield next(pieces)
        self._reached.set()
        self._resumed.wait(60)
        yield from pieces

    async def __aenter__(self) -> None:
        assert await asyncio.to_thread(self._reached.wait, 60)

    async def __aexit__(self, *_) -> None:
        self._resumed.set()


@pytest.mark.essential
async def test_a_node_fetches_only_missing_layers_and_serves_the_image_on(swarm: Swarm, sending) -> None:
    digest, (a,) = await swarm.published("a")
    b, c = await swarm.needing("b", digest), await swarm.needing("c", digest)
    await swarm.add(b, "other", BASE, OTHER)
    sent = []
    sending["a"] = lambda diff_id, pieces: sent.append(diff_id) or pieces
    image = await b.ensure("web:1", digest, own=True)
    assert (image.id, sent, b.peers.sources) == (digest, [digest_of(TOP)], {"peer": 1})

    await a.remove("web:1", force=False)
    root = await c.mount("task", await c.ensure("web:1", digest, own=True))
    assert (root / "version").read_text() == "one" and (root / "link").stat().st_size == 3 << 20
    assert not (root / "gone").exists() and (root / "caf\udce9").read_text() == "2"
    assert [(each.names, each.digest) for each in await swarm.store("c").images()] == [
        ((f"docker.io/library/web@{digest}",), digest)
    ]
    assert not list((swarm.base / "c/state").glob("images-[tp]*/*"))


async def test_a_fetched_image_outlives_a_tag_and_goes_with_its_last_name(swarm: Swarm) -> None:
    image_id, (a,) = await swarm.published("a")
    index = swarm.world.publish("multi:1", ["a"], **{NATIVE: image_id, "riscv64": f"sha256:{'2' * 64}"})
    swarm.world.add_task("a", index)
    b = await swarm.needing("b", index)
    for images in (b, a):
        assert (await images.ensure("multi:1", index, own=True)).id == image_id
    assert (a.peers.sources, b.peers.sources) == ({"store": 1}, {"peer": 1})
    await a.remove("web:1", force=False)
    assert (await swarm.store("a").inspect(f"multi@{index}")).image.digest == index
    await b.tag(image_id, "mine")
    for images in (a, b):
        await images.remove(f"multi@{index}", force=False)
    assert await a.images(nameless=True) == [] and swarm.leftovers("a") == []
    assert [each.names for each in await b.images()] == [("docker.io/library/mine:latest",)]


@pytest.mark.parametrize(
    "lie",
    [
        lambda _, pieces: (piece.swapcase() for piece in pieces),
        lambda _, pieces: (piece + b"more" for piece in pieces),
        lambda _, pieces: (piece[:-1] for piece in pieces),
    ],
    ids=["other bytes", "too many", "too few"],
)
async def test_a_lying_peer_is_skipped(swarm: Swarm, sending, lie) -> None:
    digest, _ = await swarm.published("honest", "liar")
    asked = []
    sending["liar"] = lambda *arguments: asked.append(True) or lie(*arguments)
    b = await swarm.needing("b", digest)
    root = await b.mount("task", await b.ensure("web:1", digest, own=True))
    assert asked and (root / "big").read_bytes() in BASE


async def test_a_holder_that_stops_in_mid_transfer_is_replaced(swarm: Swarm, sending) -> None:
    digest, _ = await swarm.published("other", "dying")
    b, pause = await swarm.needing("b", digest), Pause()
    sending["dying"] = pause
    getting = asyncio.create_task(b.ensure("web:1", digest, own=True))
    async with pause:
        stopping = asyncio.create_task(swarm.servers["dying"].stop(0))
        assert (await getting).id == digest
    await stopping


async def test_a_cancelled_transfer_stores_nothing_and_its_image_is_not_pruned_meanwhile(swarm: Swarm, sending) -> None:
    digest, (a,) = await swarm.published("a")
    b, pause = await swarm.needing("b", digest), Pause()
    sending["a"] = pause
    getting = asyncio.create_task(b.ensure("web:1", digest, own=True))
    async with pause:
        with pytest.raises(InUse):
            async with a.storage.prune_lock.exclusive(0.1):
                pass
        with pytest.raises(TooSlow):
            await swarm.download(b, "a", digest, usual=Limits(silence=0.5, rate=1 << 30))
        getting.cancel()
        await asyncio.wait([getting])
    assert swarm.leftovers("b") == []
    async with a.storage.prune_lock.exclusive():
        pass


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_a_transfer_continues_inside_a_file(swarm: Swarm, sending, is_damaged: bool) -> None:
    digest, _ = await swarm.published("a")
    b, pause, sent = await swarm.needing("b", digest), Pause(), list[int]()
    partial_images = swarm.base / "b/state/images-partial"
    sending["a"] = pause
    getting = asyncio.create_task(b.peers.obtain(b.storage.reference(f"web@{digest}"), None, print))
    async with pause:
        await until(lambda: any(each.stat().st_size for each in partial_images.rglob("big")))
        await cancel_and_wait(getting)
    (part,) = partial_images.rglob("big")
    if is_damaged:
        part.write_bytes(bytes(1 << 20))
    sending["a"] = lambda _, pieces: (sent.append(len(piece)) or piece for piece in pieces)
    root = await b.mount("task", await b.ensure("web:1", digest, own=True))
    assert len(content := (root / "big").read_bytes()) == 3 << 20 and content in BASE
    assert sum(sent) >= 3 << 20 if is_damaged else sum(sent) >> 20 == 2
    assert not list(partial_images.iterdir())


async def test_a_holder_limits_the_uploads_to_one_node(swarm: Swarm) -> None:
    digest, _ = await swarm.published("a")
    b, c = await swarm.needing("b", digest), await swarm.needing("c", digest)
    async with open_channel(agent_address(swarm.world.snapshot.nodes.get("a")), b.peers.tls.read(), "a") as channel:
        calls = [ImagePeersStub(channel).Fetch() for _ in range(MAX_UPLOADS_TO_ONE)]
        for call in calls:
            await call.write(FetchImageRequest(digest=digest))
            await call.read()
        with pytest.raises(TooSlow, match="are being served already"):
            await swarm.download(b, "a", digest)
        assert len((await swarm.download(c, "a", digest)).layers) == 2


async def test_a_full_disk_is_noticed_before_the_transfer(swarm: Swarm) -> None:
    digest, _ = await swarm.published("a")
    state = swarm.base / "b/state"
    state.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=3m", "tmpfs", str(state)], check=True)  # noqa: ASYNC221
    b = await swarm.needing("b", digest)
    with pytest.raises(ResourceExhausted, match="not enough space"):
        await b.ensure("web:1", digest, own=True)
    assert swarm.leftovers("b") == []


async def test_a_damaged_layer_is_not_passed_on(swarm: Swarm) -> None:
    digest, (a,) = await swarm.published("a")
    for path in (swarm.base / "a/state/images").rglob("version"):
        path.write_text("bad")
    b = await swarm.needing("b", digest)
    with pytest.raises(Unavailable, match=r"image web:1 is only on nodes .* a did not deliver it .* is damaged"):
        await b.ensure("web:1", digest, own=True)
    assert swarm.leftovers("b") == []
    assert not await a.keep(used=[digest], published=[digest])


async def test_a_removed_image_is_deleted_when_the_swarm_no_longer_needs_it(swarm: Swarm) -> None:
    digest, (a,) = await swarm.published("a")
    await a.keep(used=[digest], published=[digest])
    await a.remove(digest, force=True)
    assert await a.keep(used=[digest], published=[digest]) == {digest}
    assert not await a.keep(used=[], published=[digest])


def forget_checks(images: BuildahImages) -> None:
    """Makes the store one that an earlier release wrote."""
    (images.directory / "swarm-synced").unlink(missing_ok=True)


@pytest.mark.parametrize(
    "emptied", ["overlay/*/diff/big", "overlay/*/link", "overlay/*/lower", "*-layers/*.gz", "*-images/*/=*"]
)
async def test_an_image_that_an_earlier_release_left_damaged_is_fetched_again(swarm: Swarm, emptied: str) -> None:
    digest, _ = await swarm.published("a")
    earlier = swarm.store("b")
    await swarm.add(earlier, "web:1", BASE, TOP)
    files = list(earlier.directory.glob(emptied))
    other = await swarm.add(earlier, "other", OTHER)
    for path in files:
        path.write_bytes(b"")
    forget_checks(earlier)

    b = await swarm.needing("b", digest)
    assert await b.keep(used=[], published=[digest, other]) == {other}
    root = await b.mount("task", await b.ensure("web:1", digest, own=True))
    assert (root / "link").stat().st_size == 3 << 20
    assert await b.keep(used=[], published=[digest]) == {digest}


async def test_a_restarted_holder_notices_that_a_synced_file_is_gone(swarm: Swarm) -> None:
    digest, (a,) = await swarm.published("a")
    assert await swarm.store("a").keep(used=[], published=[digest]) == {digest}
    next(a.directory.rglob("version")).unlink()
    assert not await swarm.store("a").keep(used=[], published=[digest])


async def test_a_pull_repairs_an_image_and_its_running_containers_keep_their_files(swarm: Swarm) -> None:
    digest, _ = await swarm.published("a")
    b = await swarm.needing("b", digest)
    running = await b.mount("running", await b.ensure("web:1", digest, own=True))
    next(b.directory.rglob("version")).write_bytes(bytes(3))

    assert (await lines(b.pull("web:1", verify=True)))[-1] == digest
    assert (await b.mount("new", await b.ensure("web:1")) / "version").read_text() == "one"
    assert len((running / "big").read_bytes()) == 3 << 20
    await b.discard("running")
    assert len(list(b.directory.rglob("big"))) == 1


@pytest.mark.parametrize("name", ["dangling", "blank"])
async def test_a_pull_repairs_a_lost_link_or_empty_file_and_names_what_else_it_removed(swarm: Swarm, name: str) -> None:
    a, data = await swarm.node("a", NODE_ROLE_MANAGER), layer({"dangling": "nowhere", "blank": b""})
    digest = await swarm.add(a, "web:1", data)
    swarm.world.publish("web:1", ["a"], 1, **{NATIVE: digest})
    assert await lines(a.pull("web:1", verify=True)) == ["Got web:1 from the swarm", digest]
    b = await swarm.needing("b", digest)
    await b.ensure("web:1", digest, own=True)
    await swarm.add(b, "localhost/derived:1", data, OTHER)
    next(path for path in b.directory.rglob("*") if path.name == name).unlink()

    said = await lines(b.pull("web:1", verify=True))
    assert any(line.endswith("build them again: localhost/derived:1") for line in said)
    assert os.path.lexists(await b.mount("new", await b.ensure("web:1")) / name)


async def test_layers_that_listed_images_share_count_once(swarm: Swarm) -> None:
    a = swarm.store("a")
    one, two = await swarm.add(a, "one", BASE, TOP), await swarm.add(a, "two", BASE, OTHER)
    assert sharing(await a.images()) == (len(BASE + TOP + OTHER), {one: len(BASE), two: len(BASE)})


async def test_a_damaged_layer_of_an_interrupted_pull_is_not_reused(swarm: Swarm) -> None:
    earlier = swarm.store("a")
    await swarm.add(earlier, "web", OTHER)
    (earlier.directory / "overlay-images/images.json").write_text("[]")
    next(earlier.directory.rglob("version")).write_bytes(b"")
    forget_checks(earlier)

    a = swarm.store("a")
    await swarm.add(a, "localhost/web", OTHER)
    assert (await a.mount("task", await a.ensure("localhost/web")) / "version").read_text() == "two"


@pytest.mark.parametrize(
    "files",
    [
        {"a": b"long", "/a": b"1"},
        {"a/b": b"1", "a": b"2"},
        {".wh.a": b"1", "b": b"2"},
        {"a/b": "c", "a": b""},
        {"a": "b", ".wh.c": b""},
        {},
    ],
)
async def test_a_layer_whose_archive_differs_from_its_files_is_not_damaged(swarm: Swarm, files: dict) -> None:
    a = await swarm.node("a", NODE_ROLE_MANAGER)
    image_id = await swarm.add(a, "web:1", layer(files))
    swarm.world.publish("web:1", ["a"], 1, **{NATIVE: image_id})
    assert (await lines(a.pull("web:1", verify=True)))[-1] == image_id


async def test_links_in_a_layer_do_not_lead_to_files_of_the_host(swarm: Swarm) -> None:
    a, outside, data = await swarm.node("a"), swarm.base / "outside", layer({"inner/file": b"same"})
    await swarm.add(a, "web", data)
    layers, _ = await a.storage.open()
    assert b"".join(layer_archives.read_layer(layers, digest_of(data))) == data
    inner = layers.own_files(layers.with_diff_id(digest_of(data))) / "inner"
    shutil.move(inner, outside)
    inner.symlink_to(outside)
    with pytest.raises(InternalError, match="No such file"):
        list(layer_archives.read_layer(layers, digest_of(data)))


async def test_a_worker_gets_an_image_only_for_a_task_or_an_administrator(swarm: Swarm) -> None:
    digest, _ = await swarm.published("a")
    worker, manager = await swarm.node("w"), await swarm.node("m", NODE_ROLE_MANAGER)
    with pytest.raises(PermissionDenied, match="image pull web:1 --node w"):
        await lines(worker.pull("web:1"))
    with pytest.raises(PermissionDenied, match="only those of its tasks"):
        await worker.ensure("web:1", digest, own=True)
    with pytest.raises(Unavailable, match="node w has no task with this image"):
        await swarm.download(worker, "a", digest)

    assert (await manager.ensure("web:1")).id == digest
    async with permitted(lambda: swarm.channels.to(swarm.manager, "leader"), swarm.world.snapshot.nodes.get("w")):
        *_, progress, result, image_id = await lines(worker.pull("web:1"))
    assert re.fullmatch(r"(3\.\d+MiB) of \1, 3[.\d]*MiB transferred", progress)
    assert (result, image_id) == ("Got web:1 from the swarm", digest)
    assert "docker.io/library/web:1" in (await worker.inspect(digest)).image.names

    removed = await swarm.needing("removed", digest)
    assert len((await swarm.download(removed, "a", digest)).layers) == 2
    swarm.world.apply(Remove(kinds.NODE, "removed"))
    with pytest.raises(Unavailable, match="only nodes of this swarm"):
        await swarm.download(removed, "a", digest)


def put_index(address: str, image: str) -> str:
    """Returns the digest of a new index that lists the manifest with this digest."""

    def ask(method: str, name: str, body: bytes | None, kind: str) -> bytes:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
            connection.request(method, f"/v2/web/manifests/{name}", body, {"Accept": kind, "Content-Type": kind})
            response = connection.getresponse()
            assert response.status < 300
            return response.read()

    kind, index = "application/vnd.oci.image.manifest.v1+json", "application/vnd.oci.image.index.v1+json"
    entry = {"mediaType": kind, "digest": image, "size": len(ask("GET", image, None, kind))}
    entries = [{**entry, "platform": {"os": "linux", "architecture": each}} for each in ("riscv64", NATIVE)]
    body = json.dumps({"schemaVersion": 2, "mediaType": index, "manifests": entries}).encode()
    ask("PUT", "multi", body, index)
    return digest_of(body)


@pytest.mark.parametrize("with_index", [False, True])
async def test_an_outside_image_comes_from_an_idle_node_while_its_registry_is_down(swarm: Swarm, with_index) -> None:
    registry = registries.start(swarm.base / "registry", None)
    name, author, idle = f"{registry.address}/web:1", await swarm.node("author"), await swarm.node("idle")
    try:
        image_id = await swarm.add(author, name, BASE, TOP)
        digest = (await lines(author.push(name)))[-1]
        digest = put_index(registry.address, digest) if with_index else digest
        await author.remove(name, force=False)
        await lines(idle.pull(f"{registry.address}/web:{'multi' if with_index else '1'}"))
    finally:
        registry.stop()
    b, c = await swarm.needing("b", digest), await swarm.needing("c", digest)
    assert (await b.ensure(name, digest)).id == image_id
    await swarm.servers["idle"].stop(0)
    assert (await c.ensure(name, digest)).id == image_id
    details = await swarm.store("c").inspect(f"{name}@{digest}")
    assert details.image.names == (f"{registry.address}/web@{digest}",)
    assert details.image.digest == digest and not details.built_here
    assert len((await c.evict(lambda: False)).images) == 1 and swarm.leftovers("c") == []


async def test_peers_send_a_private_image_only_if_its_registry_accepts_the_credentials(swarm: Swarm) -> None:
    import bcrypt

    (swarm.base / "passwords").write_bytes(b"u:" + bcrypt.hashpw(b"p", bcrypt.gensalt(4)))
    registry = registries.start(swarm.base / "registry", None, password_file=swarm.base / "passwords")

    async def logins(password: str) -> list[LoginSpec]:
        return [LoginSpec(name=registry.address, username="u", password=password)]

    try:
        name, author = f"{registry.address}/web:1", await swarm.node("author")
        await swarm.add(author, name, BASE, TOP)
        digest = (await lines(author.push(name, "dTpw")))[-1]
        first, second = await swarm.node("first"), await swarm.needing("second", digest)
        swarm.world.add_task("first", digest, TASK_STATE_RUNNING)
        await first.ensure(name, digest, partial(logins, "p"))
        downloads = registry.count("GET /v2/web/blobs")
        with pytest.raises(PermissionDenied, match="the registry refused access"):
            await second.ensure(name, digest, partial(logins, "wrong"))
        await second.ensure(name, digest, partial(logins, "p"))
        assert (first.peers.sources, second.peers.sources) == ({"registry": 1}, {"peer": 1})
        assert registry.count("GET /v2/web/blobs") == downloads
    finally:
        registry.stop()


async def test_a_node_pulls_as_before_if_the_managers_are_of_an_earlier_release(swarm: Swarm) -> None:
    registry, earlier = registries.start(swarm.base / "registry", None), RpcServer()
    tls = swarm.authority.node("earlier")
    swarm.manager = f"127.0.0.1:{earlier.listen_tls('127.0.0.1:0', lambda: tls)}"
    await earlier.start()
    try:
        name, author = f"{registry.address}/web:1", await swarm.node("author")
        image_id = await swarm.add(author, name, TOP)
        digest = (await lines(author.push(name)))[-1]
        assert (await (await swarm.needing("b", digest)).ensure(name, digest)).id == image_id
    finally:
        registry.stop()
        await earlier.stop(0)
