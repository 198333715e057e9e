"""The task of each object starts, restarts and ends alone."""

import asyncio
from collections.abc import Iterator

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.stacks_pb2 import Stack, StackSpec
from swarm.v1.store_pb2 import Command

from orchestrator.core.store import Change, Create, Remove, Snapshot, Store, Update, copy_of, kinds
from orchestrator.core.store.changes import to_action
from orchestrator.core.store.jobs import ObjectJob, run_jobs
from tests.support.supervision import FaultySupervisor
from tests.support.waiting import until


@pytest.mark.virtual_time
async def test_an_error_a_change_or_a_removal_touches_only_its_own_job() -> None:
    store, supervisor = Store(), FaultySupervisor("manager")

    def write(change: Change) -> None:
        store.apply(store.snapshot().index + 1, Command(actions=[to_action(change)]).SerializeToString())

    def jobs(snapshot: Snapshot) -> Iterator[ObjectJob]:
        for stack in snapshot.table(kinds.STACK):
            yield ObjectJob(stack.id, asyncio.Event().wait, stack.last_release)

    running = asyncio.create_task(run_jobs(store, [kinds.STACK], jobs, supervisor))
    for name in ("shop", "blog"):
        write(Create(Stack(id=name, spec=StackSpec(name=name))))
    await until(lambda: len(supervisor.running) == 2)
    await supervisor.fail("shop")

    changed = copy_of(store.snapshot().table(kinds.STACK)["shop"])
    changed.last_release = 1
    write(Update(changed))
    await until(lambda: supervisor.starts["shop"] == 3)
    write(Remove(kinds.STACK, "shop"))
    await until(lambda: list(supervisor.running) == ["blog"])
    assert supervisor.starts["blog"] == 1 and not supervisor.problems()

    await cancel_and_wait(running)
    assert not supervisor.running
    supervisor.assert_failed_all_of("orchestrator/core/store/jobs.py")
