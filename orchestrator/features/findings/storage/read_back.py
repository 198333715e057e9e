"""Reports backup repositories that the periodic verification has found damaged, or could not read."""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.specs.scheduling.schedules import show_time
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import ReadBack, Volume

from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.backups.read_back import (
    can_verify_repository,
    verification_interval,
    verification_progress_of,
)
from orchestrator.core.volumes.backups.schedule import Subject, objects_with_backup_target
from orchestrator.features.findings.finding import Kind, finding
from orchestrator.features.findings.storage.backups import LATE


def unreadable_backup_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """Reports backups that the periodic verification found damaged, or could not read. `now` is the wall-clock time."""
    if is_on_standby(snapshot.cluster):
        return  # it makes no backups
    for subject in objects_with_backup_target(snapshot):
        progress = verification_progress_of(subject)
        planned = seconds_of(progress.planned_at)
        is_late = now > planned + verification_interval(snapshot.cluster) + LATE  # a single failure is not enough
        if progress.damage:
            lost = "missing" if progress.damage == ReadBack.DAMAGE_MISSING else "corrupt"
            problem = (
                f"has damaged backups in {subject.backup.stored_in}: stored data is {lost}. "
                "New backups there reuse it, and may not restore"
            )
            advice = "keep that repository for its older backups, and start a new one in another directory or bucket: "
            yield _finding_for_volume_or_swarm(
                subject, "backups-damaged", problem, advice + _command_to_change_target(snapshot, subject)
            )
        elif progress.problem and is_late and not subject.backup.problem and can_verify_repository(snapshot, subject):
            problem = f"has backups that could not be read back since {show_time(planned, '')}: {progress.problem}"
            advice = "remove the cause, and wait for the next attempt; or choose another target: "
            yield _finding_for_volume_or_swarm(
                subject, "backups-unread", problem, advice + _command_to_change_target(snapshot, subject)
            )


def _finding_for_volume_or_swarm(subject: Subject, kind: Kind, problem: str, advice: str) -> Finding:
    if isinstance(subject, Volume):
        return finding("volume", subject.spec.name, kind, problem, advice)
    return finding("swarm", "", kind, f"The swarm's state {problem}", advice)


def _command_to_change_target(snapshot: Snapshot, subject: Subject) -> str:
    """The command that moves the backups to a new repository.

    A new repository is the only remedy that every version of restic has, and that deletes nothing."""
    if isinstance(subject, Volume):
        command = swarmctl("volume update --backup-to TARGET {}", subject.spec.name)
        return origin_of_settings(snapshot, subject.spec.labels).lasting(command)
    return swarmctl("swarm update --backup-to TARGET")
