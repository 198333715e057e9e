"""Has the nodes back up a set of volumes at one instant (`volumes.backups.sets`), as they do for a clone."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable, kind_named
from swarm.host.restic import DATA_TIMEOUT
from swarm.rpc.streams import converse
from swarm.v1.control_pb2 import Backup, BackupRepository
from swarm.v1.node_pb2 import BackUpTogetherRequest, BackUpTogetherResponse
from swarm.v1.node_pb2_grpc import NodeVolumesStub
from swarm.v1.types_pb2 import BackupSet, Node, Volume

from orchestrator.api.nodes.agents import AgentChannel, call_agent
from orchestrator.core.store import Snapshot, Store
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.volumes.backups.dates import next_backup_timestamp
from orchestrator.core.volumes.backups.schedule import repository_for_next_backup
from orchestrator.core.volumes.backups.sets import DueBackupSet
from orchestrator.features.delivery.releases.contents import (
    capture_stack,
    objects_changed_since_release,
    stack_of_release,
)
from orchestrator.stacks.states import has_ever_served


class VolumeOutcome(NamedTuple):
    """The backup of one volume, or its error. It has both if only the removal of old backups failed."""

    backup: Backup | None = None
    error: SwarmError | None = None


class SetAttempt(NamedTuple):
    outcomes: dict[str, VolumeOutcome]  # by volume
    complete: BackupSet | None = None
    set_problem: str = ""  # as in `BackupStatus`


class _Interrupted(Unavailable):
    """Another node has failed before all were frozen."""


@dataclass
class BackupSets:
    store: Store
    agent_channel: AgentChannel
    clock: Clock

    async def make(self, snapshot: Snapshot, due: DueBackupSet) -> SetAttempt:
        """Backs up a set of volumes.

        If the volumes cannot be captured together, each gets a backup of its own. That is better than none."""
        outcomes: dict[str, VolumeOutcome] = {}
        label, failures = await self._together(snapshot, due, outcomes)
        if not failures:
            is_complete = not due.is_partial and all(each.backup is not None for each in outcomes.values())
            return SetAttempt(outcomes, label if is_complete else None)
        if len(due.volumes) == 1:
            return SetAttempt({due.volumes[0].spec.name: VolumeOutcome(error=failures[0])})
        for volume in due.volumes:
            if volume.spec.name not in outcomes:
                alone = await self.make(snapshot, DueBackupSet(due.stack, [volume], is_partial=True))
                outcomes |= alone.outcomes
        cause = min(failures, key=lambda each: isinstance(each, _Interrupted))
        is_explained = any(each.error for each in outcomes.values())
        return SetAttempt(outcomes, set_problem="" if is_explained else str(cause))

    async def _together(
        self, snapshot: Snapshot, due: DueBackupSet, outcomes: dict[str, VolumeOutcome]
    ) -> tuple[BackupSet, list[SwarmError]]:
        """Backs up the volumes of a set at one moment, and adds their `outcomes`.

        Returns the set, and the errors of the nodes that have no outcomes."""
        node_ids = sorted({each.home.node_id for each in due.volumes})
        barrier, label, failures = asyncio.Barrier(len(node_ids)), BackupSet(), list[SwarmError]()
        labelling = asyncio.Lock()

        async def answer(response: BackUpTogetherResponse) -> BackUpTogetherRequest | None:
            if not response.waits:
                return None
            try:
                await barrier.wait()
            except asyncio.BrokenBarrierError:
                raise _Interrupted("another node has failed") from None
            async with labelling:  # no node freezes before the label is there
                if not label.HasField("at"):
                    label.CopyFrom(
                        await run_scan_in_thread_if_large(
                            self.store.snapshot(), partial(_label, due=due, now=self.clock.wall())
                        )
                    )
            return BackUpTogetherRequest(set=label)

        async def on_node(node: Node) -> None:
            try:
                volumes = [each for each in due.volumes if each.home.node_id == node.id]
                request = BackUpTogetherRequest(repositories=_repositories(snapshot, due, volumes))
                method = partial(NodeVolumesStub(self.agent_channel(node)).BackUpTogether, timeout=DATA_TIMEOUT)
                response = await call_agent(node, lambda _: converse(method, request, answer))
                outcomes.update(_outcomes(node, volumes, response or BackUpTogetherResponse()))
            except SwarmError as error:
                failures.append(_Interrupted(str(error)) if barrier.broken else error)
                await barrier.abort()

        await asyncio.gather(*(on_node(snapshot.nodes[id_]) for id_ in node_ids))
        return label, failures


def _repositories(snapshot: Snapshot, due: DueBackupSet, volumes: Sequence[Volume]) -> list[BackupRepository]:
    """The repository of each volume, with the sets that it must keep.

    The complete sets stay, because nobody knows yet whether the new one will be complete."""
    found = [repository_for_next_backup(snapshot, each) for each in volumes]
    if due.is_partial or len(due.volumes) > 1:
        for repository, volume in zip(found, volumes, strict=True):
            repository.kept_sets.extend(volume.backup.sets)
    return found


def _label(snapshot: Snapshot, due: DueBackupSet, now: float) -> BackupSet:
    label = BackupSet(at=timestamp(int(next_backup_timestamp(due.volumes, now))), is_partial=due.is_partial)
    label.volumes.extend(each.spec.name for each in due.volumes)
    if ran := list(filter(has_ever_served, snapshot.releases.of_stack(due.stack))):
        label.release, label.release_id = ran[-1].number, ran[-1].id
        label.has_drift = any(
            objects_changed_since_release(stack_of_release(snapshot, ran[-1]), capture_stack(snapshot, due.stack))
        )
    return label


def _outcomes(node: Node, volumes: Sequence[Volume], response: BackUpTogetherResponse) -> dict[str, VolumeOutcome]:
    """The outcome of each volume in a node's response.

    Raises FailedPrecondition. A node's word counts only for the volumes that it was asked for."""
    results, found = {each.volume: each for each in response.results}, {}
    for name in (each.spec.name for each in volumes):
        if (result := results.get(name)) is None:
            raise FailedPrecondition(f'node "{node_name(node)}" has not finished the backup')
        error = kind_named(result.error_kind)(f'node "{node_name(node)}": {result.error}') if result.error else None
        found[name] = VolumeOutcome(result.backup if result.HasField("backup") else None, error)
    return found
