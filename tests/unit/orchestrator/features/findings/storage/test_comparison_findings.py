"""What `status` says about the comparisons of copies with their volumes."""

import pytest
from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Snapshot
from orchestrator.core.volumes.primary_nodes import set_primary
from orchestrator.features.findings.storage.comparisons import copy_checksum_findings
from orchestrator.features.findings.storage.volumes import volume_findings
from tests.support.snapshots.volume_findings import NOW, node, volume

DAY = 86400
KEPT = "rows.before-2023-11-14T000000"


def holder(*volumes: str, down: bool = False, **comparison) -> types.Node:
    made = node("w2", copied=90, down=down)
    made.description.volumes[0].comparison.CopyFrom(types.CopyComparison(**comparison))
    made.description.used_volumes.extend(types.UsedVolume(name=name, differing_files=True) for name in volumes)
    return made


def swarm(*objects) -> Snapshot:
    cluster = types.Cluster(id="c")
    return Snapshot().with_changes([Create(each) for each in (cluster, *objects)])


def found(*objects) -> list:
    snapshot = swarm(*objects)
    return [*volume_findings(snapshot, NOW), *copy_checksum_findings(snapshot, NOW)]


def test_a_known_difference_is_a_problem_and_its_path_stays_text() -> None:
    (differs,) = found(node("w1"), holder(differing=2, found=3, example="a”\n→ \x1b[2J" + "x" * 5000), volume())
    assert (differs.kind, differs.severity) == ("copy-differs", "warning")
    assert differs.problem.startswith('differs from its copy on w2 in 2 files, such as “a" -> \\x1b[2Jxx')
    assert len(differs.problem) < 300


def test_a_repaired_difference_is_a_problem_while_files_are_kept_and_then_a_note_for_a_day() -> None:
    def after(seconds: float, *volumes: str) -> list:
        copy = holder(*volumes, found=3, found_at=timestamp(NOW - seconds), not_set_aside=1)
        return found(node("w1"), copy, volume())

    (kept,) = after(30 * DAY, KEPT)
    assert (kept.kind, kept.severity) == ("copy-differs", "warning")
    assert f"keeps the copy's versions in {KEPT}; the limit for kept versions left out 1 file" in kept.problem
    assert f"swarmctl volume backup --node w2 {KEPT} > kept.tar" in kept.advice
    (note,) = after(60)
    assert (note.kind, note.note, note.advice) == ("copy-differs", True, "")
    assert note.problem.endswith("that is repaired") and not note.HasField("since")
    assert not after(DAY + 1)


def test_a_report_cannot_advise_the_removal_of_other_volumes() -> None:
    names = ["users", "users.before-2023-11-14T000000"]
    (only,) = found(node("w1"), holder(*names, found=1), volume())
    assert (only.kind, only.name) == ("contents-set-aside", "users")


def test_kept_files_stay_a_problem_when_their_copy_becomes_the_volume() -> None:
    rows, moved = volume(), node("w2")
    set_primary(swarm(node("w1"), holder(KEPT, found=1), rows), rows, "w2", NOW)
    moved.description.volumes.add(name="rows", generation=rows.home.generation)
    moved.description.used_volumes.add(name=KEPT, differing_files=True)
    (kept,) = found(node("w1"), moved, rows)
    assert (kept.kind, kept.severity) == ("copy-differs", "warning") and KEPT in kept.advice

    back = node("w1")
    set_primary(swarm(back, moved, rows), rows, "w1", NOW)
    back.description.volumes.add(name="rows", generation=rows.home.generation)
    (kept,) = found(back, moved, rows)
    assert kept.problem == f"differed from its copy on w2; that node keeps the copy's versions in {KEPT}"

    del moved.description.volumes[:]
    assert "copy-differs" in [each.kind for each in found(back, moved, rows)], (
        "also without other contents on that node"
    )


def test_a_file_that_the_primary_cannot_read_is_a_problem() -> None:
    (unreadable,) = found(node("w1"), holder(unreadable="base/1"), volume())
    assert (unreadable.severity, unreadable.problem) == ("warning", "has a file that w1 cannot read: “base/1”")
    assert "swarmctl volume backup --at latest --node w2 rows > FILE" in unreadable.advice


@pytest.mark.parametrize(
    ("days", "is_overdue"),
    [
        ({}, False),
        ({"began_at": 6}, False),
        ({"began_at": 8}, True),
        ({"began_at": 9, "finished_at": 6}, False),
        ({"began_at": 1, "finished_at": 8}, True),
    ],
)
def test_a_comparison_is_overdue_after_a_week(days: dict, is_overdue: bool) -> None:
    copy = holder(**{field: timestamp(NOW - ago * DAY) for field, ago in days.items()})
    shown = [(each.kind, each.severity) for each in found(node("w1"), copy, volume())]
    assert shown == [("comparison-overdue", "warning")] * is_overdue


@pytest.mark.parametrize(("primary", "is_down"), [({"down": True}, False), ({"problem": "no room"}, False), ({}, True)])
def test_it_is_not_overdue_while_no_copy_can_be_made(primary: dict, is_down: bool) -> None:
    copy = holder(down=is_down, finished_at=timestamp(NOW - 8 * DAY))
    assert not list(copy_checksum_findings(swarm(node("w1", **primary), copy, volume()), NOW))


@pytest.mark.parametrize(
    ("comparison", "said"),
    [
        ({}, "was never compared with the whole volume"),
        ({"finished_at": timestamp(NOW - DAY)}, "was last compared with the volume at 2023-11-13 22:13 UTC"),
    ],
)
def test_a_failover_says_when_its_copy_was_made_and_last_compared(comparison: dict, said: str) -> None:
    rows, nodes = volume(), (node("w1", down=True), holder(**comparison))
    (lost,) = found(*nodes, rows)
    assert lost.problem == f"is on w1, which is down; its copy on w2 dates from 2023-11-14 22:11 UTC, and {said}"
    set_primary(swarm(*nodes, rows), rows, "w2", NOW, timestamp(NOW - 90))
    (in_use,) = found(node("w2"), rows)
    assert in_use.kind == "copy-in-use" and in_use.problem.endswith(f"that copy {said}")


def test_a_move_shows_the_progress_of_its_comparison() -> None:
    primary = node("w1")
    primary.description.volumes.add(name="rows", generation=1, size_bytes=400, compared_bytes=100)
    (moving,) = found(primary, holder(), volume(next_node="w2"))
    assert moving.problem == "moves from w1 to w2; 25% of the copy there has been verified"
