"""Reading the archives of `docker save`."""

import bz2
import gzip
import io
import json
import lzma
import random
from collections.abc import Callable
from compression import zstd

import pytest
from swarm.basics.errors import InvalidArgument

from orchestrator.cli.pushing.archive import open_archive
from tests.support.image_archives import SmallImage, classic_archive, containerd_archive, tar_of

BASE, APP = tar_of({"base": b"b" * (3 << 20)}), tar_of({"app": b"a"})


def contents(data: bytes) -> dict[str, tuple[set[str], list[bytes]]]:
    """The names and layers of each image, by id."""
    with open_archive(io.BytesIO(data), "web.tar") as archive:
        return {
            image.id: (set(image.names), [b"".join(archive.layer(image, each)) for each in image.details.diff_ids])
            for image in archive.images()
        }


@pytest.mark.parametrize("compress", [bytes, gzip.compress, zstd.compress, bz2.compress, lzma.compress])
def test_a_classic_archive_may_be_compressed_and_links_equal_layers(compress: Callable[[bytes], bytes]) -> None:
    web, base = SmallImage([BASE, APP, APP]), SmallImage([BASE])
    assert contents(compress(classic_archive({"web:1": web, "": base}))) == {
        web.id: ({"web:1"}, [BASE, APP, APP]),
        base.id: (set(), [BASE]),
    }


@pytest.mark.parametrize("compress", [bytes, gzip.compress, zstd.compress])
def test_the_containerd_store_saves_all_platforms_that_it_has(compress: Callable[[bytes], bytes]) -> None:
    intel, arm = SmallImage([BASE, APP]), SmallImage([APP], "arm64")
    assert contents(containerd_archive("web:1", [intel, arm], compress)) == {
        intel.id: ({"web:1", "docker.io/library/web:1"}, [BASE, APP]),
        arm.id: ({"docker.io/library/web:1"}, [APP]),
    }


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "it is empty"),
        (b"FROM scratch\n" * 99, "not a tar file"),
        (classic_archive({"web": SmallImage([BASE])})[: 1 << 20], "truncated"),
        (gzip.compress(classic_archive({"web": SmallImage([APP])}))[:-30], "truncated"),
        (APP, "neither manifest.json nor index.json"),
        (tar_of({"manifest.json": b'{"a": 1}'}), "its list of images is damaged"),
        (tar_of({"manifest.json": b"[" * 100_000}), "its list of images is damaged"),
        (tar_of({"manifest.json": b" " * (4 << 20)}), "larger than 3 MiB"),
        (tar_of({"manifest.json": json.dumps([{"Config": "gone.json"}]).encode()}), "no complete image"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_other_files_get_one_sentence(data: bytes, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=rf"web\.tar is not an archive of images: .*{reason}.*`docker save`"):
        contents(data)


def test_damage_anywhere_is_refused_or_left_to_the_digests() -> None:
    rng, refused = random.Random(1), 0
    whole = containerd_archive("web:1", [SmallImage([APP])], lambda layer: gzip.compress(layer, mtime=0))
    used = [place for place, byte in enumerate(whole) if byte]
    for _ in range(400):
        damaged = bytearray(whole)
        damaged[rng.choice(used)] = rng.randrange(256)
        try:
            contents(bytes(damaged))
        except InvalidArgument:
            refused += 1
    assert refused > 100
