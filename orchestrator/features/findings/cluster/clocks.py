"""Reports job runs and backups that are dated in the future, because a clock was ahead."""

from collections.abc import Iterator

from swarm.basics.clock import is_ahead, seconds_of
from swarm.specs.scheduling.schedules import next_firing, show_time
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Service, Volume

from orchestrator.core.controllers.planned_times import end_of_recorded_period
from orchestrator.core.controllers.runs import has_cron_schedule
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.backups.schedule import objects_with_backup_target
from orchestrator.features.findings.finding import NOTE, finding

_CHECK_CLOCK_ADVICE = "check the leader's clock. If it is right, "


def future_date_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """Reports scheduled jobs and backups whose stored times lie in the future. `now` is the wall-clock time."""
    for service in sorted(filter(has_cron_schedule, snapshot.services), key=lambda each: each.spec.name):
        if not service.removing and is_ahead(until := _end_of_skipped_runs(service, now), now):
            when = show_time(until, service.spec.schedule.time_zone)
            problem = f"skips its runs until {when}, because it already ran them while a clock was ahead"
            yield finding(
                "service",
                service.spec.name,
                "runs-ahead",
                problem,
                _CHECK_CLOCK_ADVICE + "wait until that time",
                severity=NOTE,
            )
    for subject in objects_with_backup_target(snapshot):
        if is_ahead(date := seconds_of(subject.backup.contents_at), now):
            problem = (
                f"has a backup dated {show_time(date, '')}, which is in the future. "
                "New backups must be dated after it, so the retention rules keep fewer of them"
            )
            advice = _CHECK_CLOCK_ADVICE + "wait for that date, or choose another backup target"
            if isinstance(subject, Volume):
                yield finding("volume", subject.spec.name, "backups-ahead", problem, advice, severity=NOTE)
            else:
                yield finding("swarm", "", "backups-ahead", f"The swarm's state {problem}", advice, severity=NOTE)


def _end_of_skipped_runs(service: Service, now: float) -> float:
    """The time until which a cron job skips its scheduled runs. 0 if its next scheduled run will take place."""
    planned = next_firing(service.spec.schedule.cron, service.spec.schedule.time_zone, now) or 0.0
    decided = seconds_of(service.schedule_status.decided_until)
    return max(decided if planned <= decided else 0.0, end_of_recorded_period(service, planned))
