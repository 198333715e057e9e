"""Decides when backups are due: those of volumes, and that of the swarm's own state. Pure.

The first backup is due at once, and so is one with new settings, so mistakes show early. If the swarm misses several
planned times, it makes one backup for all. `sets` groups the volumes. `orchestrator.backups.scheduled` makes the
backups.

The backup of the state must not be older than those of the volumes, or a restored database would start with an outdated
password or image. So the state is also backed up after each successful *release* (a deployment of a stack), and after the
backup of a volume if a setting has changed.
"""

import math
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import chain

from swarm.basics.clock import seconds_of
from swarm.basics.errors import NotFound
from swarm.specs.scheduling.schedules import next_firing
from swarm.specs.storage.backups import MAX_KEPT, SCHEDULE, has_images, read_back_of
from swarm.text.advice import swarmctl
from swarm.v1.control_pb2 import BackupRepository
from swarm.v1.types_pb2 import BackupPlan, BackupSet, BackupStatus, Cluster, Config, Secret, ServiceRevision, Volume

from orchestrator.core.images import catalog
from orchestrator.core.queries.restores import are_backups_needed_by_restore_or_clone
from orchestrator.core.queries.standby import ON_STANDBY, is_on_standby
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.contents import node_yet_to_report_volumes
from orchestrator.core.volumes.primary_nodes import describe_lost_primary, is_primary_lost, volume_report_of
from orchestrator.stacks.states import has_served

RETRY = 300.0  # seconds after a failed backup
MAX_RETRY = 3600.0  # the delay doubles up to this while images are missing, because each attempt adds a backup
REST_FACTOR = 5  # after a backup of the state, a release waits this many times as long for the next one
IMAGES_TIMEOUT = 300.0  # seconds after a restore in which nodes report that they have its images
Subject = Volume | Cluster


def objects_with_backup_target(snapshot: Snapshot) -> Iterator[Subject]:
    """Everything that has scheduled backups: the swarm's own state, and volumes."""
    if snapshot.cluster is not None and snapshot.cluster.spec.backups.target:
        yield snapshot.cluster
    yield from (volume for volume in snapshot.table(kinds.VOLUME) if volume.spec.backups.target)


def backup_due_at(snapshot: Snapshot, subject: Subject) -> float:
    """The wall-clock time at which the next backup is due. 0 means at once."""
    due = min(scheduled_backup_at(snapshot, subject), _retry_or_release_backup_at(snapshot, subject))
    if isinstance(subject, Cluster) and subject.restored_epoch and has_images(subject.spec.backups):
        variants = (variant for image in catalog.table(snapshot) if image.used for variant in image.variants)
        if node_yet_to_report_volumes(snapshot) is not None or not all(
            catalog.live_holders(snapshot, each) for each in variants
        ):
            return max(due, subject.restored_epoch + IMAGES_TIMEOUT)  # the epoch is the time of the restore
    return due


def scheduled_backup_at(snapshot: Snapshot, subject: Subject) -> float:
    """The wall-clock time of the next backup by the schedule. 0 (at once) if the settings changed or a user requested one.

    Retries and the backups that follow releases are not considered."""
    plan, status = subject.spec.backups, subject.backup
    if (status.plan, status.secret_id, status.served) != (plan, backup_secret_id(snapshot, plan), status.requested):
        return 0.0
    return _next_scheduled_time(plan.schedule or SCHEDULE, seconds_of(status.attempted_at))


def _retry_or_release_backup_at(snapshot: Snapshot, subject: Subject) -> float:
    """The wall-clock time of a retry, or of the backup that follows a release. Infinite if neither is needed."""
    status, last = subject.backup, seconds_of(subject.backup.attempted_at)
    if status.problem and not status.incomplete:
        has_other_contents = isinstance(subject, Volume) and seconds_of(subject.home.since) > last
        return 0.0 if has_other_contents else last + RETRY
    if isinstance(subject, Volume):
        return math.inf
    if not (status.incomplete or status.HasField("complete_at")):
        return 0.0  # an earlier release made the newest backup, by default without images
    retry = last + min(RETRY * 2.0 ** min(status.incomplete - 1, 10), MAX_RETRY) if status.incomplete else math.inf
    began, served = _last_backup_began_at(status), max(_successful_release_times(snapshot), default=0.0)
    return min(retry, max(math.ceil(served), last + REST_FACTOR * (last - began))) if served > began else retry


def _successful_release_times(snapshot: Snapshot) -> Iterator[float]:
    """Yields the time of the last change of each successful release. Leaves out those of cloned stacks."""
    for stack in snapshot.table(kinds.STACK):
        if not stack.HasField("copy"):
            releases = snapshot.releases.named(stack.spec.name)
            yield from (seconds_of(each.meta.updated_at) for each in releases if has_served(each))


def is_state_backup_outdated(snapshot: Snapshot, cluster: Cluster) -> bool:
    """Whether a release, revision, secret or config is newer than the last backup of the swarm's state."""
    specs: Iterable[ServiceRevision | Secret | Config]
    specs = chain(snapshot.revisions, snapshot.table(kinds.SECRET), snapshot.table(kinds.CONFIG))
    times = chain(_successful_release_times(snapshot), (seconds_of(each.meta.created_at) for each in specs))
    return bool(cluster.spec.backups.target) and max(times, default=0.0) > _last_backup_began_at(cluster.backup)


def _last_backup_began_at(status: BackupStatus) -> float:
    """When the newest backup began. If a wrong clock has dated it after the last attempt, the time of that attempt."""
    return min(seconds_of(status.contents_at), seconds_of(status.attempted_at))


@lru_cache(maxsize=4096)
def _next_scheduled_time(schedule: str, after: float) -> float:
    return next_firing(schedule, "", after) or math.inf


def why_backup_cannot_start(snapshot: Snapshot, subject: Subject) -> str:
    """Why no backup can begin now. Empty if one can."""
    if is_on_standby(snapshot.cluster):
        return ON_STANDBY
    if isinstance(subject, Cluster):
        return ""
    primary = subject.home
    if primary.node_id and is_primary_lost(snapshot, subject):
        return f"it {describe_lost_primary(snapshot, subject)}"
    if primary.conflict or node_yet_to_report_volumes(snapshot) is not None:
        return f"another node or a backup may have newer data than the volume's node; `{swarmctl('status')}` says more"
    held = volume_report_of(snapshot.nodes.get(primary.node_id), subject)
    return "" if primary.node_id and held.generation >= primary.generation else "no container has used it yet"


def backup_secret_id(snapshot: Snapshot, plan: BackupPlan) -> str:
    return (snapshot.table(kinds.SECRET).by_name(plan.secret) or Secret()).id


def backup_repository(snapshot: Snapshot, plan: BackupPlan, volume: str = "") -> BackupRepository:
    """The repository with the backups of `volume`, or of the swarm's state if `volume` is empty. Raises NotFound."""
    secret = snapshot.table(kinds.SECRET).by_name(plan.secret)
    if secret is None:
        raise NotFound(f'secret "{plan.secret}" was not found; create it with a line RESTIC_PASSWORD=…')
    cluster_id = (snapshot.cluster or Cluster()).id
    return BackupRepository(plan=plan, volume=volume, secret=secret.spec.data, cluster_id=cluster_id)


def backups_exempt_from_retention(status: BackupStatus, target: str) -> list[BackupSet]:
    """The backups that the retention never removes: the last verified one, and the one that is being verified."""
    progress = read_back_of(status, target)
    return [BackupSet(at=at) for at in (progress.verified_at, progress.candidate_at) if at.seconds]


def repository_for_next_backup(snapshot: Snapshot, subject: Subject) -> BackupRepository:
    """The repository for the next backup of a volume or of the swarm's state. Raises NotFound.

    While a restore or a clone of a stack needs the backups, the retention policy removes none. restic's lock is not
    enough, because it is released between two reads."""
    found = backup_repository(snapshot, subject.spec.backups, subject.spec.name if isinstance(subject, Volume) else "")
    found.has_backups = subject.backup.stored_in == found.plan.target
    found.is_damaged = bool(read_back_of(subject.backup, found.plan.target).damage)
    found.kept_sets.extend(backups_exempt_from_retention(subject.backup, found.plan.target))
    if are_backups_needed_by_restore_or_clone(snapshot, found.volume):
        found.plan.keep_last = MAX_KEPT
    return found
