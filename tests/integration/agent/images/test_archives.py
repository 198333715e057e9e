"""`load`, `import` and `save` on a real store. The agent unpacks layers itself, and gives the unusual ones to buildah."""

import gzip
import io
import json
import lzma
import random
import tarfile
from compression import zstd
from contextlib import aclosing
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition, InUse, InvalidArgument
from swarm.host import durable

from agent.images import loading
from agent.images.registry import sources
from agent.images.storage import layer_archives
from agent.images.store import BuildahImages
from tests.support.image_archives import SmallImage, classic_archive, containerd_archive, digest, tar_of
from tests.support.images.random_layers import changed, described, files_of, packed
from tests.support.images.small_layers import BASE, EMPTY, OTHER, images

__all__ = ["images"]

pytestmark = [pytest.mark.slow, pytest.mark.root]


@pytest.fixture
def buildah(images: BuildahImages, monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setattr(images.storage.buildah, "lines", runs := Mock(wraps=images.storage.buildah.lines))
    return runs


def sent(images: BuildahImages, content: bytes) -> Path:
    (path := images.directory.parents[1] / "sent.tar").write_bytes(content)
    return path


async def stored(images: BuildahImages, name: str) -> list[bytes]:
    """The archives of the image's layers."""
    layers = await images.storage.intact_layers()
    return [b"".join(layer_archives.read_layer(layers, each)) for each in (await images.inspect(name)).layers]


def with_global_header() -> bytes:
    with tarfile.open(fileobj=(content := io.BytesIO()), mode="w", pax_headers={"comment": "of git"}) as archive:
        archive.addfile(tarfile.TarInfo("file"))
    return content.getvalue()


async def test_many_images_share_their_layers_and_the_changes_of_the_lists(
    images: BuildahImages, buildah: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loading, "STEP", 4)
    monkeypatch.setattr(durable, "write_atomically", written := Mock(wraps=durable.write_atomically))
    many = {f"web:{n}": SmallImage([BASE, EMPTY, tar_of({"n": bytes([n])}), EMPTY]) for n in range(6)}
    many |= {"same:1": many["web:5"], "bare:1": SmallImage([])}
    assert await images.load(sent(images, classic_archive(many))) == list(many)
    assert [call.args[0].name for call in written.call_args_list].count("images.json") == 3 and not buildah.called
    for name, image in many.items():
        assert (await images.inspect(name)).image.id == image.id and await stored(images, name) == image.layers
    assert len((await images.storage.intact_layers()).complete()) == 2 + 6 * 2


@pytest.mark.parametrize("compress", [gzip.compress, zstd.compress])
async def test_layers_may_be_compressed(images: BuildahImages, buildah: Mock, compress) -> None:
    await images.load(sent(images, containerd_archive("web:1", [SmallImage([BASE, OTHER])], compress)))
    assert await stored(images, "web:1") == [BASE, OTHER] and not buildah.called


@pytest.mark.parametrize("seed", range(2))
async def test_a_loaded_layer_has_the_files_that_buildah_would_unpack(
    images: BuildahImages, buildah: Mock, tmp_path: Path, seed: int
) -> None:
    layer = packed(changed({}, random.Random(seed)), ("", "./")[seed], (tarfile.PAX_FORMAT, tarfile.GNU_FORMAT)[seed])
    other = BuildahImages(tmp_path / "other/state", tmp_path / "other/run", tmp_path / "tls")
    await other.add(SmallImage([layer]).config, {digest(layer): sent(images, layer)})
    await images.load(sent(images, classic_archive({"web:1": SmallImage([layer])})))
    assert described(await files_of(images, layer)) == described(await files_of(other, layer))
    assert await stored(images, "web:1") == [layer] and not buildah.called


@pytest.mark.parametrize("unusual", [tar_of({"a": b"1", "/a": b"2"}), BASE[:1024]], ids=["replaced file", "no end"])
async def test_buildah_unpacks_an_unusual_layer_and_others_lie_on_it(
    images: BuildahImages, buildah: Mock, unusual: bytes
) -> None:
    both = {"below:1": SmallImage([BASE, unusual]), "above:1": SmallImage([BASE, unusual, tar_of({"b": b"3"})])}
    await images.load(sent(images, classic_archive(both)))
    root = await images.mount("c", await images.require("above:1"))
    assert {path.name for path in root.iterdir()} == {"a", "b"} and buildah.call_count == 1


@pytest.mark.parametrize("content", [OTHER, b"no tar file", gzip.compress(BASE)[:-20]], ids=["other", "text", "cut"])
async def test_a_layer_must_match_its_digest(images: BuildahImages, content: bytes) -> None:
    listed = json.dumps([{"Config": "config", "RepoTags": ["web:1"], "Layers": ["layer"]}]).encode()
    archive = tar_of({"config": SmallImage([BASE]).config, "layer": content, "manifest.json": listed})
    with pytest.raises(InvalidArgument, match="not an image archive: it is damaged"):
        await images.load(sent(images, archive))
    assert not await images.images(nameless=True) and not (await images.storage.intact_layers()).complete()


async def test_the_hosts_policy_applies_to_archives(
    images: BuildahImages, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sources, "user_home", lambda: tmp_path)
    (policy := tmp_path / sources.USER_CONFIGURATION / "policy.json").parent.mkdir(parents=True)
    policy.write_text(json.dumps({"default": [{"type": "reject"}]}))
    archive = sent(images, classic_archive({"web:1": SmallImage([BASE])}))
    with pytest.raises(FailedPrecondition, match="accepts no images from archives"):
        await images.load(archive)
    transports = {"docker-archive": {"": [{"type": "insecureAcceptAnything"}]}}
    policy.write_text(json.dumps({"default": [{"type": "reject"}], "transports": transports}))
    assert await images.load(archive) == ["web:1"]


async def test_an_import_takes_a_plain_archive_as_it_is(images: BuildahImages, buildah: Mock) -> None:
    await images.import_archive(sent(images, gzip.compress(BASE)), "web:1", [])
    assert await stored(images, "web:1") == [BASE] and not buildah.called
    await images.import_archive(sent(images, with_global_header()), "web:2", [])
    assert ((await images.mount("c", await images.require("web:2"))) / "file").is_file()
    await images.import_archive(sent(images, lzma.compress(OTHER)), "web:3", [])
    assert await stored(images, "web:3") == [OTHER]


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "it is empty"),
        (BASE[:600], "truncated"),
        (BASE[:1024] + b"x" * 512, "truncated or damaged"),
        (tar_of({"oci-layout": b"{}", "index.json": b"{}"}), "use `image load`"),
    ],
    ids=["empty", "cut", "damaged", "images"],
)
async def test_an_import_refuses_what_is_no_root_filesystem(images: BuildahImages, content: bytes, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        await images.import_archive(sent(images, content), "web:1", [])


async def test_a_slow_reader_of_a_saved_archive_holds_only_its_image(images: BuildahImages) -> None:
    large = SmallImage([tar_of({"a": bytes(3 << 20)})])
    await images.load(sent(images, classic_archive({"large:1": large, "small:1": SmallImage([BASE])})))
    async with aclosing(images.save(["large:1"])) as pieces:
        assert len(await anext(pieces)) == 1 << 20
        assert len((await images.prune(every=True)).images) == 1
        with pytest.raises(InUse, match="an export"):
            await images.remove("large:1", force=False)
    assert (await images.remove("large:1", force=False)).is_deleted
