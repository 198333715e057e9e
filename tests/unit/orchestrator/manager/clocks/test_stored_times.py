"""Times in the future go back to the present. Jobs and backups then continue, and no job runs twice for one time."""

from collections.abc import Iterator

import pytest
from google.protobuf.descriptor import Descriptor
from swarm.basics.clock import seconds_of, timestamp
from swarm.v1 import types_pb2 as types
from swarm.v1.site_certificates_pb2 import SiteCertificate
from swarm.v1.stacks_pb2 import Stack

from orchestrator.core.controllers.planned_times import MAX_PERIODS, next_cron_time_not_yet_run, record_run
from orchestrator.core.store import Create, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.objects import StoreObject
from orchestrator.core.store.snapshot import Stamp, apply_changes
from orchestrator.core.store.states import running_since
from orchestrator.core.volumes.backups.dates import last_backup_at, next_backup_timestamp
from orchestrator.core.volumes.backups.schedule import backup_due_at
from orchestrator.core.volumes.backups.sets import last_complete_set_at
from orchestrator.features.findings.cluster.clocks import future_date_findings
from orchestrator.manager.clocks.stored_times import EVENTS, PROOFS, RETRIES, corrections

MINUTE, DAY = 60.0, 86400.0
NOW = 20_000 * DAY
AHEAD = NOW + 2 * DAY
STAYS = {
    "it is an expiry date, or one is counted from it": """
        CertificateAuthorityState.rotated_at IssuedCertificate.issued_at IssuedCertificate.expires_at RevokedNode.at
        RestoreStop.until Stack.expires_at SiteCertificate.expires_at SiteCertificate.renew_at Credential.expires_at
        Credential.ends_at Credential.kept_until SiteCookie.expires_at""",
    "it identifies data, a run or a decision": """
        Contents.contents_at Successor.since DataUpgrade.snapshot_at Rewind.to Rewind.at VolumeHome.contents_at
        VolumeHome.leaving_since BackupStatus.contents_at BackupSet.at Volume.contents_at ReleaseSnapshots.at
        BackupStatus.complete_at ReadBack.verified_at ReadBack.candidate_at Task.snapshot_at
        JobRun.planned_at PlannedPeriod.since PlannedPeriod.until FormerName.until""",
    "a node's clock wrote it": """
        NodeDescription.certificate_expires_at ClosedTask.since UsedVolume.used_at HeldVolume.contents_at HeldVolume.settled
        CopyComparison.began_at CopyComparison.finished_at CopyComparison.found_at HostProblem.since NetworkRepair.at
        TaskStatus.at TaskStatus.running_since MemoryKills.last_at ImageReport.since Namesake.used_at""",
    "nothing waits for it": "IssuedCertificate.revoked_at ScheduleStatus.missed",
    "`read_back.is_verification_due` notices the future": "ReadBack.planned_at ReadBack.attempted_at",
}


def times_in(message: Descriptor) -> Iterator[str]:
    for field in message.fields:
        if field.message_type and field.message_type.name == "Timestamp":
            yield f"{message.name}.{field.name}"
        elif field.message_type:
            yield from times_in(field.message_type)


def written(snapshot: Snapshot, at: float, *changes: Create | Update) -> Snapshot:
    return apply_changes(snapshot, changes, Stamp(snapshot.index + 1, timestamp(at)))[0]


def swarm(*objects: StoreObject, at: float = AHEAD) -> Snapshot:
    """The objects are written one second after each other, from `at` on."""
    snapshot = written(Snapshot(), NOW - 100 * DAY, Create(types.Cluster(id="c")))
    for place, each in enumerate(objects):
        snapshot = written(snapshot, at + place, Create(each))
    return snapshot


def corrected(snapshot: Snapshot) -> Snapshot:
    after = written(snapshot, NOW, *corrections(snapshot, NOW))
    assert not corrections(after, NOW)
    return after


def job(cron: str = "* * * * *") -> types.Service:
    return types.Service(id="j", spec=types.ServiceSpec(name="job", schedule=types.Schedule(cron=cron)))


def volume(date: float, attempt: float, problem: str = "") -> types.Volume:
    plan = types.BackupPlan(target="/backups")
    status = types.BackupStatus(
        contents_at=timestamp(date), attempted_at=timestamp(attempt), plan=plan, stored_in=plan.target, problem=problem
    )
    status.sets.add(at=timestamp(date))
    return types.Volume(id="v", spec=types.VolumeSpec(name="data", backups=plan), backup=status)


def test_each_stored_time_is_corrected_or_says_why_not() -> None:
    stored = {name for kind in kinds.KINDS.values() for name in times_in(kind.message.DESCRIPTOR)}
    assert sorted([*EVENTS, *PROOFS, *RETRIES, *" ".join(STAYS.values()).split()]) == sorted(stored)


def test_events_become_the_present_and_keep_their_order() -> None:
    service = types.Service(id="s", update_status=types.UpdateStatus(started_at=timestamp(AHEAD + 1)))
    tasks = [types.Task(id=id_, service_id="s", status=types.TaskStatus(state=types.TASK_STATE_FAILED)) for id_ in "ab"]
    after = corrected(swarm(tasks[0], service, tasks[1]))
    old, new = (seconds_of(after.tasks[id_].meta.created_at) for id_ in "ab")
    assert NOW - 1 < old < seconds_of(after.services["s"].update_status.started_at) < new <= NOW
    assert seconds_of(after.tasks["b"].status.recorded_at) == new


@pytest.mark.parametrize(
    ("snapshot", "now"),
    [(swarm(job(), at=NOW + 30), NOW), (swarm(job()), 0.0)],
    ids=["a small skew", "a host that has booted without a date"],
)
def test_nothing_changes_for(snapshot: Snapshot, now: float) -> None:
    assert not corrections(snapshot, now)


def test_only_a_creation_in_the_future_can_be_changed() -> None:
    for at, stamp in (NOW - 5, Stamp(9, timestamp(NOW))), (AHEAD, Stamp(9, timestamp(NOW), corrects_times=False)):
        changed = copy_of((snapshot := swarm(job(), at=at)).services["j"])
        changed.meta.created_at.CopyFrom(timestamp(NOW - DAY))
        assert seconds_of(apply_changes(snapshot, [Update(changed)], stamp)[0].services["j"].meta.created_at) == at


@pytest.mark.parametrize(("at", "retry_at"), [(NOW - 5, AHEAD + DAY), (AHEAD, NOW)])
def test_a_retry_is_due_only_if_a_wrong_clock_wrote_its_object(at: float, retry_at: float) -> None:
    after = corrected(swarm(SiteCertificate(id="s", retry_at=timestamp(AHEAD + DAY)), at=at))
    assert seconds_of(after.table(kinds.SITE_CERTIFICATE)["s"].retry_at) == retry_at


@pytest.mark.parametrize(("reported", "counted"), [(NOW - 3, NOW - 3), (AHEAD, NOW)])
def test_a_worker_whose_clock_is_ahead_does_not_keep_its_tasks_young(reported: float, counted: float) -> None:
    status = types.TaskStatus(state=types.TASK_STATE_RUNNING, running_since=timestamp(reported))
    assert running_since(swarm(types.Task(id="t", service_id="s", status=status), at=NOW).tasks["t"]) == counted


def test_a_preview_never_expires_sooner() -> None:
    after = corrected(swarm(Stack(id="p", expires_at=timestamp(AHEAD + DAY))))
    assert seconds_of(after.table(kinds.STACK)["p"].expires_at) == AHEAD + DAY


def test_a_backup_in_the_future_is_not_new_and_the_next_one_is_due() -> None:
    before = swarm(volume(AHEAD, AHEAD))
    for snapshot in before, (after := corrected(before)):
        assert last_backup_at(snapshot.table(kinds.VOLUME)["v"].backup, NOW) == 0
        assert [each.kind for each in future_date_findings(snapshot, NOW)] == ["backups-ahead"]
    assert backup_due_at(after, after.table(kinds.VOLUME)["v"]) <= NOW


def test_later_backups_follow_a_wrong_date_and_show_their_true_age() -> None:
    later = volume(AHEAD, NOW - 600)
    assert next_backup_timestamp([later], NOW) == AHEAD + 1
    assert last_complete_set_at([later], NOW) == last_complete_set_at([later, later], NOW) == NOW - 600
    assert last_complete_set_at([volume(AHEAD, NOW, "the disk is full")], NOW) == 0
    later.spec.backups.target = "/elsewhere"
    assert next_backup_timestamp([later], NOW) == NOW


def test_a_job_continues_and_later_skips_the_times_for_which_it_ran_too_early() -> None:
    service = job()
    for planned in NOW - MINUTE, NOW, AHEAD, AHEAD + MINUTE, AHEAD + 2 * MINUTE:
        record_run(service, planned)
    service.schedule_status.decided_until.CopyFrom(timestamp(AHEAD + 2 * MINUTE))
    after = corrected(swarm(service))
    service = after.services["j"]
    assert next_cron_time_not_yet_run(service, seconds_of(service.schedule_status.decided_until)) == NOW + MINUTE
    assert next_cron_time_not_yet_run(service, AHEAD - 1) == AHEAD + 3 * MINUTE
    assert not list(future_date_findings(after, NOW))
    assert [each.kind for each in future_date_findings(after, AHEAD - 1)] == ["runs-ahead"]


def test_many_missed_runs_neither_grow_the_record_nor_close_the_gap() -> None:
    service, times = job(), [start + 2 * MINUTE * count for start in (NOW - DAY, AHEAD) for count in range(30)]
    for planned in times:
        record_run(service, planned)
    assert len(service.schedule_status.ran) == MAX_PERIODS
    assert next_cron_time_not_yet_run(service, NOW) == NOW + MINUTE
    assert all(next_cron_time_not_yet_run(service, planned - 1) > planned for planned in times)
