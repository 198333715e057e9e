"""Old images go by number and age, in steps. The store is real, but its lists are generated and nothing runs buildah."""

import asyncio
import json
from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path

import pytest
from swarm.builds.limits import DEPLOY_TIMEOUT

from agent.host import disk
from agent.images.removal import STEP
from agent.images.storage import layers as layers_module
from agent.images.storage import placing
from agent.images.storage.layers import Layers
from agent.images.storage.pruning import KEPT_FOR_ROLLBACKS, KEPT_TAGS, KEPT_UNUSED, UNUSED_AGE
from tests.support.images.generated_store import NOW, id_of, store


def digests(numbers: Iterable[int]) -> list[str]:
    return [f"sha256:{id_of(number)}" for number in numbers]


def left(layers: Layers, count: int) -> list[int]:
    """As another process reads them."""
    ids = {record.id for record in Layers(layers.root, "overlay").records()}
    return [number for number in range(count) if id_of(number) in ids]


async def test_the_latest_unused_images_stay_for_a_week_and_the_others_leave_no_files(tmp_path: Path) -> None:
    images, layers = store(tmp_path, 80)
    assert (await images.remove_surplus((), NOW)).reclaimed_bytes == 10 * (80 - KEPT_UNUSED)
    assert left(layers, 80) == list(range(80 - KEPT_UNUSED, 80))
    assert "base" in Layers(layers.root, "overlay").sizes()
    await images.remove_surplus((), NOW + UNUSED_AGE)
    assert not left(layers, 80) and json.loads(layers.layer_list.read_text()) == []
    directories = {"l", "images.json", "images.lock", "layers.json", "layers.lock"}
    assert {path.name for path in layers.root.glob("overlay*/**/*")} == directories
    assert not list(images.storage.buildah.temporary.iterdir())


async def test_what_rollbacks_need_and_what_users_pulled_or_named_stays(tmp_path: Path) -> None:
    images, layers = store(tmp_path, 30)
    images.storage.holds.replace([id_of(0)], [id_of(0), id_of(1)])
    await asyncio.to_thread(placing.add_names, layers, {"docker.io/library/web:good": id_of(2)})
    layers.mark_pulled(id_of(3))
    await layers.set_pins(id_of(4), [])  # a user has built it without a name
    await images.remove_surplus(digests([5]), NOW + 2 * UNUSED_AGE)
    assert left(layers, 30) == [0, 1, 2, 3, 4, 5, *range(30 - KEPT_FOR_ROLLBACKS, 30)]
    await images.evict(lambda: False)
    assert left(layers, 30) == [0, 1, 2, 3]


async def test_the_images_of_a_deployment_stay_until_it_is_submitted_or_must_have_failed(tmp_path: Path) -> None:
    images, layers = store(tmp_path, 3)
    holds = images.storage.holds
    for number, built_at in enumerate((NOW, NOW, NOW - DEPLOY_TIMEOUT)):
        holds.await_deployment(id_of(number), built_at)
    await images.prune(every=True)
    await images.remove_surplus((), NOW + 2 * UNUSED_AGE)
    await images.evict(lambda: False)
    assert left(layers, 3) == [0, 1]
    holds.replace([id_of(0)], [id_of(0)])
    holds.await_deployment(id_of(0), NOW)  # the same files are deployed again
    holds.replace((), [id_of(0)])  # the stack is removed
    await images.prune(every=True)
    assert left(layers, 3) == [1]


async def test_tasks_start_between_two_steps_and_keep_their_images(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    count = 3 * STEP
    images, layers = store(tmp_path, count)
    deleting, may_delete, remove_tree = asyncio.Event(), asyncio.Event(), disk.remove_tree

    async def slowly(directory: Path) -> None:
        deleting.set()
        await may_delete.wait()
        await remove_tree(directory)

    monkeypatch.setattr(disk, "remove_tree", slowly)
    pruning = asyncio.create_task(images.prune(every=True))
    await deleting.wait()
    async with asyncio.timeout(20), images.storage.prune_lock.shared():
        assert len(left(layers, count)) == 2 * STEP
        assert await images.reserve("task", id_of(count - 1))
        await asyncio.to_thread(placing.add_names, layers, {"docker.io/library/web:good": id_of(count - 2)})
    may_delete.set()
    assert len((await pruning).images) == count - 2 and left(layers, count) == [count - 2, count - 1]


async def test_an_image_that_never_changes_loses_the_oldest_tags_of_deployments(tmp_path: Path) -> None:
    images, layers = store(tmp_path, 1)
    tags = [f"docker.io/library/web:{number}" for number in range(KEPT_TAGS + 3)]
    await asyncio.to_thread(placing.add_names, layers, dict.fromkeys(tags[::-1], id_of(0)))
    layers.mark_deployed(id_of(0), tags[1:], by_deployment=True)
    await images.remove_surplus((), NOW)
    assert set(tags) - set(layers.records()[0].names) == {tags[1], tags[2]}


async def test_a_change_parses_only_its_own_entries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    images, layers = store(tmp_path, 200)
    layers.stored()
    parsed: list[str] = []
    for name in ("_record", "_layer"):
        parse = getattr(layers_module, name)
        monkeypatch.setattr(
            layers_module, name, lambda one, *more, parse=parse: parsed.append(one["id"]) or parse(one, *more)
        )
    monkeypatch.setattr(layers.layers, "_parse", layers_module._layer)
    stamp, config = images.stamp(), b'{"rootfs": {}}'
    await images.remove(id_of(7), force=False)
    assert not parsed and images.stamp() != stamp
    assert await asyncio.to_thread(placing.place_images, layers, {config: {}})
    listed = json.loads(layers.image_list.read_text())
    listed[0]["names"] = ["docker.io/library/web:1"]
    layers.image_list.write_text(json.dumps(listed))  # as buildah does
    assert layers.by_name("docker.io/library/web:1").id == id_of(0) and len(layers.stored()) == 200
    assert parsed == [sha256(config).hexdigest(), id_of(0)]


def test_a_released_image_changes_the_stamp_so_that_the_limits_are_checked(tmp_path: Path) -> None:
    images, _ = store(tmp_path, 1)
    stamps = []
    for held in [id_of(0)], [id_of(0)], []:
        images.storage.holds.replace((), held)
        stamps.append(images.stamp())
    assert stamps[0] == stamps[1] != stamps[2]
