"""The leader migrates what each release has stored, and its controllers then leave the running tasks alone."""

from dataclasses import dataclass

import pytest
from swarm.basics.clock import seconds_of
from swarm.basics.ids import id_source
from swarm.rules.feature_levels import OLDEST, delays_cleanup
from swarm.rules.task_causes import cause_of, has_left
from swarm.v1 import types_pb2 as types
from swarm.v1.store_pb2 import Command

from orchestrator.core.controllers.core import ControlCore
from orchestrator.core.queries.update_status import is_paused, is_rollback
from orchestrator.core.store import Snapshot, Store, Transactions, kinds
from orchestrator.core.volumes.waits import remedy_of
from orchestrator.manager.migration.steps import Migration
from tests.frozen.data import LEVELS, store_of
from tests.support.clock import ManualClock
from tests.support.consensus import LocalConsensus

pytestmark = [pytest.mark.slow, pytest.mark.essential]
MAX_ROUNDS = 20


@dataclass
class Upgraded:
    before: Snapshot
    store: Store
    log: LocalConsensus
    transactions: Transactions
    clock: ManualClock

    async def migrate(self) -> Snapshot:
        await Migration(self.store, self.transactions, self.clock, id_source()).run()
        return self.store.snapshot()


@pytest.fixture(params=LEVELS)
def swarm(request: pytest.FixtureRequest) -> Upgraded:
    """A leader that starts a second after the last change of a task."""
    store = store_of(request.param)
    before, log = store.snapshot(), LocalConsensus(store)
    log.index = before.index
    clock = ManualClock(1 + max(seconds_of(task.meta.updated_at) for task in before.tasks))
    return Upgraded(before, store, log, Transactions(log, store, proposer="m1", clock=clock), clock)


async def test_every_object_stays_with_its_spec(swarm: Upgraded) -> None:
    after = await swarm.migrate()
    for kind in kinds.KINDS.values():
        for old in swarm.before.table(kind):
            new = after.table(kind)[old.id]
            if kind in (kinds.NODE, kinds.SERVICE, kinds.STACK, kinds.SOURCE):
                assert new.spec == old.spec
            elif kind is kinds.TASK:
                assert (new.desired_state, new.status.state) == (old.desired_state, old.status.state)
            elif kind is not kinds.CLUSTER:
                assert new == old


async def test_it_runs_once_and_the_previous_release_can_read_it(swarm: Upgraded) -> None:
    after = await swarm.migrate()
    assert after.cluster.feature_level == OLDEST
    assert {Command.FromString(entry).schema for entry in swarm.log.entries} <= {OLDEST}
    before = swarm.before.cluster
    assert delays_cleanup(after.cluster) == (before.feature_level < 11 and before.spec.defaults_level < 9)
    assert (await swarm.migrate()).index == after.index


async def test_statuses_and_requests_have_the_shape_of_today(swarm: Upgraded) -> None:
    after = await swarm.migrate()
    pending = [task for task in after.tasks if task.status.state == types.TASK_STATE_PENDING]
    assert pending and all(cause_of(task.status) for task in pending)
    assert any(map(has_left, after.nodes))
    failed = [service.update_status for service in after.services if is_paused(service) or is_rollback(service)]
    assert failed and all(status.cause for status in failed)
    assert all(request.attempts for stack in after.table(kinds.STACK) for request in stack.requests)
    assert all(source.status.deployments[0].request for source in after.table(kinds.SOURCE))


async def test_the_controllers_stop_no_task_and_create_none(swarm: Upgraded) -> None:
    await swarm.migrate()
    core = ControlCore(id_source())
    for _ in range(MAX_ROUNDS):
        core.touch_all(snapshot := swarm.store.snapshot())
        if not (changes := core.decide(snapshot, swarm.clock.wall(), 0.0).changes):
            break
        await swarm.transactions.commit_in_parts(changes)
    assert not changes

    # A node that has left the swarm runs nothing, although earlier releases still wanted its global tasks.
    left = {node.id for node in snapshot.nodes if has_left(node)}

    def wanted(snapshot: Snapshot) -> set[str]:
        tasks = (task for task in snapshot.tasks if task.node_id not in left)
        return {task.id for task in tasks if task.desired_state <= types.TASK_STATE_RUNNING}

    assert wanted(snapshot) == wanted(swarm.before)
    assert all(remedy_of(task) for task in snapshot.tasks if cause_of(task.status) == types.TASK_CAUSE_AWAITS_DATA)
