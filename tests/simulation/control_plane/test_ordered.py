"""The replicas of an ordered service start, stop and are updated one by one."""

from itertools import groupby

import pytest
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.preview import preview_service_change
from orchestrator.core.store.states import is_healthy, is_live
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.pods import PodWorld, deployed, pod, release, watch
from tests.support.simulations.control_plane.stacks import version_of


def ordered(*versions: str, replicas: int = 3, **images: str) -> Stack:
    stack = pod(*versions, replicas=replicas, order=types.UPDATE_ORDER_STOP_FIRST, **images)
    stack.services[0].ordered = True
    return stack


def history(world: PodWorld) -> list[str]:
    """Gets a word for each change, with a letter for each slot: the version that runs, in lower case until it is ready."""
    words: list[str] = []

    def look() -> None:
        tasks = (world.snapshot.tasks[id_] for id_ in world.containers())
        letters = dict.fromkeys(range(1, 5), ".")
        for task in tasks:
            if task.service_name == "shop_web":
                version = version_of(world.snapshot.revisions[task.revision_id].spec)
                letters[task.slot] = version if task.status.HasField("running_since") else version.lower()
        words[:] = [word for word, _ in groupby([*words, "".join(letters.values())])]

    after_entry = world.rules.after_entry

    def follow(*arguments: object) -> None:
        after_entry(*arguments)
        look()

    world.rules.after_entry = follow
    look()
    return words


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("containers", [1, 2])
def test_the_order_at_the_start_in_updates_and_in_scaling(seed: int, containers: int) -> None:
    world = PodWorld(seed)
    words = history(world)
    for version, replicas in (("A", 3), ("B", 3), ("B", 1), ("B", 2)):
        world.after(world.rng.uniform(0, 20), world.new_leader)
        release(world, ordered(*version * containers, replicas=replicas, proxy="slow"))
        world.run(5)
    assert " ".join(words) == (
        ".... a... A... Aa.. AA.. AAa. AAA. "
        "AA.. AAb. AAB. A.B. AbB. ABB. .BB. bBB. BBB. "
        "BB.. B... Bb.. BB.."
    )  # fmt: skip


@pytest.mark.parametrize(("replicas", "added", "removed"), [(6, 3, []), (1, 0, [2, 3])])
def test_a_preview_shows_all_steps(replicas: int, added: int, removed: list[int]) -> None:
    world = deployed(ordered("A"))
    world.scale(world.service("web").id, replicas)
    found = preview_service_change(world.snapshot, world.service("web").id, world.now)
    assert (found.added, [task.slot for task in found.removed]) == (added, removed)


def test_a_first_replica_that_never_starts_holds_the_others_back_until_it_is_mended() -> None:
    world = PodWorld(1)
    release(world, ordered("A", web="bad"), stacks.RELEASE_STATE_FAILED)
    assert {task.slot for task in world.snapshot.tasks} == {1}
    release(world, ordered("B"))
    assert world.pods() == [("B",)] * 3


def test_an_update_stops_no_working_replica_while_another_is_down() -> None:
    def stack(version: str) -> Stack:
        made = ordered(version)
        mounts = made.services[0].task.container.mounts
        mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data-{{.Task.Slot}}", target="/data")
        return made

    world = deployed(stack("A"))
    lost, *others = world.serving(world.service("web").id)
    world.crash(lost.node_id)
    world.run(10)
    world.deploy(stack("B"))
    world.run(120)
    assert all(is_live(world.snapshot.tasks[task.id]) and is_healthy(task) for task in others)
    seen = watch(world, world.pods)
    world.heal(lost.node_id)
    world.finish()
    assert (world.pods(), min(map(len, seen))) == ([("B",)] * 3, 2)


def test_a_failed_update_touches_only_the_highest_replica() -> None:
    world = deployed(ordered("A"))
    lower = {task.id for task in world.serving(world.service("web").id)[:2]}
    release(world, ordered("B", web="bad"), stacks.RELEASE_STATE_ROLLED_BACK)
    assert lower < world.task_ids("web")
    assert world.pods() == [("A",)] * 3
