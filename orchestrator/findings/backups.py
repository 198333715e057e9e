"""Scheduled backups that failed, are missing, or stayed behind on another node."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.advice import swarmctl
from swarm.clock import seconds_of
from swarm.specs.scheduling.schedules import show_time
from swarm.specs.storage.backups import left_behind
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Volume

from orchestrator.controllers.volumes.backups import due_at, obstacle, subjects
from orchestrator.findings.finding import NOTE, Kind, finding
from orchestrator.queries.standby import is_on_standby
from orchestrator.store import Snapshot

LATE = 3600.0  # seconds after its planned time at which a backup counts as missing


def backup_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """`now` is the wall-clock time."""
    if is_on_standby(snapshot.cluster):
        return  # that has a finding of its own
    for subject in subjects(snapshot):
        if not isinstance(subject, Volume):
            type_, name, what = "swarm", "", "The swarm's state was"
            other_way = "choose another target: " + swarmctl("swarm update --backup-to TARGET")
        elif subject.home.node_id and not subject.home.conflict:
            type_, name, what = "volume", subject.spec.name, "was"
            other_way = "try now: " + swarmctl("volume backups --now {}", name)
        else:
            continue  # it has no data yet, or a finding of its own
        due = due_at(snapshot, subject) or seconds_of(subject.meta.updated_at)
        left = left_behind(subject, subject.home.node_id) if isinstance(subject, Volume) else None
        kind: Kind
        if subject.backup.problem:
            kind, why = "backup-failed", subject.backup.problem
        elif now > due + LATE:
            kind, why = "backup-missing", obstacle(snapshot, subject) or "the next backup is not complete yet"
        else:
            if left and isinstance(subject, Volume):
                problem = f"is on {snapshot.nodes.name_of(subject.home.node_id)} now; {left.problem}"
                yield finding(type_, name, "backups-elsewhere", problem, left.advice, severity=NOTE)
            continue
        last = seconds_of(subject.backup.contents_at)
        when = f"last backed up at {show_time(last, '')}" if last else "never backed up"
        advice = f"remove the cause; then wait for the next attempt, or {other_way}"
        if left:
            why, advice = f"{why}; {left.problem}", left.advice
        yield finding(type_, name, kind, f"{what} {when}: {why}", advice)
