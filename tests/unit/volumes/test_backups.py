"""Scheduled backups: their settings, when they are due, and what `status` says."""

from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.storage.backups import MAX_KEPT, check_plan, credentials, kept, set_keep
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Stack

from orchestrator.core.objects.backups import check_backup_secret, check_secret_still_opens_backups
from orchestrator.core.objects.plain import PLAIN
from orchestrator.core.store import Create, Snapshot, kinds
from orchestrator.core.volumes.backups.schedule import RETRY, backup_due_at, repository_for_next_backup
from orchestrator.features.findings.storage.backups import LATE, backup_findings
from tests.support.snapshots.volumes import node, volume, world

DAY = 86400.0


@pytest.mark.parametrize(
    "target", ["", "backups", "rclone:x", "s3:https://ann:sesame@host/b", "sftp://-oX@host/d", "sftp://a@host -x/d"]
)
def test_other_targets_are_refused(target: str) -> None:
    with pytest.raises(InvalidArgument, match="write /DIRECTORY"):
        check_plan(types.BackupPlan(target=target, secret="vault"))


@pytest.mark.parametrize("text", ["", "7", "daily", "daily=-1", "daily=0", "hourly=1"])
def test_a_wrong_retention_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument, match="--backup-keep"):
        set_keep(types.BackupPlan(), text, "--backup-keep")


@pytest.mark.parametrize(
    ("target", "secret", "said"),
    [
        ("/b", b"sesame", "KEY=VALUE"),
        ("/b", b"RESTIC_PASSWORD_COMMAND=sesame", "KEY=VALUE"),
        ("s3:host/b", b"RESTIC_PASSWORD=sesame", "AWS_ACCESS_KEY_ID"),
        ("sftp://a@host/b", b"RESTIC_PASSWORD=sesame\nSSH_HOST_KEY=x", "private SSH key"),
    ],
)
def test_a_wrong_secret_is_explained_and_not_shown(target: str, secret: bytes, said: str) -> None:
    with pytest.raises(InvalidArgument, match=said) as refused:
        credentials(types.BackupPlan(target=target), secret)
    assert "sesame" not in str(refused.value)


def backed_up() -> types.Volume:
    made = volume()
    made.spec.backups.target = made.backup.plan.target = "/backups"
    made.backup.attempted_at.CopyFrom(timestamp(DAY + 5))
    made.backup.contents_at.CopyFrom(timestamp(DAY))
    return made


def test_a_backup_is_due_as_planned_soon_after_a_failure_and_at_once_with_new_settings() -> None:
    data = backed_up()
    assert backup_due_at(world(), data) == 2 * DAY
    data.backup.problem = "no room"
    assert backup_due_at(world(), data) == DAY + 5 + RETRY
    data.spec.backups.target = "/larger"
    assert backup_due_at(world(), data) == 0


def test_a_missing_backup_is_a_finding() -> None:
    snapshot = world(node(1, down=True), backed_up())
    assert not list(backup_findings(snapshot, 2 * DAY + 60))
    (found,) = backup_findings(snapshot, 2 * DAY + LATE + 1)
    assert (found.kind, found.severity) == ("backup-missing", "warning")
    assert found.problem == "was last backed up at 1970-01-02 00:00 UTC: it is on w1, which is down"


def test_the_password_of_backups_cannot_be_rotated_away_but_can_be_put_back() -> None:
    def rotate(content: bytes, problem: str = "") -> None:
        data = types.Volume(id="v", spec=types.VolumeSpec(name="data"))
        data.spec.backups.target, data.spec.backups.secret = "/b", "vault"
        data.backup.contents_at.seconds, data.backup.problem = 1, problem
        old, new = (types.FileSpec(name="vault", data=each) for each in (b"RESTIC_PASSWORD=a", content))
        PLAIN[kinds.SECRET].update(Snapshot().with_changes([Create(data)]), old, new)

    rotate(b"RESTIC_PASSWORD=a\nAWS_ACCESS_KEY_ID=new")
    rotate(b"RESTIC_PASSWORD=b", "/b: wrong password or no key found")
    with pytest.raises(FailedPrecondition, match="restic key add"):
        rotate(b"RESTIC_PASSWORD=b")
    with pytest.raises(InvalidArgument, match="needs a line RESTIC_PASSWORD"):
        rotate(b"AWS_ACCESS_KEY_ID=new")


LATIN_1 = types.FileSpec(name="vault", data=b"# backups\nRESTIC_PASSWORD=gr\xfcn\n")


def test_backups_cannot_begin_to_use_a_secret_that_is_not_text() -> None:
    data = volume()
    data.spec.backups.target, data.spec.backups.secret = "/backups", "vault"
    snapshot = world().with_changes([Create(types.Secret(id="s", spec=LATIN_1, number=1))])
    with pytest.raises(InvalidArgument, match='secret "vault": line 2 is not valid UTF-8; save it as UTF-8'):
        check_backup_secret(snapshot, data.spec.backups)
    clean = types.FileSpec(name="vault", data=b"RESTIC_PASSWORD=a")
    check_secret_still_opens_backups(snapshot, clean, LATIN_1)  # other secrets may have any bytes
    with pytest.raises(InvalidArgument, match="line 2 is not valid UTF-8"):
        check_secret_still_opens_backups(snapshot.with_changes([Create(data)]), clean, LATIN_1)


def test_backups_keep_a_secret_that_is_not_text() -> None:
    data = backed_up()
    data.spec.backups.secret = "vault"
    snapshot = world().with_changes([Create(types.Secret(id="s", spec=LATIN_1, number=1)), Create(data)])
    check_backup_secret(snapshot, data.spec.backups)
    check_secret_still_opens_backups(
        snapshot, LATIN_1, types.FileSpec(name="vault", data=LATIN_1.data + b"AWS_ACCESS_KEY_ID=new")
    )
    advised = credentials(data.spec.backups, "RESTIC_PASSWORD=gr\ufffdn".encode())
    assert advised.password in credentials(data.spec.backups, LATIN_1.data).passwords


def test_the_quotes_of_a_password_stay_because_older_repositories_need_them() -> None:
    data = backed_up()
    data.spec.backups.secret = "vault"
    plain, quoted = (types.FileSpec(name="vault", data=b"RESTIC_PASSWORD=" + text) for text in (b"a", b'"a"'))
    snapshot = world().with_changes([Create(data)])
    check_secret_still_opens_backups(snapshot, plain, quoted)
    with pytest.raises(FailedPrecondition, match="Any quotes"):
        check_secret_still_opens_backups(snapshot, quoted, plain)


@pytest.mark.parametrize(
    ("stack", "spares"),
    [
        ({"restore": {"id": "r", "stage": "STAGE_FETCHING", "volumes": [{"name": "data"}]}}, True),
        ({"restore": {"id": "r", "stage": "STAGE_FETCHING", "volumes": [{"name": "other"}]}}, False),
        ({"restore": {"id": "r", "stage": "STAGE_FETCHING", "volumes": [{"name": "data"}], "error": "failed"}}, False),
        ({"restore": {"id": "r", "stage": "STAGE_DONE", "volumes": [{"name": "data"}]}}, False),
        ({"copy": {"from_backups": True, "volumes": [{"source": "data"}]}}, True),
        ({"copy": {"from_backups": True, "volumes": [{"source": "data", "is_filled": True}]}}, False),
        ({"copy": {"from_backups": True, "volumes": [{"source": "data"}], "error": "failed"}}, False),
        ({"copy": {"volumes": [{"source": "data"}]}}, False),
    ],
)
def test_all_backups_stay_while_a_restore_or_a_clone_needs_one(stack: dict[str, Any], spares: bool) -> None:
    data = backed_up()
    data.spec.backups.secret, data.spec.backups.keep_last = "vault", 1
    stored = Stack(id="s", spec={"name": "shop"}, **stack), types.Secret(id="k", number=1, spec={"name": "vault"})
    snapshot = world().with_changes(map(Create, stored))
    assert kept(repository_for_next_backup(snapshot, data).plan) == {"last": MAX_KEPT if spares else 1}
