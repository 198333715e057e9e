"""What `status` says about volumes with copies."""

from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.store import Create, Snapshot
from orchestrator.features.findings.storage.backups import backup_findings
from orchestrator.features.findings.storage.volumes import volume_findings
from tests.support.snapshots.volume_findings import NOW, node, volume

AGE = "dates from 2023-11-14 22:11 UTC, and was never compared with the whole volume"
LOST = f"is on w1, which is down; its copy on w2 {AGE}"


def found(*objects: types.Node | types.Volume) -> list[Finding]:
    return list(volume_findings(Snapshot().with_changes([Create(each) for each in objects]), NOW))


def test_a_volume_with_a_recent_copy_is_healthy() -> None:
    assert not found(node("w1"), node("w2", copied=90), volume())


def test_a_lost_primary_is_critical_and_the_remedy_is_named() -> None:
    (lost,) = found(node("w1", down=True), node("w2", copied=90), volume())
    assert (lost.severity, lost.kind, lost.problem) == ("critical", "home-lost", LOST)
    assert lost.advice == (
        "bring the node back. Or continue elsewhere: you lose the writes that are missing from the copy or backup "
        "that you use. To accept that: "
        "swarmctl volume promote rows (continues from the copy of 2023-11-14 22:11 UTC on w2)"
    )
    (lost,) = found(node("w1", down=True), node("w2"), volume(failover=True))
    assert lost.severity == "critical" and "no node has a copy" in lost.advice
    (lost,) = found(node("w1", down=True), node("w2", down=True, copied=90), volume())
    assert lost.advice.endswith("(a node that is down has the copy of 2023-11-14 22:11 UTC on w2)")


def test_a_failover_is_announced_if_the_lost_node_had_a_lease() -> None:
    primary = node("w1", down=True)
    (lost,) = found(primary, node("w2", copied=90), volume(failover=True))
    assert (lost.severity, lost.problem) == ("critical", LOST)
    primary.description.volumes.add(name="rows", leased=True)
    (lost,) = found(primary, node("w2", copied=90), volume(failover=True))
    assert lost.severity == "warning" and lost.advice.startswith("wait for that")
    assert (
        lost.problem
        == f"is on w1, which is down; the copy on w2 will take over at 2023-11-14 22:13:20 UTC; that copy {AGE}"
    )


def test_late_copies_are_named_with_the_reason() -> None:
    (late,) = found(node("w1", problem="node w2: its disk is full"), node("w2", copied=7200), volume())
    assert late.problem == (
        "has 0 of 1 recent copies (the newest copy is on w2, and dates from 2023-11-14 20:13 UTC): node w2: its disk is full"
    )


def test_a_move_is_a_note_unless_it_has_a_problem() -> None:
    (moving,) = found(node("w1"), node("w2", copied=90), volume(next_node="w2"))
    assert (moving.note, moving.problem) == (True, "moves from w1 to w2")
    (moving,) = found(node("w1", problem="no room"), node("w2", copied=90), volume(next_node="w2"))
    assert (moving.severity, moving.problem) == ("warning", "cannot move from w1 to w2: no room")


def test_it_is_said_for_a_day_that_a_copy_is_in_use() -> None:
    used = volume()
    used.home.contents_at.CopyFrom(timestamp(NOW - 3700))
    (copy,) = found(node("w1"), node("w2", copied=90), used)
    assert copy.note and copy.problem == (
        "continued with its contents of 2023-11-14 21:11:40 UTC on w1; "
        "the writes from then until 2023-11-14 21:13:20 UTC were left behind"
    )


def test_the_advice_knows_whether_the_lost_node_is_back() -> None:
    used = volume()
    used.home.contents_at.CopyFrom(timestamp(NOW - 3700))
    for down in (True, False):
        lost = node("w3", down=down)
        lost.description.used_volumes.add(name="rows")
        copy, other = found(node("w1"), node("w2", copied=90), lost, used)
        assert f"w3 (may have writes of its own, {'down' if down else 'last used'}" in other.problem
        assert "backup --node w3 rows" in other.advice and ("when it is back" in other.advice) == down
        assert not copy.advice, "one note gives the command"


def test_a_failed_copy_is_reported_before_copies_are_late() -> None:
    (failed,) = found(node("w1", problem="the command ended with 3"), node("w2", copied=20), volume())
    assert failed.severity == "warning" and failed.problem == "was not copied: the command ended with 3"


def test_a_copy_on_a_dead_node_says_when_and_how_it_is_replaced() -> None:
    primary, dead, spare = node("w1", problem="w2 cannot be reached"), node("w2", down=True, copied=70), node("w3")
    (failed,) = found(primary, dead, spare, volume())
    assert "until 2023-11-14 22:22 UTC" in failed.advice and failed.advice.endswith("--availability drain w2")


def test_contents_that_were_set_aside_are_a_note_with_their_size() -> None:
    first, second, down = node("w1"), node("w2"), node("w3", down=True)
    first.description.used_volumes.add(name="rows.before-2026-01-02T030405", size_bytes=20 << 20)
    second.description.used_volumes.add(name="rows.before-2026-01-03T030405", size_bytes=5 << 20)
    down.description.used_volumes.add(name="rows.before-2026-01-04T030405")
    (kept,) = found(first, second, down)
    assert (kept.name, kept.kind, kept.severity) == ("rows", "contents-set-aside", "note")
    assert kept.problem == (
        "keeps earlier contents: rows.before-2026-01-02T030405 on w1 (20MiB), "
        "rows.before-2026-01-03T030405 on w2 (5MiB); 25MiB in all"
    )
    assert kept.advice.endswith(": swarmctl volume rm rows.before-2026-01-02T030405 rows.before-2026-01-03T030405")


def test_contents_on_an_earlier_node_stay_in_sight_with_their_size() -> None:
    earlier, moved = node("w2", copied=90), volume()
    earlier.description.used_volumes.add(name="rows", size_bytes=20 << 20)
    moved.home.since.CopyFrom(timestamp(NOW - 30 * 86400))
    (other,) = found(node("w1"), earlier, moved)
    assert (other.kind, other.severity) == ("other-contents", "note") and other.problem.endswith(", 20MiB)")


def test_backups_in_a_directory_of_an_earlier_node_are_named() -> None:
    moved = volume()
    moved.spec.backups.target = moved.backup.plan.target = moved.backup.stored_in = "/backups"
    moved.backup.attempted_at.CopyFrom(timestamp(NOW - 60))
    moved.backup.node_id = moved.backup.node_name = "w2"

    def about_backups() -> list[Finding]:
        return list(backup_findings(Snapshot().with_changes([Create(node("w1")), Create(moved)]), NOW))

    (note,) = about_backups()
    assert (note.kind, note.severity) == ("backups-elsewhere", "note")
    assert "stayed behind on w2" in note.problem and "copy /backups/volumes/rows from w2" in note.advice
    moved.backup.problem = "there is no directory /backups; create or mount it"
    (failed,) = about_backups()
    assert (failed.kind, failed.severity, failed.advice) == ("backup-failed", "warning", note.advice)
    assert "stayed behind on w2" in failed.problem
    moved.backup.problem, moved.backup.node_id = "", "w1"
    assert not about_backups()
