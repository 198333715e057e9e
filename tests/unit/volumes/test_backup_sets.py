"""Sets of backups: how they are read from restic's tags, which one a restore takes, and which ones stay."""

import random

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.names import STACK_LABEL
from swarm.specs.storage.backup_sets import as_tags, choose, is_one_moment, kept_sets, mixed_moments, set_of, sets_in
from swarm.v1.control_pb2 import Backup
from swarm.v1.types_pb2 import NODE_STATE_READY, BackupPlan, BackupSet, Node, Volume

from orchestrator.core.store import Create, Snapshot
from orchestrator.core.volumes.backups.sets import due_backup_sets
from tests.support.volumes.backups import backup

DAY = 86400


def times(chosen: dict[str, Backup]) -> dict[str, int]:
    return {name: each.contents_at.seconds for name, each in chosen.items()}


@pytest.mark.parametrize("seed", range(20))
def test_tags_describe_a_set_whatever_else_a_user_of_restic_adds(seed: int) -> None:
    rng = random.Random(seed)
    label = BackupSet(at=timestamp(rng.randrange(1, 2**31)), volumes=rng.sample(["a_b", "set", "c.d-1", "partial"], 2))
    label.has_drift, label.is_partial = rng.random() < 0.5, rng.random() < 0.5
    if rng.random() < 0.5:
        label.release, label.release_id = rng.randrange(1, 10**6), "id"
    foreign = rng.sample(["", "=", "release=x", "release=²", f"release={'9' * 30}", "keep", "a=b=c"], 3)
    assert set_of(Backup(contents_at=label.at, tags=[*foreign, *as_tags(label)])) == label


def test_a_restore_takes_the_newest_complete_set() -> None:
    both = [backup(at, "files", "rows") for at in (10, 20, 30)]
    listed = {"files": both[:2], "rows": [*both, backup(40, "rows", is_partial=True)]}  # one upload has failed at 30
    assert [each.is_complete for each in sets_in(listed)] == [True, True, False, False]
    assert times(choose(listed)) == {"files": 20, "rows": 20}
    assert times(choose(listed, 19)) == {"files": 10, "rows": 10}
    assert is_one_moment(choose(listed))
    assert not choose(listed, 9)


def test_earlier_backups_are_restored_but_never_pass_for_one_moment() -> None:
    listed = {"files": [backup(10), backup(20)], "rows": [backup(20)]}
    assert times(choose(listed)) == {"files": 20, "rows": 20}
    assert not is_one_moment(choose(listed))


def test_a_volume_that_has_left_the_stack_breaks_no_set() -> None:
    assert [each.is_complete for each in sets_in({"rows": [backup(10, "files", "rows")]})] == [True]


def test_the_retention_keeps_the_last_set_of_each_period() -> None:
    sets = [BackupSet(at=timestamp(at)) for at in range(0, 4 * DAY, DAY // 2)]
    kept = kept_sets(BackupPlan(keep_last=2, keep_daily=3), sets)
    assert [each.at.seconds / DAY for each in kept] == [1.5, 2.5, 3, 3.5]


def test_the_warning_for_backups_of_different_moments_names_each_time() -> None:
    chosen = choose({"rows": [backup(20)], "files": [backup(10)]})
    assert not is_one_moment(chosen)
    assert mixed_moments(chosen).endswith("files of 1970-01-01T00:00:10Z, rows of 1970-01-01T00:00:20Z")


@pytest.mark.parametrize("has_files", [False, True])
def test_a_set_is_partial_without_a_volume_that_has_files_but_no_primary_node_yet(has_files: bool) -> None:
    node = Node(id="n1", status={"state": NODE_STATE_READY})
    node.description.used_volumes.add(name="s_files", empty=not has_files)
    rows, files = (
        Volume(id=name, spec={"name": name, "labels": {STACK_LABEL: "s"}, "backups": {"target": "/backups"}})
        for name in ("s_rows", "s_files")
    )
    rows.home.node_id = "n1"
    (due,) = due_backup_sets(Snapshot().with_changes([Create(node), Create(rows), Create(files)]), DAY)
    assert [each.id for each in due.volumes] == ["s_rows"] and due.is_partial == has_files
