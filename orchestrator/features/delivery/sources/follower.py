"""The leader's loop that polls Git repositories and deploys their new commits.

A *source* is the Git repository that a stack deploys from, and its *workspace* holds the checkout. Each source has an
asyncio task, which polls and then deploys. A change of the source's spec restarts that task. `source sync` restarts it too,
unless the newest commit is already being built or rehearsed. A deployment's state is stored before each step
begins. So the next leader repeats a deployment if, and only if, the deployment has made no release yet.
"""

import asyncio
import hashlib
import hmac
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from swarm.basics.clock import Clock
from swarm.basics.errors import AlreadyExists, Conflict, NotFound, Unavailable
from swarm.basics.ids import IdSource
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.supervision import Supervisor
from swarm.concurrency.task_groups import first_failure
from swarm.v1.sources_pb2 import Source, SourceDeployment, SourceSpec
from swarm.v1.stacks_pb2 import Release, StackRequest

from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Snapshot, Store, Transactions, copy_of, kinds
from orchestrator.core.store.jobs import ObjectJob, run_jobs
from orchestrator.core.store.watch import Events
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.states import FIRST_RETRY, move_to_next_stage
from orchestrator.features.delivery.sources import deployments
from orchestrator.features.delivery.sources.budget import WorkspaceCache
from orchestrator.features.delivery.sources.repository import PollResult
from orchestrator.features.delivery.sources.workers import SourceProcesses
from orchestrator.features.delivery.sources.workspace import SourceWorkspace

MAX_DEPLOYMENTS = 2  # at once; each team has at most one, so that its long build does not stop the others
MAX_POLLS = 4  # at once; each team has at most two
MIN_PAUSE = 1.0  # seconds between two polls, however often the webhook is called
MAX_CONFLICTS = 10  # in a row


@dataclass(eq=False)
class SourceFollower:
    store: Store
    transactions: Transactions
    clock: Clock
    ids: IdSource
    workers: SourceProcesses
    workspaces: WorkspaceCache

    def __post_init__(self) -> None:
        self._triggers: dict[str, asyncio.Event] = {}  # by the id of the source
        self._running: set[str] = set()  # ids of deployments
        self._polls, self._deployments = asyncio.Semaphore(MAX_POLLS), asyncio.Semaphore(MAX_DEPLOYMENTS)
        self._polls_of: defaultdict[str, asyncio.Semaphore] = defaultdict(partial(asyncio.Semaphore, MAX_POLLS // 2))
        self._deployment_of: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # both by the id of the team

    def trigger(self, stack: str, token: str) -> None:
        """Handles a call of the source's webhook: polls now, unless the source is paused.

        Raises NotFound for a wrong stack or token."""
        source = self.store.snapshot().table(kinds.SOURCE).by_name(stack)
        if source is None or not hmac.compare_digest(source.spec.webhook_hash, hashlib.sha256(token.encode()).digest()):
            raise NotFound("there is no such webhook; check the stack name and the token in its URL")
        if trigger := self._triggers.get(source.id):
            trigger.set()

    async def run(self, supervisor: Supervisor) -> None:
        await run_jobs(self.store, (kinds.SOURCE, kinds.CLUSTER), self._source_jobs, supervisor)

    def _source_jobs(self, snapshot: Snapshot) -> Iterator[ObjectJob]:
        for source in snapshot.table(kinds.SOURCE):
            if source.spec.url:
                polls = not (source.spec.paused or is_on_standby(snapshot.cluster))
                keep = partial(self._follow_source_until_settings_change, source.id, source.spec.name, polls=polls)
                yield ObjectJob(
                    f"source {source.spec.name}", keep, (source.id, _spec_without_generations(source), polls)
                )

    async def _follow_source_until_settings_change(self, source_id: str, name: str, *, polls: bool) -> None:
        """Follows one source. Returns when its settings change, so that the job begins again with the new ones.

        Without `polls`, as for a paused source, it only records the outcomes of the source's releases."""
        with self.store.changes(kinds.SOURCE, kinds.RELEASE, kinds.STACK) as watch:
            source = await self._refresh_source(source_id)
            async with first_failure() as group:
                following = group.create_task(self._keep_polling_and_deploying(source_id)) if polls else None
                async for events in watch:
                    if not _may_concern_stack(events, name):
                        continue
                    before, source = source, await self._refresh_source(source_id)
                    if not (following and before and source) or before.spec == source.spec:
                        continue
                    is_only_sync = _spec_without_generations(before) == _spec_without_generations(source)
                    if not (is_only_sync and await self._reuse_running_deployment(before, source)):
                        await cancel_and_wait(following)
                        return  # the job begins again

    async def _refresh_source(self, source_id: str) -> Source | None:
        """Updates the source's status from the stack's releases. Returns the source, or None if it was removed."""
        return await self._edit_source_and_requests(source_id, lambda _: None)

    async def _reuse_running_deployment(self, before: Source, source: Source) -> bool:
        """Makes the deployment that is being built or rehearsed the result of a `source sync`, so that no new one begins.

        Returns whether it did. It does so only if that deployment has the current settings and the newest commit."""
        running = next(iter(source.status.deployments), SourceDeployment())
        if running.state not in (SourceDeployment.BUILDING, SourceDeployment.REHEARSING):
            return False
        if running.generation < before.spec.generation:  # a rehearsal outlasts a change of the settings
            return False
        polled = await self._poll(source, running.commit, None)
        if polled.commit != running.commit:
            return False

        def join(ledger: RequestLedger) -> None:
            for each in (status := ledger.source.status).deployments:
                if each.id == running.id and each.state != SourceDeployment.SUPERSEDED:
                    each.generation = status.generation = source.spec.generation
                    status.ClearField("error")  # of an earlier poll

        joined = await self._edit_source_and_requests(source.id, join)
        return joined is not None and joined.status.generation == source.spec.generation

    async def _edit_source_and_requests(self, source_id: str, edit: Callable[[RequestLedger], None]) -> Source | None:
        """Applies `edit` to a working copy of the source and its stack's requests, and commits that, with retries after
        conflicts.

        Returns the edited source, or None if it was removed."""
        for _ in range(MAX_CONFLICTS):
            snapshot = self.store.snapshot()
            if (stored := snapshot.table(kinds.SOURCE).get(source_id)) is None:
                return None
            edit(ledger := RequestLedger(snapshot, stored.spec.name, self._running))
            with suppress(AlreadyExists, Conflict, NotFound):
                for changes in ledger.commits(self.ids):
                    await self.transactions.commit(changes)
                return ledger.source
        raise Conflict(
            f"the status of Git source {source_id} was not stored, because other writes kept conflicting with it"
        )

    async def _keep_polling_and_deploying(self, source_id: str) -> None:
        trigger = self._triggers[source_id] = asyncio.Event()
        try:
            while source := self.store.snapshot().table(kinds.SOURCE).get(source_id):
                trigger.clear()
                earliest, deployment_id = self.clock.monotonic() + MIN_PAUSE, self.ids()
                self._running.add(deployment_id)
                try:
                    with self.workspaces.borrow_workspace(source_id) as workspace:
                        await self._poll_and_deploy(source, deployment_id, workspace)
                finally:
                    self._running.discard(deployment_id)
                await self._wait_for_next_poll(source_id, trigger)
                await asyncio.sleep(earliest - self.clock.monotonic())
        finally:
            del self._triggers[source_id]

    async def _wait_for_next_poll(self, source_id: str, trigger: asyncio.Event) -> None:
        """Waits until the next poll is due or triggered.

        It recomputes the due time every FIRST_RETRY seconds, because a failed rehearsal may schedule a retry meanwhile."""
        last, began = self.clock.wall(), self.clock.monotonic()
        while not trigger.is_set() and (source := await self._refresh_source(source_id)):
            left = deployments.next_poll_time(source, last) - last - (self.clock.monotonic() - began)
            with suppress(TimeoutError):
                async with asyncio.timeout(min(left, FIRST_RETRY)):
                    await trigger.wait()
            if left <= FIRST_RETRY:
                return

    async def _poll(self, source: Source, known_commit: str, workspace: SourceWorkspace | None) -> PollResult:
        async with self._polls_of[source.team_id], self._polls:
            return await self.workers.poll(source, known_commit, workspace)

    async def _poll_and_deploy(self, source: Source, deployment_id: str, workspace: SourceWorkspace) -> None:
        known_commit = "" if deployments.is_deployment_due(source, self.clock.wall()) else source.status.head
        polled = await self._poll(source, known_commit, workspace)
        noted = await self._edit_source_and_requests(
            source.id, partial(self._record_poll_if_current, source.spec, polled, deployment_id)
        )
        if noted is None or not _is_newest_deployment_in_state(noted, deployment_id, SourceDeployment.QUEUED):
            return

        def start(ledger: RequestLedger) -> None:
            move_to_next_stage(ledger.newest_push, StackRequest.CAUSE_BUILD_BEGAN, ledger.newest_push.detail)

        workspace.has_checkout = bool(polled.tree)
        async with AsyncExitStack() as turn:
            for lock in (self._deployment_of[source.team_id], self._deployments):
                with self.workspaces.mark_as_queued(workspace) if lock.locked() else nullcontext():
                    await turn.enter_async_context(lock)
            started = await self._edit_source_and_requests(source.id, start)
            if not started or not _is_newest_deployment_in_state(started, deployment_id, SourceDeployment.BUILDING):
                return
            if workspace.has_checkout or await self._refetch_or_interrupt_deployment(started, polled, workspace):
                await self._deploy(source, deployment_id, workspace)

    async def _refetch_or_interrupt_deployment(
        self, source: Source, first: PollResult, workspace: SourceWorkspace
    ) -> bool:
        """Fetches the files again into a workspace that was emptied to save disk space. Returns whether they are the
        same as at the `first` poll.

        If they differ, it marks the deployment as interrupted."""
        again = await self._poll(source, "", workspace)
        if again.tree == first.tree:
            return True
        code, error = Unavailable.exit_code, again.error or again.refusal or f"commit {again.commit[:7]} was pushed"
        await self._edit_source_and_requests(
            source.id, partial(deployments.record_deploy_process_exit, code=code, error=error, now=self.clock.wall())
        )
        return False

    def _record_poll_if_current(self, spec: SourceSpec, polled: PollResult, new_id: str, ledger: RequestLedger) -> None:
        if ledger.source.spec == spec:  # otherwise this task is about to be cancelled
            deployments.record_poll(ledger, polled, new_id, self.clock.wall())

    async def _deploy(self, source: Source, deployment_id: str, workspace: SourceWorkspace) -> None:
        async def on_log(text: str, skipped: int) -> None:
            def note_log(ledger: RequestLedger) -> None:
                ledger.source.status.log, ledger.source.status.log_skipped = text, skipped

            await self._edit_source_and_requests(source.id, note_log)

        code, error = await self.workers.deploy(source, deployment_id, workspace, on_log)
        await self._edit_source_and_requests(
            source.id, partial(deployments.record_deploy_process_exit, code=code, error=error, now=self.clock.wall())
        )


def _may_concern_stack(events: Events, stack: str) -> bool:
    changed: Iterator[Any] = (each.new or each.old for each in events.changes or ())
    names = (each.stack if isinstance(each, Release) else each.spec.name for each in changed)
    return events.changes is None or stack in names


def _spec_without_generations(source: Source) -> SourceSpec:
    """Returns a copy of the source's spec without the generation counters, which each sync increments."""
    spec = copy_of(source).spec
    spec.generation = spec.images.generation = 0
    return spec


def _is_newest_deployment_in_state(source: Source, deployment_id: str, state: SourceDeployment.State.ValueType) -> bool:
    deployments = source.status.deployments
    return bool(deployments) and (deployments[0].id, deployments[0].state) == (deployment_id, state)
