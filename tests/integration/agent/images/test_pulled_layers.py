"""Pulls from a small registry into a real store: what a pull checks, and which work it leaves out."""

import asyncio
import gzip
import json
import lzma
import os
import threading
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import contextmanager, suppress
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition, InternalError, NotFound, SwarmError
from swarm.images.documents import MANIFEST, manifest_of
from swarm.v1.types_pb2 import LoginSpec

from agent.images.incoming import download
from agent.images.storage import layer_archives
from agent.images.store import BuildahImages
from tests.support.image_archives import SmallImage, digest, tar_of
from tests.support.images.fake_registry import Asked, Reply, basic, site
from tests.support.images.small_layers import BASE, EMPTY, OTHER, images

__all__ = ["images"]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.root,
]
IMAGE = SmallImage([BASE, EMPTY, EMPTY, BASE])


def replies_for(config: bytes, *layers: bytes) -> dict[str, Reply]:
    blobs = {digest(each): each for each in (config, *layers)}
    sizes = {key: len(each) for key, each in blobs.items()}
    manifest = json.dumps(manifest_of(config, list(map(digest, layers)), sizes)).encode()
    tagged = Reply(body=manifest, headers=(("Content-Type", MANIFEST),))
    return {key: Reply(body=each) for key, each in blobs.items()} | {"latest": tagged, digest(manifest): tagged}


@contextmanager
def serving(replies: dict[str, Reply]) -> Iterator[str]:
    """Yields the image's name."""
    with site(lambda asked: replies.get(asked.path.rpartition("/")[2], Reply())) as registry:
        yield f"{registry.address}/web"


async def pulled(images: BuildahImages, name: str, *, verify: bool = False) -> str:
    return [line async for line in images.pull(name, verify=verify)][-1]


@pytest.mark.parametrize("config", [IMAGE.config, b'{"manifests": []}'], ids=["other layers", "an index"])
async def test_an_id_means_only_the_layers_of_its_configuration(images: BuildahImages, config: bytes) -> None:
    with serving(replies_for(config, OTHER)) as name:
        with pytest.raises(FailedPrecondition, match=r"layers do not match|no variant"):
            await images.ensure(name)
        with pytest.raises(FailedPrecondition, match=r"layers do not match|no variant"):
            await pulled(images, name)
    assert not await images.images(nameless=True)
    with serving(replies_for(IMAGE.config, *IMAGE.layers)) as name:
        assert (await images.ensure(name)).id == IMAGE.id


async def test_first_uses_of_one_image_at_the_same_time_all_get_it(images: BuildahImages) -> None:
    """Two users pull, a task needs the image, and a container is created as soon as the image can be found."""

    async def created(name: str) -> str:
        async with asyncio.timeout(60):
            while True:
                with suppress(NotFound):
                    image = (await images.inspect(name)).image
                    break
                await asyncio.sleep(0.001)
        assert (await images.mount("container", image) / "a").read_bytes() == b"1"
        return image.id

    with serving(replies_for(IMAGE.config, *IMAGE.layers)) as name:
        uses = images.ensure(name), pulled(images, name), pulled(images, name), created(name)
        of_task, *ids = await asyncio.gather(*uses)
    assert {of_task.id, *ids} == {IMAGE.id}


async def test_a_pull_starts_no_program_and_a_moved_tag_is_noticed_at_once(
    images: BuildahImages, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = SmallImage([BASE]), SmallImage([BASE, OTHER])
    monkeypatch.setattr(images.storage.buildah, "lines", buildah := Mock(wraps=images.storage.buildah.lines))
    monkeypatch.setattr(layer_archives, "parts", reading := Mock(wraps=layer_archives.parts))
    with serving(replies := replies_for(first.config, BASE)) as name:
        assert [await pulled(images, name) for _ in range(3)] == [first.id] * 3
        replies |= replies_for(second.config, *second.layers)
        assert await pulled(images, name) == second.id
        await images.tag(first.id, name)
        assert await pulled(images, name) == second.id, "the name meant another image here"
    assert not buildah.called and not reading.called


@pytest.mark.parametrize("is_known", [False, True])
async def test_a_pull_repairs_a_layer_on_request_or_if_the_damage_is_known(
    images: BuildahImages, is_known: bool
) -> None:
    with serving(replies_for(SmallImage([BASE]).config, BASE)) as name:
        await pulled(images, name)
        layers, _ = await images.storage.open()
        (file := layers.own_files(layers.with_diff_id(digest(BASE))) / "a").write_text("9")
        await pulled(images, name)
        assert file.read_text() == "9"
        if is_known:
            with pytest.raises(InternalError, match="damaged"):
                list(layer_archives.read_layer(layers, digest(BASE)))
        await pulled(images, name, verify=not is_known)
    assert file.read_text() == "1" and not layers.suspects


async def test_the_registry_tells_the_size_of_a_manifest(images: BuildahImages) -> None:
    with serving(replies := replies_for(IMAGE.config, *IMAGE.layers)) as name:
        manifest = replies["latest"].body
        assert await images.manifest_size(name, digest(manifest)) == len(manifest)
        assert await images.manifest_size(name, digest(b"unknown")) == 0


def key_of(asked: Asked) -> str:
    return asked.path.rpartition("/")[2]


async def leftovers(images: BuildahImages) -> list[object]:
    layers, _ = await images.storage.open()
    return [*layers.records(), *layers.sizes(), *images.storage.buildah.temporary.iterdir()]


@pytest.mark.parametrize("in_process", [False, True])
@pytest.mark.parametrize(
    ("compress", "end", "needs_buildah"),
    [(gzip.compress, b"", False), (zstd.compress, b"", False), (lzma.compress, b"", True), (gzip.compress, b"x", True)],
    ids=["gzip", "zstd", "xz", "unusual archive"],
)
async def test_buildah_gets_only_the_formats_that_we_do_not_read(
    images: BuildahImages,
    monkeypatch: pytest.MonkeyPatch,
    compress: Callable[[bytes], bytes],
    end: bytes,
    *,
    needs_buildah: bool,
    in_process: bool,
) -> None:
    monkeypatch.setattr(download, "MIN_BYTES_FOR_PROCESS", 0 if in_process else 1 << 30)
    monkeypatch.setattr(images.storage.buildah, "lines", buildah := Mock(wraps=images.storage.buildah.lines))
    image = SmallImage([BASE, EMPTY, tar_of({"b": b"3"}) + end, EMPTY, OTHER])
    with serving(replies := replies_for(image.config, *map(compress, image.layers))) as name:
        found = await images.ensure(name)
    root = await images.mount("task", found)
    assert {path.name: path.read_text() for path in root.iterdir()} == {"a": "2", "b": "3"}
    assert (found.digest, buildah.called) == (digest(replies["latest"].body), needs_buildah)
    assert [each.names for each in await images.images()] == [(f"{name}:latest",)]


async def test_a_stored_layer_is_reused_from_any_repository_and_position(images: BuildahImages) -> None:
    with serving(replies_for(SmallImage([BASE, OTHER]).config, BASE, OTHER)) as name:
        await images.ensure(name)
    image = SmallImage([BASE, new := tar_of({"b": b"3"}), OTHER])
    replies = replies_for(image.config, *image.layers) | dict.fromkeys(map(digest, (BASE, OTHER)), Reply(404))
    with serving(replies) as name:
        said = [line async for line in images.pull(name)]
    assert [line for line in said if "blob" in line and "skipped" not in line] == [f"Copying blob {digest(new)}"]
    assert (await images.mount("task", await images.require(name)) / "a").read_text() == "2"


async def test_layers_arrive_at_the_same_time_and_a_cancelled_pull_leaves_nothing(images: BuildahImages) -> None:
    image = SmallImage([tar_of({"a": bytes([number])}) for number in range(2 * download.MAX_LAYERS_AT_ONCE)])
    replies, stalled = replies_for(image.config, *image.layers), set(map(digest, image.layers[1:]))
    all_asked, over = threading.Barrier(download.MAX_LAYERS_AT_ONCE + 1), threading.Event()

    def answer(asked: Asked) -> Reply:
        if key_of(asked) in stalled:
            all_asked.wait(60)
            over.wait(60)
        return replies[key_of(asked)]

    with site(answer) as registry:
        pull = asyncio.create_task(pulled(images, f"{registry.address}/web"))
        await asyncio.to_thread(all_asked.wait, 60)
        pull.cancel()
        await asyncio.wait([pull])
        over.set()
        assert sum(key_of(asked) in stalled for asked in registry.asked) == download.MAX_LAYERS_AT_ONCE
    assert pull.cancelled() and not await leftovers(images)


@pytest.mark.parametrize("wrong", [Reply(404), Reply(body=BASE)], ids=["missing", "other bytes"])
async def test_a_failed_pull_leaves_nothing_and_is_not_handed_to_buildah(
    images: BuildahImages, monkeypatch: pytest.MonkeyPatch, wrong: Reply
) -> None:
    monkeypatch.setattr(images.storage.buildah, "lines", buildah := Mock())
    replies = replies_for(SmallImage([BASE, OTHER]).config, BASE, OTHER) | {digest(OTHER): wrong}
    with serving(replies) as name, pytest.raises(SwarmError, match=f"image {name}"):
        await pulled(images, name)
    assert not buildah.called and not await leftovers(images)


async def test_a_layer_that_is_no_archive_leaves_nothing(images: BuildahImages) -> None:
    image = SmallImage([BASE, b"no archive" * 100])
    with serving(replies_for(image.config, *image.layers)) as name, pytest.raises(SwarmError, match=f"image {name}"):
        await pulled(images, name)
    assert not await leftovers(images)


@pytest.mark.parametrize("has_ranges", [True, False])
async def test_a_broken_download_continues(images: BuildahImages, has_ranges: bool) -> None:
    image = SmallImage([layer := tar_of({"a": os.urandom(3 << 20)})])
    replies = replies_for(image.config, layer) | {digest(layer): Reply(body=layer, breaks_after=2 << 20)}

    def answer(asked: Asked) -> Reply:
        if not asked.range:
            return replies[key_of(asked)]
        return Reply(206, layer[int(asked.range.strip("bytes=-")) :]) if has_ranges else Reply(body=layer)

    with site(answer) as registry:
        *said, found = [line async for line in images.pull(f"{registry.address}/web")]
    assert found == image.id and sum(line.endswith("; trying again") for line in said) == 1


async def test_a_hidden_image_comes_from_a_server_that_never_sees_the_login(images: BuildahImages) -> None:
    def answer(asked: Asked) -> Reply:
        if asked.path == "/v2/":
            return Reply(401, headers=(("WWW-Authenticate", 'Basic realm="test"'),))
        if asked.authorization != basic("ann", "sesame"):
            return Reply(404)
        return Reply(307, headers=(("Location", f"http://{content.address}{asked.path}"),))

    replies = replies_for(IMAGE.config, *IMAGE.layers)
    with site(lambda asked: replies[key_of(asked)]) as content, site(answer) as registry:
        images.logins.use([LoginSpec(name=registry.address, username="ann", password="sesame")])
        assert await pulled(images, f"{registry.address}/web") == IMAGE.id
    assert {asked.authorization for asked in content.asked} == {""}
