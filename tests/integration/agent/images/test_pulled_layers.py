"""Real buildah pulls from a registry whose manifest has other layers than the image's configuration."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.images.documents import MANIFEST, manifest_of

from agent.host.mounting import unmount_below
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


@contextmanager
def served(config: bytes, *layers: bytes) -> Iterator[str]:
    """Yields the image's name."""
    blobs = {digest(each): each for each in (config, *layers)}
    manifest = manifest_of(config, list(map(digest, layers)), {key: len(each) for key, each in blobs.items()})
    replies = {key: Reply(body=each) for key, each in blobs.items()}
    replies["latest"] = Reply(body=json.dumps(manifest).encode(), headers=(("Content-Type", MANIFEST),))
    with site(lambda asked: replies.get(asked.path.rpartition("/")[2], Reply())) as registry:
        yield f"{registry.address}/web"


@pytest.mark.parametrize("config", [IMAGE.config, b'{"manifests": []}'], ids=["other layers", "an index"])
async def test_an_id_means_only_the_layers_of_its_configuration(images: BuildahImages, config: bytes) -> None:
    with served(config, OTHER) as name:
        with pytest.raises(FailedPrecondition, match="layers do not match"):
            await images.ensure(name)
        with pytest.raises(FailedPrecondition, match="layers do not match"):
            _ = [line async for line in images.pull(name)]
    assert not await images.images(nameless=True)
    with served(IMAGE.config, *IMAGE.layers) as name:
        assert (await images.ensure(name)).id == IMAGE.id
