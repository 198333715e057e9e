"""The archive of the swarm's own images, when holders fail. `tests/cluster/test_image_pushes.py` has real holders."""

import io
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.rpc.channels import open_local
from swarm.rpc.frames import compressed
from swarm.v1 import types_pb2 as types
from swarm.v1.image_peers_pb2 import FetchImageResponse
from swarm.v1.image_peers_pb2_grpc import ImagePeersServicer, add_ImagePeersServicer_to_server

from orchestrator.api.images.saving import ImageArchive
from orchestrator.cli.pushing.archive import open_archive
from orchestrator.core.store import Create
from tests.support.image_archives import SmallImage, digest
from tests.support.image_world import World

BASE = bytes(range(100))
OLD, NEW, UNUSED = (SmallImage([BASE, version]) for version in (b"old", b"new", b"unused"))


class Holder(ImagePeersServicer):
    """Sends pieces of `size` bytes. It breaks off each layer after `limit` bytes, or sends zeros."""

    def __init__(self, size: int, *, limit: int = 1000, zeros: bool = False) -> None:
        self._size, self._limit, self._zeros = size, limit, zeros

    async def Fetch(self, requests: Any, context: Any) -> AsyncIterator[FetchImageResponse]:
        wanted = (await anext(requests)).digest
        (image,) = (each for each in (OLD, NEW) if each.id == wanted)
        layers = {digest(layer): layer for layer in image.layers}
        yield FetchImageResponse(documents=[image.config], layer_sizes={key: len(layers[key]) for key in layers})
        for layer in map(layers.__getitem__, (await anext(requests)).layers):
            for start in range(0, len(layer), self._size):
                if start >= self._limit:
                    await context.abort(grpc.StatusCode.UNAVAILABLE, "gone")
                piece = layer[start : start + self._size]
                yield FetchImageResponse(piece=compressed(bytes(len(piece)) if self._zeros else piece))


def swarm(old_holders: list[str], new_holders: list[str]) -> World:
    world = World()
    for name in ("w1", "w2"):
        world.add_node(name)
    world.publish("unused:1", ["w1"], amd64=UNUSED.id)
    for name, holders, image in (("web:1", old_holders, OLD), ("web:2", new_holders, NEW)):
        container = {
            "image": name,
            "image_in_swarm": True,
            "image_digest": world.publish(name, holders, amd64=image.id),
        }
        world.apply(Create(types.ServiceRevision(id=name, service_id="web", spec={"task": {"container": container}})))
    return world


async def saved(world: World, directory: Path, **holders: Holder) -> tuple[dict[str, list[bytes]], list[str]]:
    """The layers in the archive by the name of their image, and what was left out."""
    async with AsyncExitStack() as stack:
        for name, holder in holders.items():
            server = grpc.aio.server()
            add_ImagePeersServicer_to_server(holder, server)
            server.add_insecure_port(f"unix:{directory / name}")
            await server.start()
            stack.push_async_callback(server.stop, 0)
        channels = {name: await stack.enter_async_context(open_local(directory / name)) for name in ("w1", "w2")}
        images = ImageArchive(world.snapshot, lambda node: channels[node.id])
        data = b"".join([chunk async for chunk in images.chunks()])
    assert data.count(BASE) == 1
    with open_archive(io.BytesIO(data), "the archive") as archive:
        found = {
            name: [b"".join(archive.layer(image, each)) for each in image.details.diff_ids]
            for image in archive.images()
            for name in image.names
        }
    return found, images.left_out


async def test_another_holder_sends_the_rest_of_a_layer(tmp_path: Path) -> None:
    world = swarm(["w1", "w2"], ["w1", "w2"])
    found = await saved(world, tmp_path, w1=Holder(10, limit=30), w2=Holder(7))
    assert found == ({"web:1": OLD.layers, "web:2": NEW.layers}, [])


@pytest.mark.parametrize(("is_down", "reason"), [(True, "no node that holds it is ready"), (False, 'node "w1": ')])
async def test_an_image_without_a_holder_is_left_out(tmp_path: Path, is_down: bool, reason: str) -> None:
    world = swarm(["w1"], ["w1", "w2"])
    if is_down:
        world.set_down("w1")
    found, (sentence,) = await saved(world, tmp_path, w2=Holder(50))
    assert list(found) == ["web:2"]
    assert sentence.startswith(f"image web:1 (linux/amd64) was not saved: {reason}")


async def test_wrong_content_fails_the_archive(tmp_path: Path) -> None:
    with pytest.raises(FailedPrecondition, match='node "w1" sent other content'):
        await saved(swarm(["w1"], ["w1"]), tmp_path, w1=Holder(50, zeros=True))
