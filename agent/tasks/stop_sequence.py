"""Stops one task's container without losing a request.

The order is: all nodes stop sending it new connections, its `pre_stop` hook runs, its open connections finish, it gets
its stop signal, and it is killed when its grace period is over.
"""

import asyncio
import logging
import random
import signal
from copy import deepcopy
from functools import partial
from typing import Protocol

from swarm.specs.containers.stopping import DEFAULT_GRACE_PERIOD
from swarm.v1 import types_pb2 as types

from agent.containers.container import Container
from agent.tasks.events import Phase
from agent.tasks.host import TaskHost
from agent.tasks.machine import TaskMachine, is_final, is_stop_desired
from agent.tasks.pre_stop import drain_connections, run_pre_stop
from agent.tasks.records import TaskRecord

log = logging.getLogger(__name__)


class WorkerToStop(Protocol):
    """The parts of a task's worker that `StopSequence` uses."""

    task: types.Task
    spec: types.ServiceSpec | None
    record: TaskRecord
    machine: TaskMachine
    container: Container

    @property
    def grace_period(self) -> float: ...

    async def update_status(self, status: types.TaskStatus, *, urgent: bool = False) -> None: ...


class StopSequence:
    """The steps that stop one task. The worker runs each as a background job."""

    def __init__(self, worker: WorkerToStop, host: TaskHost, rng: random.Random) -> None:
        self._worker, self._host, self._rng = worker, host, rng
        self._has_short_grace = asyncio.Event()
        self._hook_lock = asyncio.Lock()
        self._grace_left: float | None = None  # known when the pre-stop hook has run
        self._stop_index = 0  # the Raft index at which the managers decided to stop the task

    def handle_new_assignment(self, task: types.Task, index: int) -> None:
        """Notes at which Raft index the managers asked the task to stop, and whether they have shortened its grace period.

        `task` is the task as the managers had it at the Raft index `index`. Call this before the worker stores `task`."""
        if is_stop_desired(task.desired_state) and not is_stop_desired(self._worker.task.desired_state):
            self._stop_index = min(task.meta.version or index, index)
        if task.has_short_grace:
            self._has_short_grace.set()

    def reset_after_restart(self) -> None:
        """Lets the pre-stop hook run again, because the container has a new process."""
        self._grace_left = None

    async def run_pre_stop_hook_and_drain(self) -> None:
        """Waits until all nodes have removed the task from DNS and virtual IPs, runs the pre-stop hook, and drains connections.

        The task is stopped even if some nodes do not confirm the removal. A warning is then logged."""
        worker = self._worker
        is_announced = not is_final(worker.task.status.state)  # the managers take an orphaned task for stopped
        if not await self._host.watermark.reached(self._stop_index, is_announced=is_announced):
            log.warning(
                "task %s is stopped although some nodes may still send it connections: not all have confirmed "
                "its removal from their DNS and load balancers",
                worker.container.id,
            )
        await self._run_pre_stop_hook_once()  # first, because it may be what makes the clients leave
        await drain_connections(
            worker.container.id,
            self._host,
            worker.grace_period,
            self._rng,
            self._report_drain_progress,
            may_drop=lambda: worker.task.drops_connections,
        )

    async def stop_container(self) -> None:
        """Runs the pre-stop hook, and stops the container. The clean-up after the container's exit cancels this job."""
        left, container = await self._run_pre_stop_hook_once(), self._worker.container
        await container.retry("it cannot be stopped", partial(container.stop, self._worker.record.stop_signal, left))

    async def kill_after_short_grace(self) -> None:
        """Waits until the managers shorten the task's grace period, and kills the container DEFAULT_GRACE_PERIOD later.

        The managers may shorten the grace period after it has begun. The shorter period includes the time for draining
        connections and for the pre-stop hook."""
        await self._has_short_grace.wait()
        await self._host.backends.sleep(DEFAULT_GRACE_PERIOD)
        container = self._worker.container
        await container.retry("it cannot be stopped", partial(container.kill, signal.SIGKILL))

    async def _report_drain_progress(self, remark: str) -> None:
        if self._worker.machine.phase is Phase.DRAINING:
            status = deepcopy(self._worker.record.status)
            status.message = f"running; {remark}" if remark else "running"
            status.cause = types.TASK_CAUSE_AWAITS_CONNECTIONS if remark else types.TASK_CAUSE_NONE
            await self._worker.update_status(status)

    async def _run_pre_stop_hook_once(self) -> float:
        """Runs the pre-stop hook, unless it has run already. Returns the seconds that are left of the grace period."""
        worker = self._worker
        async with self._hook_lock:
            if self._grace_left is None:
                hook = (worker.spec or types.ServiceSpec()).task.container.pre_stop
                self._grace_left = await run_pre_stop(hook, worker.container, self._host.backends, worker.grace_period)
            return self._grace_left
