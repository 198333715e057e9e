"""Feature levels: what is written while managers of two versions run, and who is let in."""

from collections.abc import Sequence

import pytest
from swarm.basics.errors import SwarmError, Unavailable
from swarm.rules.feature_levels import OLDEST, UPGRADE_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.store_pb2 import Command, SnapshotFrame

from orchestrator.core.consensus import Member
from orchestrator.core.store import Create, Snapshot, Store, Update, copy_of, persistence
from orchestrator.core.store.levels import SUPPORTED, NewerVersion
from orchestrator.manager.__main__ import EXIT_TOO_OLD, exit_code
from orchestrator.manager.upgrades import FeatureKeeper
from tests.support.managers.dispatcher_worlds import World

MEMBERS = tuple(Member(name, f"{name}:2378") for name in ("m1", "m2", "m3"))


class Enough(Exception):
    """The keeper would wait."""


def keeper(
    world: World, levels: dict[str, int | SwarmError], waits: Sequence[dict[str, int | SwarmError]] = ()
) -> FeatureKeeper:
    following = iter(waits)

    async def ask(member: Member) -> int:
        level = levels[member.node_id]
        if isinstance(level, SwarmError):
            raise level
        return level

    async def pause(_: float) -> None:
        try:
            levels.update(next(following))
        except StopIteration:
            raise Enough from None

    return FeatureKeeper(world.store, world.transactions, lambda: MEMBERS, ask, "m1", pause=pause)


async def cluster_at(level: int) -> World:
    world = World()
    await world.commit(Create(types.Cluster(id="c1", epoch=1, feature_level=level)))
    return world


async def test_the_level_rises_when_the_last_manager_supports_it() -> None:
    world = await cluster_at(OLDEST)
    gone = Unavailable("it does not answer")
    await keeper(world, {"m2": OLDEST, "m3": SUPPORTED}, [{"m2": gone}, {"m2": SUPPORTED}]).run()
    assert world.store.snapshot().cluster.feature_level == SUPPORTED


@pytest.mark.parametrize("level", [OLDEST - 1, OLDEST])
async def test_one_old_manager_holds_the_level_and_never_lowers_it(level: int) -> None:
    world = await cluster_at(OLDEST)
    with pytest.raises(Enough):
        await keeper(world, {"m2": level, "m3": SUPPORTED}).run()
    assert world.store.snapshot().cluster.feature_level == OLDEST


async def test_an_unfinished_upgrade_holds_the_level_until_its_label_is_removed() -> None:
    world = World()
    spec = types.ClusterSpec(labels={UPGRADE_LABEL: "2.0"})
    await world.commit(Create(types.Cluster(id="c1", epoch=1, feature_level=OLDEST, spec=spec)))
    levels: dict[str, int | SwarmError] = {"m2": SUPPORTED, "m3": SUPPORTED}
    with pytest.raises(Enough):
        await keeper(world, levels).run()
    cluster = copy_of(world.store.snapshot().cluster)
    assert cluster.feature_level == OLDEST
    cluster.spec.labels.clear()
    await world.commit(Update(cluster))
    await keeper(world, levels).run()
    assert world.store.snapshot().cluster.feature_level == SUPPORTED


async def test_a_snapshot_is_written_at_the_agreed_level() -> None:
    world = await cluster_at(OLDEST)
    assert {SnapshotFrame.FromString(frame[4:]).schema for frame in world.store.capture()()} == {OLDEST}


def test_what_a_newer_version_wrote_stops_an_older_one() -> None:
    newer = SUPPORTED + 1
    written = Snapshot().with_changes([Create(types.Cluster(id="c1", epoch=1, feature_level=newer))])
    with pytest.raises(NewerVersion, match=f"the Raft snapshot, which has feature level {newer}.*update it"):
        Store().restore(1, persistence.dump(written, ()))
    with pytest.raises(
        NewerVersion, match=f"entry 7 of the log, which has feature level {newer}:.*supports up to {SUPPORTED}"
    ) as stopped:
        Store().apply(7, Command(schema=newer).SerializeToString())
    assert exit_code(stopped.value) == EXIT_TOO_OLD


async def test_an_older_manager_stops_where_the_level_rises_above_it() -> None:
    newer = SUPPORTED + 1
    with pytest.raises(NewerVersion, match=f"feature level {newer}"):
        await cluster_at(newer)
