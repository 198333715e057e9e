"""The leader's loop that takes the snapshots of one-way releases, while the services keep running.

All nodes capture their volumes at one instant, as for a clone. A new leader begins again, and replaces what was taken.
"""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from swarm.audit.calls import acting_for
from swarm.basics.errors import DeadlineExceeded, SwarmError
from swarm.basics.names import SNAPSHOT_LABEL
from swarm.concurrency.supervision import ROUTINE, Supervisor
from swarm.concurrency.task_groups import first_failure
from swarm.specs.syntax import wording
from swarm.v1.node_pb2 import CloneVolumesRequest, CloneVolumesResponse
from swarm.v1.stacks_pb2 import RELEASE_STATE_FAILED, Release
from swarm.v1.types_pb2 import Node

from orchestrator.core.objects.snapshots import are_volume_snapshots_due, plan_volume_snapshots
from orchestrator.core.store import Snapshot, copy_of, kinds
from orchestrator.core.store.jobs import ObjectJob, run_jobs
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.features.delivery.clones.keeping import CloneAgentCalls
from orchestrator.features.delivery.releases.history import Commits, changes_to_save, end_release
from orchestrator.features.delivery.releases.runner import ReleaseRunner


@dataclass
class ReleaseSnapshots:
    runner: ReleaseRunner
    nodes: CloneAgentCalls

    async def run(self, supervisor: Supervisor) -> None:
        """Takes the snapshots for which releases wait, until cancelled."""
        await run_jobs(self.runner.store, [kinds.RELEASE], self._jobs, supervisor)

    def _jobs(self, snapshot: Snapshot) -> Iterator[ObjectJob]:
        for release in filter(are_volume_snapshots_due, snapshot.releases):
            yield ObjectJob(
                f"snapshots for release {release.number} of {release.stack}", partial(self._run, release), release.id
            )

    async def _run(self, release: Release) -> None:
        with suppress(*ROUTINE):  # of the store; the job runs again
            await self._record(release, [f"Taking snapshots, because release {release.number} has no way back"])
            try:
                lines, warnings = await self.runner.retry(partial(self._take, release))
            except SwarmError as error:
                await self._record(release, error=error)
            else:
                await self._record(release, lines, warnings, are_taken=True)

    async def _take(self, release: Release) -> tuple[list[str], list[str]]:
        """Returns lines for the release, and warnings."""
        snapshot = self.runner.store.snapshot()
        requests, warnings = await run_scan_in_thread_if_large(
            snapshot, partial(plan_volume_snapshots, release=release)
        )
        if not requests:
            return ["  No local volume has data"], warnings
        barrier = asyncio.Barrier(len(requests))
        async with first_failure() as group:
            tasks = [group.create_task(self._on(snapshot.nodes[id_], each, barrier)) for id_, each in requests.items()]
        return [line for task in tasks for line in task.result()], warnings

    async def _on(self, node: Node, request: CloneVolumesRequest, barrier: asyncio.Barrier) -> list[str]:
        async def on_progress(progress: CloneVolumesResponse) -> None:
            if progress.waits:
                await barrier.wait()

        try:
            made = await self.nodes.clone(node, request, on_progress)
        except SwarmError as error:
            raise type(error)(
                f"{', '.join(each.source for each in request.volumes)} on {node_name(node)}: {error}"
            ) from error
        summary = (
            f"  {node_name(node)}: {wording.memory(made.size_bytes)}; writes paused for {made.frozen_seconds:.2f} s"
        )
        return [summary, *(f"    {each.name}" for each in request.volumes)]

    async def _record(
        self,
        release: Release,
        lines: Iterable[str] = (),
        warnings: Iterable[str] = (),
        *,
        are_taken: bool = False,
        error: SwarmError | None = None,
    ) -> None:
        """Writes the progress or the failure of the snapshots into the release, unless it no longer waits."""

        def record(snapshot: Snapshot) -> Commits:
            stored = snapshot.releases.get(release.id)
            if stored is None or not are_volume_snapshots_due(stored):
                return []
            changed = copy_of(stored)
            changed.steps.extend(line for line in lines if are_taken or line not in stored.steps)
            changed.warnings.extend(warnings)
            changed.snapshots.are_taken = are_taken
            if error is not None:
                advice = (
                    f"correct that and deploy again, or give the volume's services the label {SNAPSHOT_LABEL}=false"
                )
                failure = DeadlineExceeded(f"nothing was changed, because a snapshot failed: {error};\n  {advice}")
                end_release(changed, RELEASE_STATE_FAILED, failure)
            return [changes_to_save(stored, changed)]

        with acting_for(release.actor):
            await self.runner.write(record)
