"""The leader starts the checks of backup repositories that are due (`volumes.backups.read_back`).

This loop and the backups never wait for each other. If the leadership ends, the next leader repeats the part.
A check ends early if its backups get another target, or are no longer to be read.
"""

import asyncio
import logging
from collections.abc import Iterator
from dataclasses import KW_ONLY, dataclass
from functools import partial
from zlib import crc32

from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import SwarmError
from swarm.concurrency.task_groups import first_failure
from swarm.host.restic import DATA_TIMEOUT, Restic
from swarm.specs.storage.backups import read_back_of
from swarm.v1.node_pb2 import CheckBackupsRequest
from swarm.v1.node_pb2_grpc import NodeVolumesStub
from swarm.v1.types_pb2 import Cluster, ReadBack, Volume

from orchestrator.api.nodes.agents import AgentChannel, call_agent
from orchestrator.backups.jobs import PERIOD, BackupJob, run_jobs
from orchestrator.core.store import Change, Snapshot, Store, Transactions, Update, copy_of, kinds
from orchestrator.core.volumes.backups import read_back
from orchestrator.core.volumes.backups.read_back import PARTS, verification_progress_of
from orchestrator.core.volumes.backups.schedule import (
    RETRY,
    Subject,
    objects_with_backup_target,
    repository_for_next_backup,
)
from orchestrator.core.volumes.backups.spared import record_part_result_for_candidate

log = logging.getLogger(__name__)


@dataclass(eq=False)
class BackupReader:
    store: Store
    transactions: Transactions
    agent_channel: AgentChannel
    clock: Clock
    _: KW_ONLY
    period: float = PERIOD

    async def run(self) -> None:
        """Reads back the backups that are due, until cancelled.

        Each node reads one volume's repository at a time: the one that has waited longest."""
        await run_jobs(self.store, partial(self._due_jobs, self.clock.monotonic()), self.period)

    def _due_jobs(self, began: float) -> Iterator[BackupJob]:
        snapshot = self.store.snapshot()
        for subject in due_subjects(snapshot, self.clock.wall(), self.clock.monotonic() - began):
            ids = [subject.id, subject.home.node_id] if isinstance(subject, Volume) else [subject.id]
            yield BackupJob(ids, partial(self._attempt_while_wanted, snapshot, subject))

    async def _attempt_while_wanted(self, snapshot: Snapshot, subject: Subject) -> None:
        async with first_failure() as group:
            attempt = group.create_task(self._attempt(snapshot, subject))
            while not attempt.done() and _is_wanted(self.store.snapshot(), subject):
                await asyncio.wait([attempt], timeout=self.period)
            attempt.cancel()

    async def _attempt(self, snapshot: Snapshot, subject: Subject) -> None:
        before, damage, problem = verification_progress_of(subject), None, ""
        try:
            damage = await self._read(snapshot, subject, before.part)
        except (SwarmError, OSError) as error:
            log.warning("the backups of %s were not read back: %s", subject.spec.name, error)
            problem = str(error)

        def record(newest: Snapshot) -> list[Change]:
            current = newest.cluster if isinstance(subject, Cluster) else newest.table(kinds.VOLUME).get(subject.id)
            if current is None:
                return []
            changed, now = copy_of(current), self.clock.wall()
            progress = read_back_of(current.backup, before.target)  # a backup may have changed it meanwhile
            if damage is None:
                after = read_back.progress_after_failure(progress, problem, now)
            else:
                after = read_back.progress_after_result(
                    progress, damage, read_back.verification_interval(snapshot.cluster), now
                )
                record_part_result_for_candidate(after, before)
            read_back.store_verification_progress(changed.backup, after)
            return [Update(changed)]

        try:
            await self.transactions.update(record)
        except SwarmError as error:
            log.warning("the result of reading back the backups of %s was not recorded: %s", subject.spec.name, error)
            await asyncio.sleep(RETRY)  # the same part is still due

    async def _read(self, snapshot: Snapshot, subject: Subject, part: int) -> ReadBack.Damage.ValueType:
        repository = repository_for_next_backup(snapshot, subject)
        if isinstance(subject, Cluster):
            return await Restic(repository).read_back(part, PARTS)
        node = snapshot.nodes[subject.home.node_id]
        agent = NodeVolumesStub(self.agent_channel(node))
        request = CheckBackupsRequest(repository=repository, part=part, parts=PARTS)
        return (await call_agent(node, lambda _: agent.CheckBackups(request, timeout=DATA_TIMEOUT))).damage


def _is_wanted(snapshot: Snapshot, subject: Subject) -> bool:
    targets = (each.spec.backups.target for each in objects_with_backup_target(snapshot) if each.id == subject.id)
    return bool(read_back.verification_interval(snapshot.cluster)) and subject.spec.backups.target in targets


def due_subjects(snapshot: Snapshot, now: float, leading_for: float) -> list[Subject]:
    """The one that has waited longest comes first. `leading_for` is the age of this leadership in seconds."""
    interval = read_back.verification_interval(snapshot.cluster)
    due = (
        each
        for each in objects_with_backup_target(snapshot)
        if interval and read_back.is_verification_due(verification_progress_of(each), interval, now)
    )
    able = (
        each
        for each in due
        if read_back.can_verify_repository(snapshot, each) and leading_for >= _delay(each, interval)
    )
    return sorted(able, key=lambda each: seconds_of(verification_progress_of(each).attempted_at))


def _delay(subject: Subject, interval: float) -> float:
    """How long a new leader waits with a repository.

    It may find many that were never read, for example after an upgrade. Their first parts are spread over one interval,
    or the swarm would download all at once. The later parts keep that distance."""
    if verification_progress_of(subject).HasField("attempted_at"):
        return 0.0
    return interval * crc32(subject.id.encode()) / 2**32
