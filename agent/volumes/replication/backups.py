"""Backs up volumes of this node. Their containers are frozen once, so that all backups show the same instant. Then each
volume goes to its own restic repository.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from swarm.basics.clock import Clock
from swarm.basics.errors import Conflict, SwarmError
from swarm.host.restic import Restic
from swarm.rules import volume_versions
from swarm.specs.storage.backup_sets import as_tags
from swarm.specs.storage.backups import read_back_of
from swarm.v1.control_pb2 import BackupRepository
from swarm.v1.node_pb2 import BackUpTogetherResponse
from swarm.v1.types_pb2 import BackupSet

from agent.host.disk import disk_error
from agent.volumes.copies import VolumeMetadata
from agent.volumes.replication.freezing import Freezer, Frozen
from agent.volumes.replication.snapshots import advance_version_for_copy, snapshots
from agent.volumes.store import VolumeStore

Result = BackUpTogetherResponse.Result


@dataclass
class VolumeBackups:
    """Makes restic backups of this node's volumes."""

    store: VolumeStore
    freezer: Freezer
    clock: Clock

    async def make(self, repositories: Sequence[BackupRepository], frozen: Frozen, label: BackupSet) -> list[Result]:
        """Backs up the volumes as they are at one instant, and returns a result for each.

        It then removes old backups from each repository whose backup succeeded, unless the repository is damaged.

        `frozen` pauses the containers. If the backups belong to a backup set (backups of several volumes from one instant),
        `label` describes that set; otherwise it is empty. The caller may fill in `label` until the containers resume.

        Raises SwarmError if the local snapshot of the files fails. Other errors concern one volume, and are in its result."""
        results = {each.volume: Result(volume=each.volume) for each in repositories}
        ready: dict[str, tuple[Restic, VolumeMetadata]] = {}
        for each in repositories:
            with self._recording_error(results[each.volume]):
                restic = Restic(each)
                ready[each.volume] = restic, await self._prepare_backup(each.volume, restic)
        async with snapshots(self.store, list(ready), frozen, self.clock) as paths:
            at, tags = (label.at.seconds, as_tags(label)) if label.HasField("at") else (self.clock.wall(), [])
            await asyncio.gather(*map(self._update_failover_copies, ready))  # one round serves a whole set
            for name, (restic, version) in ready.items():
                with self._recording_error(results[name]):
                    made = await restic.back_up(paths[name], at, [volume_versions.as_tag(version), *tags])
                    results[name].backup.CopyFrom(made)
        for each in repositories:
            if not results[each.volume].error and not self._is_repository_damaged(each):
                with self._recording_error(results[each.volume]):
                    async with self.store.scratch() as cache:
                        await ready[each.volume][0].remove_old(cache)
        return list(results.values())

    async def _prepare_backup(self, name: str, restic: Restic) -> VolumeMetadata:
        """Prepares the repository, and returns the metadata for the new backup, which says which writes the volume has.

        Raises Conflict if the latest backup has writes that the volume lacks."""
        await restic.prepare()
        latest = volume_versions.of_latest(await restic.backups())
        self.store.local_directory(name)
        version = await advance_version_for_copy(self.store, name, self.freezer)
        if latest is not None and volume_versions.conflicts_with(version, latest):
            self.store.history.branch_at_next_advance(name)
            raise Conflict(
                "no backup was made, because the latest backup has writes that the volume lacks; "
                "`swarmctl status` says what to do"
            )
        return version

    def _is_repository_damaged(self, repository: BackupRepository) -> bool:
        """Whether the regular verification of stored backups (the read-back) has found damage in the repository.

        It reads the managers' latest state, because the damage may have been found since this backup began."""
        declared = self.store.swarm.declared(repository.volume)
        return declared is not None and bool(read_back_of(declared.backup, repository.plan.target).damage)

    async def _update_failover_copies(self, name: str) -> None:
        """If the volume can fail over, brings its copies on other nodes up to date.

        That is needed because the managers do not fail over to a copy that is older than a backup."""
        if (declared := self.store.swarm.declared(name)) and declared.spec.copies.HasField("failover"):
            await self.store.swarm.catch_up(name)

    @contextmanager
    def _recording_error(self, result: Result) -> Iterator[None]:
        try:
            yield
        except (SwarmError, OSError) as error:
            failure = error if isinstance(error, SwarmError) else disk_error(error, self.store.path(result.volume))
            result.error, result.error_kind = str(failure), failure.kind
