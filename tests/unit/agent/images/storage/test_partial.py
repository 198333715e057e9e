"""Which interrupted transfers a node keeps."""

import os
import time
from contextlib import suppress
from pathlib import Path

import pytest
from swarm.basics.errors import ResourceExhausted, SwarmError, Unavailable

from agent.images.storage.partial import MAX_AGE, MAX_IMAGES, PartialImages


async def interrupt(partial: PartialImages, key: str, error: type[SwarmError] = Unavailable, age: float = 0) -> None:
    with suppress(error):
        async with partial.opened(key) as directory:
            (directory / "layer").touch()
            raise error("interrupted")
    if directory.exists():
        os.utime(directory, (time.time() - age,) * 2)


async def test_only_the_newest_stay(tmp_path: Path) -> None:
    partial, keys = PartialImages(tmp_path), [str(number) for number in range(MAX_IMAGES + 2)]
    for position, key in enumerate(keys):
        await interrupt(partial, key, age=100 - 10 * position)
    assert list(filter(partial.find, keys)) == keys[2:]


@pytest.mark.parametrize(("age", "stays"), [(MAX_AGE / 2, True), (2 * MAX_AGE, False), (-2 * MAX_AGE, False)])
async def test_an_old_one_goes(tmp_path: Path, age: float, stays: bool) -> None:
    await interrupt(PartialImages(tmp_path), "web", age=age)
    await PartialImages(tmp_path).limit()
    assert bool(PartialImages(tmp_path).find("web")) == stays


async def test_nothing_stays_on_a_full_disk(tmp_path: Path) -> None:
    await interrupt(PartialImages(tmp_path), "web", ResourceExhausted)
    assert not list(tmp_path.iterdir())


async def test_running_transfers_keep_their_own_directories(tmp_path: Path) -> None:
    partial = PartialImages(tmp_path)
    async with partial.opened("web") as one, partial.opened("web") as other:
        await partial.limit(0)
        assert one != other and one.exists() and other.exists()
    assert not list(tmp_path.iterdir())
