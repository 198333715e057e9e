"""A leader converts an old state once, and a failure in the middle loses nothing."""

import asyncio
from itertools import count

import pytest
from swarm.basics.clock import rfc3339
from swarm.basics.errors import NotLeader, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rules.feature_levels import (
    CLEANUP_DELAY,
    CLEANUP_LABEL,
    OLDEST,
    SUPPORTED,
    UPGRADE_LABEL,
    cleanup_begins_at,
    delays_cleanup,
)
from swarm.v1 import types_pb2 as types
from swarm.v1.sources_pb2 import Source, SourceDeployment
from swarm.v1.teams_pb2 import Team

from orchestrator.core.store import Create, Transactions, Update, copy_of, kinds
from tests.support.managers.earlier_store import OldSwarm, stored
from tests.support.waiting import idle

DAY = 24 * 3600


async def migrated(*objects, level: int = 6, **spec) -> OldSwarm:
    swarm = await stored(*objects, level=level, **spec)
    await swarm.migration().run()
    return swarm


def rejected_task(id_: str) -> types.Task:
    return types.Task(id=id_, service_id="s", status={"state": "TASK_STATE_REJECTED", "error": "image a was not found"})


@pytest.mark.parametrize("level", [0, 6, OLDEST - 1, OLDEST])
async def test_the_level_rises_only_so_far_that_the_previous_release_can_return(level: int) -> None:
    swarm = await migrated(level=level, labels={UPGRADE_LABEL: "1.0"})
    assert swarm.cluster.feature_level == OLDEST and UPGRADE_LABEL in swarm.cluster.spec.labels


async def test_settings_come_on_unless_a_user_turned_them_off() -> None:
    spec = (await migrated()).cluster.spec
    assert spec.safe_updates and spec.patch_layers and spec.team_limits
    spec = (await migrated(safe_updates=False, patch_layers=False, team_limits=False)).cluster.spec
    assert not (spec.safe_updates or spec.patch_layers or spec.team_limits)


async def test_the_limits_of_existing_teams_stay_undecided() -> None:
    assert not (await migrated(Team(id="t", spec={"name": "shop"}))).cluster.spec.HasField("team_limits")


async def test_a_proxy_constraint_means_the_node_that_has_the_name_at_the_upgrade() -> None:
    node = types.Node(id="n1", description={"hostname": "edge"})
    swarm = await migrated(node, proxy={"constraints": ["node.hostname==edge"]})
    assert [list(each.node_ids) for each in swarm.cluster.named_proxies] == [["n1"]]


@pytest.mark.parametrize(("level", "defaults"), [(9, 9), (10, 10), (11, 7), (11, None)])
async def test_a_swarm_that_had_the_limits_of_garbage_keeps_them(level: int, defaults: int | None) -> None:
    assert not delays_cleanup((await migrated(level=level, defaults_level=defaults)).cluster)


@pytest.mark.parametrize("defaults", [None, 7, 8])
async def test_new_limits_of_garbage_begin_after_seven_days(defaults: int | None) -> None:
    swarm = await migrated(level=10, defaults_level=defaults)
    for days, waits in (6, True), (1, False):
        swarm.clock.advance(days * DAY)
        loop = asyncio.create_task(swarm.migration().end_cleanup_delay())
        await idle()
        await cancel_and_wait(loop)
        assert delays_cleanup(swarm.cluster) == waits
    await swarm.migration().run()
    assert not delays_cleanup(swarm.cluster), "the next leader begins no second delay"


@pytest.mark.parametrize(("value", "waits"), [(None, False), ("1970-01-02T00:00:00Z", False), ("soon", True)])
async def test_a_user_may_end_the_delay(value: str | None, waits: bool) -> None:
    swarm = await stored()
    swarm.clock.advance(2 * DAY)
    await swarm.migration().run()
    loop = asyncio.create_task(swarm.migration().end_cleanup_delay())
    await idle()
    cluster = copy_of(swarm.cluster)
    del cluster.spec.labels[CLEANUP_LABEL]
    if value is not None:
        cluster.spec.labels[CLEANUP_LABEL] = value
    await swarm.commit(Update(cluster))
    await idle()
    await cancel_and_wait(loop)
    assert delays_cleanup(swarm.cluster) == waits


@pytest.mark.parametrize(("left", "is_kept"), [(DAY, True), (-DAY, False)])
async def test_a_delay_begins_again_only_if_it_ran_out_at_level_10(left: int, is_kept: bool) -> None:
    begins_at = int(OldSwarm().clock.wall()) + left
    swarm = await stored(level=10, labels={CLEANUP_LABEL: rfc3339(begins_at, 0)})
    await swarm.migration().run()
    assert cleanup_begins_at(swarm.cluster) == (begins_at if is_kept else swarm.clock.wall() + CLEANUP_DELAY)


async def test_other_writes_wait_for_the_migration() -> None:
    swarm = await stored()
    migration = swarm.migration()
    others = Transactions(swarm.log, swarm.store, proposer="m1", clock=swarm.clock, is_migrated=migration.is_done)
    with pytest.raises(NotLeader, match="not yet converted"):
        await others.commit([Create(types.Node(id="n"))])
    await migration.run()
    await others.commit([Create(types.Node(id="n"))])
    assert "n" in swarm.store.snapshot().nodes


async def test_a_swarm_of_this_version_has_nothing_to_wait_for() -> None:
    assert (await stored(level=SUPPORTED)).migration().is_done()


@pytest.mark.slow
async def test_the_next_leader_finishes_what_a_power_cut_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    source = Source(id="s", spec={"name": "shop"}, status={"deployments": [{"state": SourceDeployment.FAILED}]})
    tasks = [rejected_task(f"task-{number}") for number in range(1500)]  # they need several entries
    for survivors in count():
        swarm = await stored(source, *tasks)
        last, propose = swarm.store.snapshot().index + survivors, swarm.log.propose

        async def until_the_cut(data: bytes, *, timeout: float, swarm=swarm, last=last, propose=propose):
            if swarm.store.snapshot().index == last:
                raise Unavailable("the power is off")
            return await propose(data, timeout=timeout)

        with monkeypatch.context() as patch:
            patch.setattr(swarm.log, "propose", until_the_cut)
            try:
                await (interrupted := swarm.migration()).run()
                break
            except Unavailable:
                assert not interrupted.is_done()
        await swarm.migration().run()
        snapshot = swarm.store.snapshot()
        assert [task.status.cause for task in snapshot.tasks] == [types.TASK_CAUSE_IMAGE_NOT_FOUND] * len(tasks)
        assert [len(stack.requests) for stack in snapshot.table(kinds.STACK)] == [1]
        await swarm.migration().run()
        assert swarm.store.snapshot().index == snapshot.index, "nothing is converted twice"
    assert survivors >= 4
