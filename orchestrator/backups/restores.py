"""The leader's loop that carries out the restores of stacks (`orchestrator.api.restores`).

A node keeps fetched files only while its call lasts. So a new attempt, or a new leader, fetches the volumes again that were not
replaced yet.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from swarm.audit.calls import acting_for
from swarm.basics.errors import Conflict, DeadlineExceeded, OutcomeUnknown, SwarmError, Unavailable
from swarm.concurrency.cancellation import raise_if_cancelled, run_shielded
from swarm.concurrency.retry import Backoff, retry
from swarm.concurrency.supervision import Supervisor
from swarm.concurrency.task_groups import first_failure
from swarm.host.restic import DATA_TIMEOUT
from swarm.rpc.streams import converse
from swarm.v1.control_pb2 import VolumeTransfer
from swarm.v1.node_pb2_grpc import NodeVolumesStub
from swarm.v1.stacks_pb2 import Stack, StackRestore

from orchestrator.api.calls import CONFLICTS
from orchestrator.api.nodes.agents import AgentChannel, call_agent
from orchestrator.api.restores import steps
from orchestrator.api.restores.trial import try_restore
from orchestrator.core.objects.backups import find_volume_with_backup_plan
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.queries.restores import is_restore_running
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.jobs import ObjectJob, run_jobs
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.volumes.backups.schedule import repository_for_next_backup
from orchestrator.features.delivery.releases.history import Commits
from orchestrator.features.delivery.releases.runner import ReleaseRunner

log = logging.getLogger(__name__)

RETRIES = Backoff(first=1.0, maximum=60.0, attempts=9)  # they outlast the reboot of a node
STEP_TIMEOUT = 1800.0  # seconds for the tasks to stop, or for another step without data
CHECK_INTERVAL = 0.25  # seconds
_PASSING = (Unavailable, OutcomeUnknown, Conflict)


@dataclass
class StackRestores:
    runner: ReleaseRunner
    agent_channel: AgentChannel
    rng: random.Random

    async def run(self, supervisor: Supervisor) -> None:
        """Carries out the restores of stacks, until cancelled."""
        await run_jobs(self.runner.store, [kinds.STACK], self._jobs, supervisor)

    def _jobs(self, snapshot: Snapshot) -> Iterator[ObjectJob]:
        for stack in snapshot.table(kinds.STACK):
            if is_restore_running(stack.restore):
                job = _Restore(self.runner, self.agent_channel, self.rng, stack)
                yield ObjectJob(f"restore of stack {stack.spec.name}", job.run, stack.restore.id)


@dataclass
class _Restore:
    runner: ReleaseRunner
    agent_channel: AgentChannel
    rng: random.Random
    began_with: Stack

    async def run(self) -> None:
        with suppress(*_PASSING), acting_for(self.began_with.restore.actor):  # the job then runs again
            try:
                # Each attempt has its own task, because its task group may lose or fake a cancellation.
                await retry(
                    lambda: asyncio.ensure_future(self._attempt()),
                    backoff=RETRIES,
                    rng=self.rng,
                    on=_PASSING,
                    sleep=self._pause,
                )
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("the restore of stack %s failed: %s", self.began_with.spec.name, error)
                await self._write(partial(steps.give_up, error=error))

    async def _pause(self, seconds: float) -> None:
        await self._write(steps.resume)
        await asyncio.sleep(seconds)

    async def _attempt(self) -> None:
        now, ids = self.runner.clock.wall, self.runner.ids
        await self._write(steps.resume)  # an earlier leader may have stopped them
        if (restore := self._stack().restore).stage != StackRestore.STAGE_STARTING:
            left = [each for each in restore.volumes if each.backup_id and not each.is_replaced]
            fetched, may_replace = asyncio.Semaphore(0), asyncio.Event()
            async with first_failure() as group:
                for each in left:
                    group.create_task(self._replace(each, fetched, may_replace))
                for _ in left:
                    await fetched.acquire()
                if restore.stage == StackRestore.STAGE_FETCHING:
                    await self._decided(partial(try_restore, now=now(), ids=ids))
                await self._write(steps.stop)
                await self._until(steps.have_stopped, "its tasks have not stopped")
                await self._write(lambda snapshot, stack: steps.begin_replacing(snapshot, stack, now(), ids))
                await self._until(steps.are_promoted, "its volumes have not got a node")
                may_replace.set()
            await self._write(lambda _, stack: steps.begin_starting(stack))
        await self._write(lambda snapshot, stack: steps.return_to_release(snapshot, stack, now(), ids))
        await self._until(steps.is_written, "its release was not written")
        await self._write(steps.finish)

    async def _replace(
        self, entry: StackRestore.Volume, fetched: asyncio.Semaphore, may_replace: asyncio.Event
    ) -> None:
        snapshot = self.runner.store.snapshot()
        node = find_node(snapshot, steps.node_for(snapshot, entry))
        start = VolumeTransfer.Start(name=entry.name, restore=True, staged=True, backup_id=entry.backup_id)
        start.repository.CopyFrom(
            repository_for_next_backup(snapshot, find_volume_with_backup_plan(snapshot, entry.name))
        )

        async def answer(response: VolumeTransfer) -> VolumeTransfer | None:
            if not response.ready:
                return None
            fetched.release()
            await may_replace.wait()
            return VolumeTransfer(proceed=steps.primary_for(self.runner.store.snapshot(), entry, node.id))

        method = partial(NodeVolumesStub(self.agent_channel(node)).Transfer, timeout=DATA_TIMEOUT)
        try:
            last = await call_agent(node, lambda _: converse(method, VolumeTransfer(start=start), answer), Unavailable)
            if last is None or last.WhichOneof("part") != "end":
                raise Unavailable("its node has not finished the restore")
        except SwarmError as error:
            raise type(error)(f"volume {entry.name}: {error}") from error
        await self._write(partial(steps.replaced, name=entry.name, kept_as=last.aside, now=self.runner.clock.wall()))

    def _stack(self) -> Stack:
        """The stack as it is now. Raises Conflict if this restore is over. The job is then about to be cancelled."""
        stack = self.runner.store.snapshot().get(kinds.STACK, self.began_with.id)
        if stack is None or stack.restore.id != self.began_with.restore.id or not is_restore_running(stack.restore):
            raise Conflict("the restore has ended")
        return stack

    async def _decided[T](self, decide: Callable[[Snapshot, Stack], T]) -> T:
        stack = self._stack()
        return await run_scan_in_thread_if_large(self.runner.store.snapshot(), lambda snapshot: decide(snapshot, stack))

    async def _write(self, decide: Callable[[Snapshot, Stack], Commits]) -> None:
        async def attempt() -> None:
            commits = list(filter(None, await self._decided(decide)))
            await run_shielded(self.runner.commit(commits))  # the write may end this job

        async with self.runner.writing:  # the control loop writes services and volumes without this lock
            await retry(attempt, backoff=CONFLICTS, rng=self.rng, on=(Conflict,))

    async def _until(self, is_done: Callable[[Snapshot, Stack], bool], otherwise: str) -> None:
        deadline = self.runner.clock.monotonic() + STEP_TIMEOUT
        while not await self._decided(is_done):
            if self.runner.clock.monotonic() > deadline:
                raise DeadlineExceeded(f"{otherwise} within {STEP_TIMEOUT / 60:.0f} minutes")
            await asyncio.sleep(CHECK_INTERVAL)
