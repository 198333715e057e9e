"""The leader starts the backups that are due (`volumes.backups.schedule`) and records their results.

A volume's primary node makes its backup and gets the secret with the call. The leader backs up the swarm's state itself. If
the leadership ends, running backups are cancelled, and the next leader repeats them.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from copy import deepcopy
from dataclasses import KW_ONLY, dataclass
from functools import partial
from pathlib import Path

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import Conflict, SwarmError
from swarm.basics.names import SNAPSHOT_IMAGES_SUFFIX
from swarm.host.restic import Restic
from swarm.host.spare_room import check_spare_room
from swarm.rules.volume_versions import of_latest
from swarm.specs.storage.backup_sets import as_tags, kept_sets
from swarm.specs.storage.backups import has_images
from swarm.v1.control_pb2 import Backup
from swarm.v1.node_pb2_grpc import NodeVolumesStub
from swarm.v1.types_pb2 import NODE_STATE_READY, BackupPlan, BackupSet, BackupStatus, Cluster, Contents, Volume

from orchestrator.api.nodes.agents import AgentChannel, call_agent
from orchestrator.backups.jobs import PERIOD, BackupJob, run_jobs
from orchestrator.backups.sets import BackupSets, SetAttempt
from orchestrator.core.store import Change, Snapshot, Store, Transactions, Update, copy_of, kinds
from orchestrator.core.volumes.backups.dates import next_backup_timestamp
from orchestrator.core.volumes.backups.read_back import verification_interval
from orchestrator.core.volumes.backups.schedule import (
    Subject,
    backup_due_at,
    backup_repository,
    backup_secret_id,
    backups_exempt_from_retention,
    is_state_backup_outdated,
    repository_for_next_backup,
    why_backup_cannot_start,
)
from orchestrator.core.volumes.backups.sets import DueBackupSet, backup_groups, due_backup_sets
from orchestrator.core.volumes.backups.spared import record_backup_for_verification
from orchestrator.core.volumes.contents import (
    needs_backup_repository_scan,
    node_yet_to_report_volumes,
    nodes_never_given_volume,
)

log = logging.getLogger(__name__)

CHECK_TIMEOUT = 20.0  # seconds to list a repository's backups; tasks may wait for it


@dataclass(eq=False)
class ScheduledBackups:
    """Makes the backups that are due. `saved` provides a file with the swarm's snapshot."""

    store: Store
    transactions: Transactions
    agent_channel: AgentChannel
    saved: Callable[[], AbstractAsyncContextManager[Path]]
    clock: Clock
    _: KW_ONLY
    period: float = PERIOD

    async def run(self) -> None:
        """Makes the backups that are due, until cancelled.

        Each node takes part in one set at a time, because each needs room for a copy."""
        await run_jobs(self.store, self._due_jobs, self.period)

    def _due_jobs(self) -> Iterator[BackupJob]:
        snapshot, now = self.store.snapshot(), self.clock.wall()
        if snapshot.nodes.ids_in_state(NODE_STATE_READY) and node_yet_to_report_volumes(snapshot) is None:
            for volume in snapshot.table(kinds.VOLUME):
                if needs_backup_repository_scan(snapshot, volume):
                    yield BackupJob([volume.id], partial(self._check, snapshot, volume))
        for due in sorted(due_backup_sets(snapshot, now), key=lambda each: each.volumes[0].backup.attempted_at.seconds):
            ids = [id_ for each in due.volumes for id_ in (each.id, each.home.node_id)]
            yield BackupJob(ids, partial(self._back_up_volumes, snapshot, due))
        cluster = snapshot.cluster or Cluster()
        if (
            cluster.spec.backups.target
            and backup_due_at(snapshot, cluster) <= now
            and not why_backup_cannot_start(snapshot, cluster)
        ):
            yield BackupJob([cluster.id], partial(self._back_up_state, snapshot, cluster))

    async def _back_up_volumes(self, snapshot: Snapshot, due: DueBackupSet) -> None:
        attempt = await BackupSets(self.store, self.agent_channel, self.clock).make(snapshot, due)
        latest = {name: each.backup for name, each in attempt.outcomes.items()}
        for volume in due.volumes:
            if error := attempt.outcomes[volume.spec.name].error:
                log.warning("the backup of %s failed: %s", volume.spec.name, error)
                if isinstance(error, Conflict):
                    latest[volume.spec.name] = await self._latest(snapshot, volume)

        def record(newest: Snapshot) -> Iterator[Change]:
            spared_sets = _spared_sets(newest, due.volumes[0])
            for volume in due.volumes:
                if (current := newest.table(kinds.VOLUME).get(volume.id)) is None:
                    continue
                changed, outcome = copy_of(current), attempt.outcomes[volume.spec.name]
                status = changed.backup
                _record_set(status, attempt, volume.spec.backups, spared_sets)
                self._record_attempt(status, snapshot, volume, latest[volume.spec.name], str(outcome.error or ""))
                if outcome.backup is not None:
                    status.node_id, status.node_name = volume.home.node_id, snapshot.nodes.name_of(volume.home.node_id)
                    record_backup_for_verification(status, verification_interval(newest.cluster), self.clock.wall())
                yield Update(changed)
            if (
                any(each is not None for each in latest.values())
                and newest.cluster is not None
                and is_state_backup_outdated(newest, newest.cluster)
            ):
                cluster = copy_of(newest.cluster)
                cluster.backup.requested += 1
                yield Update(cluster)

        await self._record(due.volumes[0], lambda newest: list(record(newest)))

    async def _back_up_state(self, snapshot: Snapshot, cluster: Cluster) -> None:
        made, missing, problem = None, "", ""
        try:
            made, missing = await self._save_state(snapshot, cluster)
            if not missing:  # else an old backup may have the only copy of an image
                await self._remove_old_states(cluster)
        except (SwarmError, OSError) as error:
            problem = str(error)
            log.warning("the backup of %s failed: %s", cluster.spec.name, problem)

        def record(newest: Snapshot) -> list[Change]:
            changed = copy_of(newest.cluster or cluster)
            status = changed.backup
            if made is not None and status.stored_in != cluster.spec.backups.target:
                status.ClearField("complete_at")
            self._record_attempt(status, snapshot, cluster, made, missing or problem)
            status.incomplete = status.incomplete + 1 if missing else 0
            if made is not None and not missing:
                status.complete_at.CopyFrom(made.contents_at)
                record_backup_for_verification(status, verification_interval(newest.cluster), self.clock.wall())
            return [Update(changed)]

        await self._record(cluster, record)

    def _record_attempt(
        self, status: BackupStatus, snapshot: Snapshot, subject: Subject, latest: Backup | None, problem: str
    ) -> None:
        """Writes the outcome of an attempt into `status`. `snapshot` and `subject` are those with which the attempt began."""
        plan = subject.spec.backups
        status.plan.CopyFrom(plan)
        status.attempted_at.CopyFrom(timestamp(self.clock.wall()))
        status.problem, status.served = problem, subject.backup.requested
        status.secret_id = backup_secret_id(snapshot, plan)
        _record_latest(status, latest, plan)

    async def _record(self, subject: Subject, decide: Callable[[Snapshot], list[Change]]) -> None:
        try:
            await self.transactions.update(decide)
        except SwarmError as error:
            log.warning("the result for the backups of %s was not recorded: %s", subject.spec.name, error)

    async def _check(self, snapshot: Snapshot, volume: Volume) -> None:
        """Records the latest backup of a volume. If its repository is unreachable, the first attempt finds it."""
        latest = await self._latest(snapshot, volume)

        def record(newest: Snapshot) -> list[Change]:
            current = newest.table(kinds.VOLUME).get(volume.id)
            if current is None:
                return []
            changed = copy_of(current)
            changed.backup.checked_epoch = (snapshot.cluster or Cluster()).epoch
            _record_latest(changed.backup, latest, volume.spec.backups)
            return [Update(changed)]

        await self._record(volume, record)

    async def _latest(self, snapshot: Snapshot, volume: Volume) -> Backup | None:
        """The latest backup in the repository, as the volume's node or else another one sees it. None if it sees none."""
        nodes, others = (
            snapshot.nodes,
            nodes_never_given_volume(snapshot, volume.spec.name),
        )  # the node gets the repository's secret
        given = (each for each in nodes.with_volume(volume.spec.name) if each.id not in others)
        able = (nodes.get(volume.home.node_id), *given, *nodes.managers(), *nodes)
        node = next((each for each in able if each is not None and each.status.state == NODE_STATE_READY), None)
        if node is None:
            return None
        try:
            request = backup_repository(snapshot, volume.spec.backups, volume.spec.name)
            agent = NodeVolumesStub(self.agent_channel(node))
            listed = await call_agent(node, lambda _: agent.ListBackups(request, timeout=CHECK_TIMEOUT))
        except SwarmError:
            return None
        return listed.backups[-1] if listed.backups else None

    async def _save_state(self, snapshot: Snapshot, cluster: Cluster) -> tuple[Backup, str]:
        """Returns the backup, and why it lacks images if it does."""
        restic = Restic(repository_for_next_backup(snapshot, cluster))
        await restic.prepare()
        at = next_backup_timestamp([cluster], self.clock.wall())  # the snapshot has at least all changes until now
        async with self.saved() as path:
            images = Path(f"{path}{SNAPSHOT_IMAGES_SUFFIX}")
            missing = await self._save_images(images) if has_images(cluster.spec.backups) else ""
            tags = as_tags(BackupSet(at=timestamp(int(at)), is_partial=bool(missing)))
            return await restic.back_up(path, at, tags, beside=[images.name] if images.exists() else []), missing

    async def _remove_old_states(self, cluster: Cluster) -> None:
        """Asks the store again, because a read-back may have found damage since the backup began."""
        snapshot = self.store.snapshot()
        if snapshot.cluster is not None and snapshot.cluster.spec.backups == cluster.spec.backups:
            await Restic(repository_for_next_backup(snapshot, snapshot.cluster)).remove_old()

    async def _save_images(self, path: Path) -> str:
        """Returns why images are missing, if some are. The state is worth a backup without them."""
        from orchestrator.api.images.saving import ImageArchive  # loads tarfile

        archive = ImageArchive(self.store.snapshot(), self.agent_channel)
        try:
            async for chunk in archive.chunks():
                await asyncio.to_thread(_append, path, chunk)
        except (SwarmError, OSError) as error:
            path.unlink(missing_ok=True)
            return f"the leader could not save them: {error}"
        return archive.left_out[0] if archive.left_out else ""


def _append(path: Path, chunk: bytes) -> None:
    check_spare_room(path.parent, len(chunk))
    with path.open("ab") as file:
        file.write(chunk)


def _record_latest(status: BackupStatus, latest: Backup | None, plan: BackupPlan) -> None:
    if latest is not None:
        status.contents_at.CopyFrom(latest.contents_at)
        status.stored_in = plan.target
        status.newest.CopyFrom(of_latest([latest]) or Contents(contents_at=latest.contents_at))


def _spared_sets(snapshot: Snapshot, volume: Volume) -> list[BackupSet]:
    """The sets of backups that any volume of this one's group spares.

    If one volume of a set spares its backup, all do. So the whole stack can return to that moment."""
    group = next((each for _, each in backup_groups(snapshot) if any(other.id == volume.id for other in each)), [])
    return [label for each in group for label in backups_exempt_from_retention(each.backup, each.spec.backups.target)]


def _record_set(status: BackupStatus, attempt: SetAttempt, plan: BackupPlan, spared_sets: Sequence[BackupSet]) -> None:
    sets = list(status.sets) if status.stored_in == plan.target else []
    if attempt.complete is not None:
        sets.append(BackupSet(at=attempt.complete.at, release_id=attempt.complete.release_id))
    dates = {each.at.seconds for each in (*kept_sets(plan, sets), *spared_sets)}
    kept = deepcopy([each for each in sets if each.at.seconds in dates])
    del status.sets[:]
    status.sets.extend(kept)
    status.set_problem = attempt.set_problem
