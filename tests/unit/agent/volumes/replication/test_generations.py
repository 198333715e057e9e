"""Containers use the contents that count, and what a node had before is kept aside."""

import errno
import shutil
from itertools import chain, repeat
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.clock import duration, timestamp
from swarm.basics.errors import Conflict, FailedPrecondition, InUse, ResourceExhausted, Unavailable
from swarm.rules import volume_versions
from swarm.v1 import types_pb2 as types

from agent.volumes.copies import VolumeMetadata, write_metadata
from agent.volumes.replication.generations import mark_as_replaced, put_chosen_files_into_use, save_copy_if_newer
from agent.volumes.replication.reporting import has_caught_up_with_backup, may_get_no_further_update, needs_new_report
from agent.volumes.replication.sizes import ReplacedVolumeSizes
from agent.volumes.replication.state import NEVER, ReplicationState
from agent.volumes.store import SwarmHooks
from tests.support.volumes.generations import CLOCK, COPIED_AT, OTHER, STANDALONE, Node, volume


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


async def test_the_first_primary_node_keeps_what_it_has(node: Node) -> None:
    node.write("mine")
    assert await node.activate(volume(1)) == "mine"
    assert [about.generation for about in node.store.metadata_of_own_volumes()] == [1]
    assert await node.activate(volume(1)) == "mine"


@pytest.mark.parametrize("had_a_primary_node", [False, True])
async def test_a_copy_becomes_the_volume_and_older_contents_are_kept_aside(
    node: Node, had_a_primary_node: bool
) -> None:
    node.write("older")
    if had_a_primary_node:  # before feature level 5, so nothing has counted their writes
        write_metadata(node.place.with_name(".data.about"), VolumeMetadata(volume="data", volume_id="v1", generation=1))
    node.receive("copy")
    assert await node.activate(volume(2, contents_at=COPIED_AT)) == "copy"
    (aside,) = node.store.path("data").parent.glob("data.before-*")
    assert (aside / "note").read_text() == "older"
    assert not node.store.copies.all_metadata()
    assert {found.spec.name for found in await node.store.listed(sizes=False)} == {"data", aside.name}


async def test_an_interrupted_change_is_completed(node: Node) -> None:
    node.receive("copy")
    node.store.replace("data", node.store.copies.complete_directory("data"))  # then the agent was killed
    assert await node.activate(volume(2, contents_at=COPIED_AT)) == "copy"
    assert [about.generation for about in node.store.metadata_of_own_volumes()] == [2]


def disk_fills(monkeypatch: pytest.MonkeyPatch, syncs: int) -> None:
    """One sync fails, after so many have succeeded."""
    results = chain([None] * syncs, [OSError(errno.ENOSPC, "No space left on device")], repeat(None))
    monkeypatch.setattr("os.fsync", Mock(side_effect=results))


@pytest.mark.parametrize("syncs", range(8))
async def test_a_full_disk_loses_neither_the_copy_nor_the_older_contents(
    node: Node, monkeypatch: pytest.MonkeyPatch, syncs: int
) -> None:
    node.write("older")
    node.receive("copy")
    disk_fills(monkeypatch, syncs)
    with pytest.raises(ResourceExhausted, match=r"the disk of .*/data is full"):
        await node.activate(volume(2, contents_at=COPIED_AT))
    assert await node.activate(volume(2, contents_at=COPIED_AT)) == "copy"
    assert [note.read_text() for note in node.place.parent.glob("data.before-*/note")] == ["older"]


async def test_a_copy_that_was_set_aside_on_a_full_disk_no_longer_counts(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.receive("copy")
    disk_fills(monkeypatch, 2)
    with pytest.raises(ResourceExhausted, match=r"the disk of .*/data is full"):
        await save_copy_if_newer(node.store, volume(2, contents_at=timestamp(0.0)), VolumeMetadata(generation=2), CLOCK)
    assert [note.read_text() for note in node.place.parent.glob("data.before-*/note")] == ["copy"]
    with pytest.raises(FailedPrecondition, match="no longer has its copy"):
        await node.activate(volume(3, contents_at=COPIED_AT))


@pytest.mark.virtual_time
async def test_a_copy_does_not_become_the_volume_during_a_pass(node: Node) -> None:
    node.receive("copy")
    async with node.store.copies.locked("data"):
        with pytest.raises(Unavailable, match="copy of the volume data is busy with another operation"):
            await node.activate(volume(2, contents_at=COPIED_AT))
    assert await node.activate(volume(2, contents_at=COPIED_AT)) == "copy"


async def test_a_node_that_starts_over_gets_an_empty_volume(node: Node) -> None:
    node.write("older")
    assert await node.activate(volume(2, contents_at=timestamp(0.0))) == ""


async def test_a_primary_node_that_lost_its_disk_may_start_empty(node: Node) -> None:
    node.store.expected.add("data")
    await node.activate(volume(2, contents_at=timestamp(0.0)))
    await node.store.provide("t1", types.VolumeSpec(name="data"), None)


async def test_a_container_never_begins_with_other_contents_than_expected(node: Node) -> None:
    with pytest.raises(FailedPrecondition, match="no longer has its copy"):
        await node.activate(volume(2, contents_at=COPIED_AT))
    node.receive("of a removed volume with the same name", "v0")
    with pytest.raises(FailedPrecondition, match="no longer has its copy"):
        await node.activate(volume(2, contents_at=COPIED_AT))
    with pytest.raises(FailedPrecondition, match="belongs to another node"):
        await put_chosen_files_into_use(node.store, volume(1), "n1", CLOCK)


def test_when_the_next_copy_is_due() -> None:
    wanted = volume(1)
    assert ReplicationState().next_round_at(wanted) == -NEVER
    assert ReplicationState(began=100.0, reached=frozenset({"n1"})).next_round_at(wanted) == 160.0
    assert ReplicationState(began=100.0, reached=frozenset({"n1"}), problem="disk full").next_round_at(wanted) == 110.0
    wanted.home.next_node_id = "n3"
    assert ReplicationState(began=100.0, reached=frozenset({"n1"})).next_round_at(wanted) == -NEVER
    wanted.home.leaving_since.CopyFrom(COPIED_AT)
    assert ReplicationState(began=100.0, reached=frozenset({"n1", "n3"})).next_round_at(wanted) == -NEVER
    assert ReplicationState(reached=frozenset({"n1", "n3"}), settled=COPIED_AT).next_round_at(wanted) == NEVER


def test_an_expensive_round_is_followed_by_a_rest() -> None:
    wanted, state = volume(1), ReplicationState(began=100.0, reached=frozenset({"n1"}))
    for seconds, due in ((9, 160), (50, 200), (1000, 1400), (40, 180)):
        state.record_round_duration(seconds)
        assert (state.next_round_at(wanted), state.shortest_interval()) == (due, 0)
    state.record_round_duration(45)
    assert state.shortest_interval() == 80
    state.problem = "the volume would be frozen for too long"
    assert state.next_round_at(wanted) == 190
    state.problem, state.wanted_at = "", 101.0  # a backup waits
    assert state.next_round_at(wanted) == -NEVER


def test_a_newer_copy_alone_is_reported_rarely() -> None:
    before, after = (types.HeldVolume(name="data", contents_at=timestamp(at)) for at in (1.0, 2.0))
    assert not needs_new_report([before], [after], 60.0)
    assert needs_new_report([before], [after], 120.0)
    assert not needs_new_report([after], [after], 120.0)
    assert needs_new_report([before], [types.HeldVolume(name="data", problem="disk full")], 0.0)


def test_the_first_freeze_is_reported_at_once() -> None:
    first, second = (types.HeldVolume(name="data", froze=duration(seconds)) for seconds in (0.2, 0.3))
    assert needs_new_report([types.HeldVolume(name="data")], [first], 0.0)
    assert not needs_new_report([first], [second], 60.0)


def test_the_last_copy_of_a_lost_primary_node_is_reported_at_once() -> None:
    held, data = types.HeldVolume(contents_at=timestamp(100.0)), types.Volume()
    data.spec.copies.every.seconds = 10
    assert not may_get_no_further_update(held, data, 111.0) and may_get_no_further_update(held, data, 120.0)
    data.home.leaving_since.seconds = 101
    assert may_get_no_further_update(held, data, 102.0)


def test_only_the_first_copy_after_a_backup_is_reported_at_once() -> None:
    before, first, second = (types.HeldVolume(contents_at=timestamp(at)) for at in (100.0, 160.0, 220.0))
    data = types.Volume()
    assert not has_caught_up_with_backup(first, data, [before])
    data.backup.contents_at.seconds = 130
    assert has_caught_up_with_backup(first, data, [before])
    assert not has_caught_up_with_backup(second, data, [first])


@pytest.mark.parametrize(
    ("went_on", "kept"),
    [
        (volume(2, contents_at=timestamp(0.0)), True),  # empty or restored
        (volume(2, contents_at=timestamp(400_000.0)), True),
        (volume(2, contents_at=timestamp(499_940.0)), False),  # with an equal copy, whose report was outdated
        (volume(2), False),  # moved
        (volume(1, contents_at=timestamp(0.0)), False),  # the copy is of the new contents
    ],
)
async def test_a_copy_without_a_version_that_was_passed_over_is_superseded_volume(
    node: Node, went_on: types.Volume, kept: bool
) -> None:
    node.receive("copy")
    await save_copy_if_newer(node.store, went_on, VolumeMetadata(generation=went_on.home.generation), CLOCK)
    assert [note.read_text() for note in node.place.parent.glob("data.before-*/note")] == ["copy"] * kept
    assert bool(node.store.copies.all_metadata()) != kept


@pytest.mark.parametrize("left", ["nothing", "the note", "an empty directory", "an older generation"])
async def test_a_primary_node_that_lost_the_contents_creates_no_empty_volume(node: Node, left: str) -> None:
    if left == "an empty directory":
        node.place.mkdir(parents=True)
    elif left != "nothing":
        node.write("mine")
        await node.activate(volume(2 if left == "the note" else 1))
    if left == "the note":
        shutil.rmtree(node.place)
    with pytest.raises(FailedPrecondition, match="is missing on this node"):
        await node.activate(volume(2, filled=True))
    assert 2 not in [about.generation for about in node.store.metadata_of_own_volumes()]


@pytest.mark.parametrize("has_empty_note", [False, True])
async def test_files_without_a_note_are_the_volume_again(node: Node, has_empty_note: bool) -> None:
    node.write("rescued")
    if has_empty_note:
        node.place.with_name(".data.about").touch()
    assert await node.activate(volume(2, contents_at=timestamp(0.0), filled=True)) == "rescued"
    assert [about.generation for about in node.store.metadata_of_own_volumes()] == [2]


# ------------------------------------------------------------------------------------------------------------ versions

DATA = types.VolumeSpec(name="data")


async def in_use(node: Node) -> VolumeMetadata:
    """A task writes to the volume on its first primary node. Returns the note of a copy that is made now."""
    await node.activate(volume(1))
    await node.store.provide("t1", DATA, None)
    (node.place / "note").write_text("written")
    return node.store.history.prepare_version_for_copy("data", in_use=True)


def give_copy(node: Node, label: VolumeMetadata) -> None:
    node.receive("copy")
    label.contents_at.CopyFrom(COPIED_AT)
    write_metadata(node.store.copies.complete_directory("data").parent / "about", label)


async def test_a_disk_from_an_older_image_never_overwrites_the_newer_copy(tmp_path: Path) -> None:
    primary_node, keeper = Node(tmp_path / "home"), Node(tmp_path / "keeper")
    await in_use(primary_node)
    shutil.copytree(tmp_path / "home", tmp_path / "image")
    give_copy(keeper, primary_node.store.history.prepare_version_for_copy("data", in_use=True))
    await save_copy_if_newer(
        keeper.store, volume(1), primary_node.store.history.prepare_version_for_copy("data", in_use=True), CLOCK
    )
    returned = Node(tmp_path / "image")
    for _ in range(5):  # more rounds than the copy is ahead
        with pytest.raises(Conflict, match="has writes that the volume lacks"):
            await save_copy_if_newer(keeper.store, volume(1), await in_use(returned), CLOCK)
    assert keeper.store.copies.all_metadata() and not list(keeper.place.parent.glob("data.before-*"))


async def test_a_newer_copy_that_the_operator_passed_over_is_superseded_volume(tmp_path: Path) -> None:
    primary_node, keeper = Node(tmp_path / "home"), Node(tmp_path / "keeper")
    await in_use(primary_node)
    shutil.copytree(tmp_path / "home", tmp_path / "image")
    give_copy(keeper, primary_node.store.history.prepare_version_for_copy("data", in_use=True))
    returned, chosen = Node(tmp_path / "image"), volume(2, keeps_own=True)
    await returned.activate(chosen)
    await save_copy_if_newer(
        keeper.store, chosen, returned.store.history.prepare_version_for_copy("data", in_use=False), CLOCK
    )
    assert [note.read_text() for note in keeper.place.parent.glob("data.before-*/note")] == ["copy"]


async def test_contents_of_a_release_get_a_version_and_stay_as_they_are(node: Node) -> None:
    node.write("mine")
    before = node.place.stat(), (node.place / "note").stat()
    node.store.history.ensure_version("data")
    (reported,) = node.store.version_reports()
    assert volume_versions.has_version(reported) and not node.store.metadata_of_own_volumes()
    assert (node.place.stat(), (node.place / "note").stat()) == before


async def test_contents_that_the_volume_has_left_take_no_writes_until_they_are_chosen(node: Node) -> None:
    await in_use(node)
    node.store.swarm, moved = SwarmHooks("n2"), volume(2)
    moved.home.node_id = "n1"
    mark_as_replaced(node.store, moved, "w1")
    node.store.swarm = SwarmHooks("n2", epoch=lambda: 7)  # a snapshot from before the move is restored
    await node.activate(volume(1, filled=True))
    (left,) = node.store.version_reports()
    assert volume_versions.is_left_behind(left) and left.successor.node_name == "w1"
    with pytest.raises(FailedPrecondition, match="files of the volume data are outdated"):
        await node.store.provide(STANDALONE, DATA, None)
    await node.store.provide(STANDALONE, DATA, None, writes=False)
    await node.activate(volume(3, keeps_own=True, supersedes=[left.successor.term]))
    await node.store.provide(STANDALONE, DATA, None)


def test_each_task_may_say_again_which_contents_the_volume_supersedes(node: Node) -> None:
    node.write("mine")
    history, theirs = node.store.history, types.Term(series=7, number=1)
    history.ensure_version("data")
    history.supersede("data", [theirs])
    first = history.read("data")
    history.supersede("data", [theirs])
    assert volume_versions.supersedes(first.version, theirs) and history.read("data") == first


async def test_new_files_do_not_inherit_the_version_of_deleted_ones(node: Node) -> None:
    copy = await in_use(node)
    shutil.rmtree(node.place)
    await node.store.expected.discard("data")
    await node.store.provide("t2", DATA, None)
    assert volume_versions.conflicts_with(node.store.version_reports()[0], copy)


async def test_a_single_writer_excludes_standalone_containers_until_it_stops(node: Node) -> None:
    await node.store.provide("t1", types.VolumeSpec(name="data", labels={"swarm.single-writer": "true"}), None)
    with pytest.raises(InUse, match="allows a single writer, and task t1 uses it"):
        await node.store.provide(STANDALONE, DATA, None)
    await node.store.provide(STANDALONE, DATA, None, writes=False)
    await node.store.release("t1")
    await node.store.provide(STANDALONE, DATA, None)
    for second in (OTHER, "t2"):
        with pytest.raises(InUse, match="and container aaaaaaaaaaaa uses it"):
            await node.store.provide(second, DATA, None)
    node.store.record_writes_ended(STANDALONE)
    await node.store.provide(OTHER, DATA, None)


async def test_the_lost_and_found_of_a_disk_is_no_volume(node: Node) -> None:
    node.store.path("lost+found").mkdir(parents=True)
    assert not await node.store.listed(sizes=False)


@pytest.mark.parametrize("moves_and_restarts", [1, 100])
@pytest.mark.parametrize("wrote_after_the_copy", [False, True])
async def test_a_volume_that_returns_sets_the_old_contents_aside(
    node: Node, wrote_after_the_copy: bool, moves_and_restarts: int
) -> None:
    await in_use(node)
    node.store.history.branch_at_next_advance("data")  # the first branch is never dropped
    node.store.history.advance_before_writes("data")
    await node.store.release("t1")
    returning = node.store.history.prepare_version_for_copy("data", in_use=wrote_after_the_copy)
    await node.activate(volume(1))  # this is no write
    for branch in range(1, 1 + moves_and_restarts):  # on other nodes
        returning.version.CopyFrom(volume_versions.advanced(returning.version, branch))
    give_copy(node, returning)
    assert await node.activate(volume(3, contents_at=COPIED_AT)) == "copy"
    kept = [note.read_text() for note in node.place.parent.glob("data.before-*/note")]
    assert kept == ["written"]
    assert list(node.store.duplicates.values()) == ["data"] * (not wrote_after_the_copy), "a comparison removes these"


async def test_replaced_contents_are_measured_once(node: Node) -> None:
    node.write("x" * 100_000)
    node.receive("copy")
    await node.activate(volume(2, contents_at=COPIED_AT))
    sizes, used = ReplacedVolumeSizes(node.store), node.store.named_data_volumes()
    await sizes.measure(sizes.fill_in_known_sizes(used, node.store.version_reports()))
    assert not sizes.fill_in_known_sizes(used, node.store.version_reports())
    assert {each.name == "data": each.size_bytes // 100_000 for each in used} == {True: 0, False: 1}
