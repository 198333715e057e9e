"""Which images may be removed, and that nothing is removed while images move."""

import asyncio
from pathlib import Path

import pytest
from swarm.basics.errors import InUse

from agent.images.storage.layers import KEPT, ImageRecord, Layers
from agent.images.storage.pruning import PruneLock, nameless, replaceable, unneeded
from agent.images.storage.usage import disk_usage
from tests.support.effort import at_most_lines

pytestmark = pytest.mark.virtual_time


def record(image_id: str, *names: str, layer: str = "") -> ImageRecord:
    return ImageRecord(image_id, "", frozenset(), names, layer or f"of {image_id}", 0.0)


TAGGED = record("tagged", "r:5000/web:2", "r:5000/web@sha256:2")
OLD = record("old", "r:5000/web@sha256:1")
BARE = record("bare")
REMOVED = record("removed", f"{KEPT}removed")
ALL = [TAGGED, OLD, BARE, REMOVED]


@pytest.mark.parametrize(
    ("used", "every", "chosen"),
    [
        (set(), False, [OLD, BARE, REMOVED]),
        (set(), True, ALL),
        ({"old", "removed"}, False, [BARE]),
        ({"tagged", "bare"}, True, [OLD, REMOVED]),
        ({"tagged", "old", "bare", "removed"}, True, []),
    ],
)
def test_what_a_container_stands_on_is_never_chosen(used: set[str], every: bool, chosen: list[ImageRecord]) -> None:
    assert unneeded(ALL, used, {}, every=every) == chosen


def test_lists_show_an_image_without_a_name_unless_others_are_built_on_it() -> None:
    parents = {"b": "a", "c": "b", "d": "a"}
    named, committed = record("web", "r/web:1", layer="b"), record("committed", layer="c")
    steps = [record("step", layer="a"), record("same files", layer="b")]
    older, newer = record("older", layer="d"), record("newer", layer="d")
    assert nameless([named, *steps, committed, older, newer, REMOVED], parents) == [committed, newer]


def test_the_steps_of_a_build_stay_with_the_image_that_they_led_to() -> None:
    parents = {"top": "middle", "middle": "base", "base": "", "old": "base"}
    web = record("web", "r/web:1", layer="top")
    steps = [
        record("step", layer="middle"),
        record("label", layer="top"),
        record("from", "r/base@sha256:1", layer="base"),
    ]
    left = record("left", layer="old")
    images = [web, *steps, left]
    assert unneeded(images, set(), parents, every=False) == [steps[2], left], "a base known by its digest only goes"
    assert unneeded(images, {"web"}, parents, every=True) == [steps[2], left]
    assert unneeded(images, set(), parents, every=True) == images


def test_thousands_of_build_steps_do_not_hold_swarmd_up() -> None:
    """A host that had built images for some weeks missed its heartbeats."""
    records = [record(f"{number}", *(() if number % 10 else (f"web:{number}",))) for number in range(5000)]
    with at_most_lines(1_000_000):
        assert len(unneeded(records, set(), {}, every=False)) == 4500


def test_layers_that_images_share_take_their_space_once() -> None:
    sizes = {"base": ("", 100), "web": ("base", 10), "shop": ("base", 5), "step": ("web", 1)}
    web, shop = record("web", "r:5000/web:1", layer="web"), record("shop", "r:5000/shop:1", layer="shop")
    steps = [record("step", layer="step"), record("beneath", layer="base")]
    images, cache = disk_usage([web, shop, *steps], sizes, {"web": {"t1"}})
    assert (images.total, images.active, images.size_bytes, images.reclaimable_bytes) == (2, 1, 115, 5)
    assert [(item.name, item.size_bytes, list(item.tasks)) for item in images.items] == [
        ("r:5000/web:1", 110, ["t1"]),
        ("r:5000/shop:1", 105, []),
    ]
    assert [item.digests[0] for item in images.items] == ["sha256:web", "sha256:shop"]
    assert (cache.total, cache.active, cache.size_bytes, cache.reclaimable_bytes) == (2, 0, 1, 1)
    images, _ = disk_usage([web, shop], sizes, {"web": {"t1"}}, held={"shop"})
    assert (images.active, images.reclaimable_bytes) == (1, 0), "a rollback needs it"


def test_the_usage_of_an_image_has_all_its_tags() -> None:
    images, _ = disk_usage([record("web", "r:5000/web:2", "r:5000/web@sha256:a", "r:5000/web:1")], {}, {})
    assert list(images.items[0].tags) == ["r:5000/web:1", "r:5000/web:2"]


def test_under_disk_pressure_the_least_recently_used_image_goes_first_and_nothing_that_a_user_named() -> None:
    built = record("built", "r:5000/web:3")
    ages = {"tagged": 3.0, "old": 1.0, "bare": 2.0, "removed": 0.0, "built": 0.0}
    chosen = replaceable([*ALL, built], {"removed"}, {}, lambda one: ages[one.id])
    assert chosen == [OLD, BARE]


def test_the_tags_of_deployments_do_not_keep_an_image_but_those_of_users_do(tmp_path: Path) -> None:
    layers = Layers(tmp_path, "overlay")
    records = [
        record(id_, f"shop:{id_}", *more)
        for id_, *more in (("old",), ("held",), ("tagged", "keep:1"), ("built-again",))
    ]
    for each in records:
        layers.directory_of(each.id).mkdir(parents=True)
        layers.mark_deployed(each.id, each.names[:1], by_deployment=True)
    layers.mark_deployed("built-again", ["shop:built-again"], by_deployment=False)

    def chosen(until: float) -> list[ImageRecord]:
        return replaceable(records, {"held"}, {}, lambda _: 0.0, lambda one: layers.deployed_names(one, until))

    assert chosen(float("inf")) == records[:1]
    assert not chosen(0.0), "its deployment may not have published it yet"


async def test_pruning_waits_for_what_moves_and_what_would_move_waits_for_pruning() -> None:
    prune_lock, order = PruneLock(), list[str]()
    arrive, finish = asyncio.Event(), asyncio.Event()

    async def move(name: str, until: asyncio.Event) -> None:
        async with prune_lock.shared(), prune_lock.shared():
            order.append(f"{name} moves")
            await until.wait()
        order.append(f"{name} arrived")

    async def prune() -> None:
        async with prune_lock.exclusive():
            order.append("prunes")
            await finish.wait()
        order.append("pruned")

    arrived = asyncio.Event()
    arrived.set()
    async with asyncio.TaskGroup() as group:
        group.create_task(move("first", arrive))
        await asyncio.sleep(1)
        group.create_task(prune())
        await asyncio.sleep(1)
        group.create_task(move("second", arrived))  # pruning that waits blocks nothing
        await asyncio.sleep(1)
        assert order == ["first moves", "second moves", "second arrived"]
        arrive.set()
        await asyncio.sleep(1)
        group.create_task(move("third", arrived))
        await asyncio.sleep(1)
        assert order[3:] == ["first arrived", "prunes"]
        finish.set()
    assert order[5:] == ["pruned", "third moves", "third arrived"]


async def test_pruning_gives_up_where_images_keep_moving_and_can_be_repeated() -> None:
    prune_lock = PruneLock()
    async with prune_lock.shared():
        with pytest.raises(InUse, match="being pulled"):
            async with prune_lock.exclusive(wait=0):
                pytest.fail("pruned what moves")
    async with prune_lock.exclusive():
        pass
    async with asyncio.timeout(20), prune_lock.shared():
        pass


async def test_an_interrupted_caller_blocks_nothing() -> None:
    prune_lock = PruneLock()
    for held in (prune_lock.shared(), prune_lock.exclusive()):
        with pytest.raises(OSError, match="broken"):
            async with held:
                raise OSError("broken")
    async with asyncio.timeout(20), prune_lock.exclusive():
        waiting = asyncio.ensure_future(prune_lock.shared().__aenter__())
        await asyncio.sleep(1)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
    async with asyncio.timeout(20), prune_lock.exclusive():
        pass
