"""Real buildah pulls from a small registry: what a pull checks, and which work it leaves out."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition, InternalError, NotFound
from swarm.images.documents import MANIFEST, manifest_of

from agent.host.mounting import unmount_below
from agent.images.storage import layer_archives
from agent.images.store import BuildahImages
from tests.support.image_archives import SmallImage, digest, tar_of
from tests.unit.agent.images.registry.test_lookups import Reply, site

pytestmark = [
    pytest.mark.slow,
    pytest.mark.root,
]
BASE, EMPTY, OTHER = tar_of({"a": b"1"}), bytes(1024), tar_of({"a": b"2"})
IMAGE = SmallImage([BASE, EMPTY, EMPTY, BASE])


@pytest.fixture
def images(tmp_path: Path) -> Iterator[BuildahImages]:
    yield BuildahImages(tmp_path / "state", tmp_path / "run", tmp_path / "tls")
    unmount_below(tmp_path)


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
        with pytest.raises(FailedPrecondition, match="layers do not match"):
            await images.ensure(name)
        with pytest.raises(FailedPrecondition, match="layers do not match"):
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


async def test_an_unchanged_pull_starts_no_program_and_a_moved_tag_is_noticed_at_once(
    images: BuildahImages, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = SmallImage([BASE]), SmallImage([BASE, OTHER])
    monkeypatch.setattr(images.storage.buildah, "lines", buildah := Mock(wraps=images.storage.buildah.lines))
    monkeypatch.setattr(layer_archives, "parts", reading := Mock(wraps=layer_archives.parts))
    with serving(replies := replies_for(first.config, BASE)) as name:
        assert [await pulled(images, name) for _ in range(3)] == [first.id] * 3 and buildah.call_count == 1
        replies |= replies_for(second.config, *second.layers)
        assert await pulled(images, name) == second.id
        await images.tag(first.id, name)
        assert await pulled(images, name) == second.id, "the name meant another image here"
    assert buildah.call_count == 3 and not reading.called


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
