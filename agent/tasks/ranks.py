"""Gives each task its place in the order in which containers lose memory and CPU time on a full host (`runtime.order`)."""

import asyncio

from swarm.v1.types_pb2 import Task, TaskSpec

from agent.runtime.interface import Runtime
from agent.runtime.order import Rank


def rank_of(task: Task) -> Rank:
    if task.team_limits.copies_host_paths:  # the task belongs to a clone of a stack
        return Rank.CLONE
    return Rank.DATABASE if task.is_database else Rank.TASK


class DatabasePromotion:
    """Gives a running task the rank of a database when the managers learn that it is one.

    That happens after its start if it opens a port that its image does not expose, or if its service gets the label."""

    def __init__(self, runtime: Runtime, container_id: str) -> None:
        self._runtime, self._container_id = runtime, container_id
        self._is_due = asyncio.Event()
        self._spec = TaskSpec()

    def handle_new_assignment(self, task: Task, spec: TaskSpec) -> None:
        if rank_of(task) is Rank.DATABASE:
            self._spec = spec
            self._is_due.set()

    async def wait_and_promote(self) -> None:
        """Call this for each run of the container, because an earlier agent process may have missed the promotion."""
        await self._is_due.wait()
        reserved, own_score = self._spec.reservations.nano_cpus, self._spec.container.oom_score_adj
        self._runtime.rank_as_database(self._container_id, reserved_nano_cpus=reserved, own_score=own_score)
