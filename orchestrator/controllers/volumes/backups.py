"""Decides when backups are due: those of volumes, and that of the swarm's own state. Pure.

The first backup is due at once, and so is one with new settings, so mistakes show early. If the swarm misses several planned
times, it makes one backup for all. `orchestrator.manager.scheduled_backups` carries this out.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from swarm.advice import swarmctl
from swarm.clock import seconds_of
from swarm.errors import NotFound
from swarm.specs.scheduling.schedules import next_firing
from swarm.specs.storage.backups import SCHEDULE
from swarm.v1.control_pb2 import BackupRepository
from swarm.v1.types_pb2 import BackupPlan, Cluster, Secret, Volume

from orchestrator.images import catalog
from orchestrator.queries.standby import ON_STANDBY, is_on_standby
from orchestrator.scheduler.volumes.contents import awaited_node
from orchestrator.scheduler.volumes.placement import is_lost, report_of, where_lost
from orchestrator.store import Snapshot, kinds

RETRY = 300.0  # seconds after a failed backup
IMAGES_TIMEOUT = 300.0  # seconds after a restore in which nodes report that they have its images
Subject = Volume | Cluster


def subjects(snapshot: Snapshot) -> Iterator[Subject]:
    """Everything that has scheduled backups."""
    if snapshot.cluster is not None and snapshot.cluster.spec.backups.target:
        yield snapshot.cluster
    yield from (volume for volume in snapshot.table(kinds.VOLUME) if volume.spec.backups.target)


def due_at(snapshot: Snapshot, subject: Subject) -> float:
    """The wall-clock time of the next backup. 0: at once."""
    due = _scheduled_at(snapshot, subject)
    if isinstance(subject, Cluster) and subject.restored_epoch and subject.spec.backups.images:
        variants = (variant for image in catalog.table(snapshot) if image.used for variant in image.variants)
        if awaited_node(snapshot) is not None or not all(catalog.live_holders(snapshot, each) for each in variants):
            return max(due, subject.restored_epoch + IMAGES_TIMEOUT)  # the epoch is the time of the restore
    return due


def _scheduled_at(snapshot: Snapshot, subject: Subject) -> float:
    plan, status = subject.spec.backups, subject.backup
    if (status.plan, status.secret_id, status.served) != (plan, secret_id(snapshot, plan), status.requested):
        return 0.0
    last = seconds_of(status.attempted_at)
    if status.problem and isinstance(subject, Volume) and seconds_of(subject.home.since) > last:
        return 0.0  # the failure concerned other contents
    planned = _planned(plan.schedule or SCHEDULE, last)
    return min(planned, last + RETRY) if status.problem else planned


@lru_cache(maxsize=4096)
def _planned(schedule: str, after: float) -> float:
    return next_firing(schedule, "", after) or float("inf")


def obstacle(snapshot: Snapshot, subject: Subject) -> str:
    """Why no backup can begin now. Empty if one can."""
    if is_on_standby(snapshot.cluster):
        return ON_STANDBY
    if isinstance(subject, Cluster):
        return ""
    primary = subject.home
    if primary.node_id and is_lost(snapshot, subject):
        return f"it {where_lost(snapshot, subject)}"
    if primary.conflict or awaited_node(snapshot) is not None:
        return f"it may not have the newest contents; `{swarmctl('status')}` says more"
    held = report_of(snapshot.nodes.get(primary.node_id), subject)
    return "" if primary.node_id and held.generation >= primary.generation else "no container has used it yet"


def secret_id(snapshot: Snapshot, plan: BackupPlan) -> str:
    return (snapshot.table(kinds.SECRET).by_name(plan.secret) or Secret()).id


def repository(snapshot: Snapshot, plan: BackupPlan, volume: str = "") -> BackupRepository:
    """Where the backups of a volume are, or without one those of the swarm. Raises NotFound."""
    secret = snapshot.table(kinds.SECRET).by_name(plan.secret)
    if secret is None:
        raise NotFound(f'secret "{plan.secret}" was not found; create it with a line RESTIC_PASSWORD=…')
    cluster_id = (snapshot.cluster or Cluster()).id
    return BackupRepository(plan=plan, volume=volume, secret=secret.spec.data, cluster_id=cluster_id)
