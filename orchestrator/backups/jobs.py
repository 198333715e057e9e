"""The loop that starts backups and their checks, so that each node and subject is in one job at a time."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, NamedTuple

from orchestrator.core.store import Store, kinds
from orchestrator.core.store.rounds import Rounds

PERIOD = 2.0  # seconds between two searches for due jobs


class BackupJob(NamedTuple):
    ids: Sequence[str]  # of the nodes and subjects that are busy while it runs
    run: Callable[[], Coroutine[Any, Any, None]]


async def run_jobs(store: Store, due: Callable[[], Iterable[BackupJob]], period: float) -> None:
    """Starts the `due` jobs in their order, and skips those that need a busy node or subject. Runs until cancelled."""
    running: dict[str, asyncio.Task[None]] = {}
    rounds = Rounds(store, [kinds.CLUSTER, kinds.VOLUME], lambda subject: subject.spec.backups.target, period)
    async with asyncio.TaskGroup() as group:
        while True:
            running = {id_: task for id_, task in running.items() if not task.done()}
            for job in due():
                if running.keys().isdisjoint(job.ids):
                    running |= dict.fromkeys(job.ids, group.create_task(job.run()))
            await rounds.wait()
