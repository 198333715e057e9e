"""Runs one supervised asyncio task for each stored object that needs work, so that the errors of one object delay no other."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.supervision import Loop, Supervisor
from swarm.concurrency.task_groups import first_failure

from orchestrator.core.store.kinds import Kind
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.store import Store

PAUSE = 0.1  # seconds until a job that has returned may run again


class ObjectJob(NamedTuple):
    """The background work for one stored object.

    `run` is called again after an error, so each call must read the current object from the store."""

    name: str  # unique in the process; `status` shows it if the job fails
    run: Loop
    version: object = None  # if it changes, the job restarts


async def run_jobs(
    store: Store,
    watched: Sequence[Kind[Any]],
    jobs_of: Callable[[Snapshot], Iterable[ObjectJob]],
    supervisor: Supervisor,
) -> None:
    """Runs each job that `jobs_of` lists, and cancels jobs that it no longer lists. Runs until cancelled.

    Calls `jobs_of` again when an object of a `watched` kind changes, and when a job returns. Two jobs with the same name
    never run at the same time."""
    running: dict[str, tuple[ObjectJob, asyncio.Task[None]]] = {}

    async def supervised(job: ObjectJob) -> None:
        await supervisor.supervise(job.name, job.run)
        await asyncio.sleep(PAUSE)

    with store.changes(*watched) as watch:
        async with first_failure() as group:
            while True:
                wanted = {job.name: job for job in jobs_of(store.snapshot())}
                for name, (job, task) in list(running.items()):
                    if task.done():
                        del running[name]
                    elif (name not in wanted or wanted[name].version != job.version) and not task.cancelling():
                        group.create_task(cancel_and_wait(task))
                for name, job in wanted.items():
                    if name not in running:
                        running[name] = job, group.create_task(supervised(job))
                changed = group.create_task(watch.next())
                tasks = [task for _, task in running.values()]
                await asyncio.wait([changed, *tasks], return_when=asyncio.FIRST_COMPLETED)
                changed.cancel()
