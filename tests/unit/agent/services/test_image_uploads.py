"""What a node accepts of an upload. `tests/cluster/test_image_pushes.py` has the real store."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from compression import zstd
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument, NotFound, ResourceExhausted
from swarm.v1.image_uploads_pb2 import FindLayersRequest, UploadRequest

from agent.images.storage.partial import PartialImages
from agent.services.image_uploads import kept_bytes, receive_image
from tests.support.image_archives import SmallImage, digest

LAYER = b"first second"
IMAGE = SmallImage([b"stored already", LAYER])


class Store:
    def __init__(self, directory: Path) -> None:
        self.partial = PartialImages(directory)
        self.added: dict[str, bytes] | None = None

    async def add(self, config: bytes, archives: Mapping[str, Path]) -> str:
        self.added = {diff_id: path.read_bytes() for diff_id, path in archives.items()}
        return digest(config)


def part(data: bytes, diff_id: str = digest(LAYER)) -> UploadRequest:
    return UploadRequest(layer={"diff_id": diff_id, "frame": zstd.compress(data)})


async def sent(*parts: UploadRequest, config: bytes = IMAGE.config, **first: Any) -> AsyncIterator[UploadRequest]:
    for request in (UploadRequest(config=config, **first), *parts):
        yield request


async def test_the_store_gets_the_layers_that_were_sent(tmp_path: Path) -> None:
    store: Any = Store(tmp_path)
    assert await receive_image(sent(part(b"first "), part(b"second")), store) == IMAGE.id
    assert store.added == {digest(LAYER): LAYER}
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("parts", "error", "sentence"),
    [
        ([part(b"first ")], InvalidArgument, "does not match its digest"),
        ([part(b"x", "sha256:../../x")], InvalidArgument, "has no layer"),
        ([part(bytes(2 << 20))], InvalidArgument, "at most 1 MiB"),
        ([UploadRequest(layer={"diff_id": digest(LAYER), "frame": b"plain text"})], InvalidArgument, "is damaged"),
        ([part(bytes(1 << 20))] * 3, ResourceExhausted, "larger than the 2 MiB"),
    ],
)
async def test_a_bad_layer_never_reaches_the_store(
    tmp_path: Path, parts: list[UploadRequest], error: type[Exception], sentence: str
) -> None:
    store: Any = Store(tmp_path)
    with pytest.raises(error, match=sentence):
        await receive_image(sent(*parts), store, max_bytes=2 << 20)
    assert store.added is None and not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "config", [b"", b"[]", b'{"rootfs": {"diff_ids": ["../x"]}}', b'{"rootfs": {}, "os": 1}', SmallImage([b""] * 501).config],
    ids=range(5),
)  # fmt: skip
async def test_a_bad_configuration_is_refused(tmp_path: Path, config: bytes) -> None:
    store: Any = Store(tmp_path)
    with pytest.raises(InvalidArgument, match=r"configuration is damaged|at most 500"):
        await receive_image(sent(config=config), store)


async def interrupted(store: Any, data: bytes) -> None:
    halfway = asyncio.Event()

    async def stalled() -> AsyncIterator[UploadRequest]:
        async for request in sent(part(data)):
            yield request
        halfway.set()
        await asyncio.Event().wait()

    receiving = asyncio.create_task(receive_image(stalled(), store))
    await halfway.wait()
    receiving.cancel()
    await asyncio.gather(receiving, return_exceptions=True)
    assert store.added is None


def kept(store: Any, **request: Any) -> dict[str, int]:
    return kept_bytes(store.partial, FindLayersRequest(config=IMAGE.config, **request), [digest(LAYER)])


@pytest.mark.parametrize("skipped", [6, 2, 0])
async def test_an_interrupted_upload_continues(tmp_path: Path, skipped: int) -> None:
    await interrupted(Store(tmp_path), b"first ")
    store: Any = Store(tmp_path)
    assert kept(store) == {digest(LAYER): 6}
    await receive_image(sent(part(LAYER[skipped:]), kept_bytes={digest(LAYER): skipped}), store)
    assert store.added == {digest(LAYER): LAYER} and not list(tmp_path.iterdir())


async def test_a_damaged_start_is_noticed_and_removed(tmp_path: Path) -> None:
    store: Any = Store(tmp_path)
    await interrupted(store, bytes(6))
    with pytest.raises(InvalidArgument, match="interrupted push; push the image again"):
        await receive_image(sent(part(b"second"), kept_bytes=kept(store)), store)
    assert store.added is None and not kept(store)


async def test_a_member_cannot_continue_the_upload_of_others(tmp_path: Path) -> None:
    store: Any = Store(tmp_path)
    await interrupted(store, LAYER)
    assert not kept(store, rights={"sender": "shop"})
    with pytest.raises(NotFound, match="no longer here"):
        await receive_image(sent(kept_bytes=kept(store), rights={"sender": "shop"}), store)
