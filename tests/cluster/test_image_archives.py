"""Images travel between an image store, a real Docker 26 and a registry, and stay the same."""

import gzip
import io
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.basics.errors import NotFound
from swarm.images.documents import digest_of

from agent.images.storage.importing import ImageParts, add_image
from agent.images.store import BuildahImages
from tests.support import docker26
from tests.support.image_archives import save
from tests.support.images.registry import Authority, Registry
from tests.support.images.stores import NEEDS_BUILDAH, authority, lines, registry, store

__all__ = ["authority", "registry"]

pytestmark = [pytest.mark.cluster, NEEDS_BUILDAH]

NAMES = ("app:1", "app:2", "app:latest")
SETTINGS = {
    "Healthcheck": {"Test": ["CMD", "true"], "Retries": 2},
    "OnBuild": ["RUN true"],
    "Shell": ["/bin/ash", "-c"],
}


@pytest.fixture(scope="module")
def docker() -> Iterator[docker26.Client]:
    with docker26.daemon() as client:
        yield client


async def add(images: BuildahImages, directory: Path, files: list[str], *names: str) -> str:
    """Stores an image that has a layer for each file."""
    archives = {}
    diff_ids = []
    for name in files:
        with tarfile.open(directory / f"{name}.layer", "w") as layer:
            member = tarfile.TarInfo(name)
            member.size = len(name)
            layer.addfile(member, io.BytesIO(name.encode()))
        diff_ids.append(digest_of((directory / f"{name}.layer").read_bytes()))
        archives[diff_ids[-1]] = directory / f"{name}.layer"
    rootfs = {"type": "layers", "diff_ids": diff_ids}
    config = {"architecture": "amd64", "os": "linux", "config": SETTINGS, "rootfs": rootfs}
    references = [images.storage.reference(name) for name in names]
    return await add_image(images.storage, ImageParts(json.dumps(config).encode(), archives), references)


async def test_images_keep_ids_and_names_on_the_way_through_docker(
    base: Path, authority: Authority, registry: Registry, docker: docker26.Client
) -> None:
    one, two = store(base, "a", authority, registry), store(base, "b", authority)
    first = await add(one, base, ["a", "b", "a"], "app:1", "app:latest", "application:1")
    second, nameless = await add(one, base, ["a", "c"], "app:2"), await add(one, base, ["d"])
    await save(one, ["app", "app:2", nameless[7:11]], base / "ours.tar")
    docker("load", "--input", base / "ours.tar")
    assert sorted(docker("images", "--format", "{{.Repository}}:{{.Tag}}").split()) == ["<none>:<none>", *NAMES]
    assert docker("inspect", "--format", "{{.Id}}", "app", "app:1", "app:2").split() == [first, first, second]

    docker("save", "--output", base / "theirs.tar", "app", nameless)
    for compress in (bytes, gzip.compress):
        (base / "sent").write_bytes(compress((base / "theirs.tar").read_bytes()))
        assert sorted(await two.load(base / "sent")) == [*NAMES, nameless]
    assert {image.id: {name.rpartition("/")[2] for name in image.names} for image in await two.images()} == {
        first: {"app:1", "app:latest"},
        second: {"app:2"},
    }
    assert (await two.inspect("app")).config == (await two.inspect(nameless)).config == SETTINGS
    with pytest.raises(NotFound):
        await save(one, ["app", "missing"], base / "none.tar")


async def test_an_image_keeps_its_id_and_settings_in_a_registry(
    base: Path, authority: Authority, registry: Registry
) -> None:
    one, two, three = (store(base, name, authority, registry) for name in "abc")
    image = await add(one, base, ["a", "b"], "app:1")
    await lines(one.push("app:1"))
    assert (await two.ensure("app:1")).id == image
    await save(two, ["app:1"], base / "pulled.tar")
    assert await three.load(base / "pulled.tar") == ["app:1"]
    found = await three.inspect("app:1")
    assert (found.image.id, found.config) == (image, SETTINGS)
