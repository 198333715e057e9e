"""Single decisions about the primary node of a volume. tests/simulation has the long histories."""

import pytest
from swarm.basics.clock import timestamp
from swarm.rules import volume_versions as versions
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.volumes.primaries import VolumePrimaries, decide_primary
from orchestrator.core.store import Create, Store, Update, copy_of, merge_changes
from orchestrator.core.store.faults import STRICT
from orchestrator.core.volumes.contents import contents_conflict_on_node
from orchestrator.core.volumes.copies import choose_copy_nodes
from orchestrator.core.volumes.failover import copy_for_failover
from orchestrator.core.volumes.primary_nodes import default_copy_to_promote
from orchestrator.features.findings.storage.remedies import volume_recovery_commands
from tests.support.snapshots import volumes as make

NOW = 1_800_000_000.0


def decided(*, own: tuple[int, int], copied: tuple[int, int], drained: bool = False) -> types.VolumeHome:
    """Of a move from node a to node b. Each reports a branch and its position."""
    volume = types.Volume(id="v", home=types.VolumeHome(node_id="a", next_node_id="b", generation=1))
    volume.spec.name = "data"
    nodes = [types.Node(id=id_, number=number) for number, id_ in enumerate("ab", 1)]
    nodes[0].spec.availability = types.AVAILABILITY_DRAIN if drained else types.AVAILABILITY_ACTIVE
    for node, (branch, position), at in zip(nodes, (own, copied), (None, timestamp(NOW)), strict=True):
        node.status.state = types.NODE_STATE_READY
        held = {"name": "data", "volume_id": "v", "generation": 1, "contents_at": at}
        node.description.volumes.add(**held, compared_with="" if at else "b")
        version = node.description.contents.add(**held).version
        version.branches.add(id=branch, position=position)
        version.term.CopyFrom(versions.term_of(volume, 0))
    decide_primary(Store().snapshot().with_changes([*map(Create, nodes), Create(volume)]), volume, NOW, 0)
    return volume.home


def test_a_move_waits_if_the_copy_is_reported_before_the_volume() -> None:
    waiting, continued = decided(own=(1, 5), copied=(1, 6)), decided(own=(1, 6), copied=(1, 6))
    assert (waiting.conflict, waiting.next_node_id, waiting.HasField("leaving_since")) == (True, "b", False)
    assert (continued.conflict, continued.next_node_id, continued.HasField("leaving_since")) == (False, "b", True)


@pytest.mark.parametrize("drained", [False, True])
def test_a_move_ends_if_the_contents_have_diverged(drained: bool) -> None:
    home = decided(own=(1, 5), copied=(2, 6), drained=drained)
    assert (home.conflict, home.next_node_id) == (True, "")


def test_the_first_primary_is_the_node_of_the_last_task_that_used_the_volume() -> None:
    def first_primary(source: str, *tasks: types.Task) -> str:
        data = types.Volume(id="v", spec={"name": "data-1", "copies": {"count": 1}})
        decide_primary(make.world(make.node(1), make.node(2), make.service(volume=source), data, *tasks), data, NOW, 0)
        return data.home.node_id

    newer = make.task(2, "n2")
    newer.meta.created_index = 9
    assert first_primary("data-{{.Task.Slot}}", make.task(1, "n1"), newer) == "n1"
    assert first_primary("data-1", make.task(1, "removed")) == ""


@pytest.mark.parametrize(
    ("home", "primary"),
    [
        pytest.param({"contents_at": {}}, "n2", id="promoted empty"),
        pytest.param({"contents_at": {}, "filled": True}, "n1", id="promoted empty and used since"),
        pytest.param({"contents_at": {"seconds": 1000}}, "n1", id="promoted from a copy"),
        pytest.param({}, "n1", id="not reported yet"),
    ],
)
def test_only_an_empty_volume_joins_its_sibling_without_a_copy(home: dict, primary: str) -> None:
    holder = make.node(1)
    if home.get("filled"):
        holder.description.volumes.add(name="data", generation=1)
    snapshot, (data, _) = make.apart(holder, make.node(2))
    data.home.MergeFrom(types.VolumeHome(next_node_id="n2", **home))
    decide_primary(snapshot, data, NOW, 0)
    assert data.home.node_id == primary


def test_a_drained_volume_goes_to_its_sibling_rather_than_to_its_copy() -> None:
    snapshot, _ = make.apart(make.node(1), make.node(2), make.node(3, copy_at=1000))
    assert make.drain(snapshot)["data"] == "n2"


def test_a_set_fails_over_to_a_node_with_copies_of_all_its_volumes() -> None:
    rows, files, complete = make.volume(), make.volume(), make.node(3, copy_at=1000)
    files.id = files.spec.name = "files"
    rows.copy_set = files.copy_set = "files"
    complete.description.volumes.add(name="files", generation=1, contents_at=timestamp(1000))
    snapshot = make.world(make.node(1, down=True), make.node(2, copy_at=1000), complete, rows, files)
    assert copy_for_failover(snapshot, rows).node.id == "n3"


@pytest.mark.parametrize(
    ("compared_with", "source", "stops"),
    [
        pytest.param("", {}, False, id="not compared"),
        pytest.param("n3", {}, False, id="compared with another node"),
        pytest.param("n2", {}, True, id="compared"),
        pytest.param("", {"description": {"shutting_down": True}}, True, id="shutdown"),
        pytest.param("", {"status": {"unfit": {"fault": {"kind": 1}}}}, True, id="unfit"),
    ],
)
def test_a_planned_move_stops_the_tasks_only_after_the_comparison(compared_with, source, stops) -> None:
    old, new, data = make.node(1), make.node(2, copy_at=NOW), make.volume()
    old.MergeFrom(types.Node(**source))
    old.description.volumes.add(name="data", generation=1, compared_with=compared_with)
    data.home.next_node_id = "n2"
    decide_primary(make.world(old, new, data), data, NOW, 0)
    assert data.home.HasField("leaving_since") == stops


def test_a_move_waits_for_the_comparisons_of_all_volumes_of_a_task() -> None:
    old, new, service = make.node(1), make.node(2, copy_at=NOW), make.service()
    data, logs = make.volume(), make.volume()
    logs.id = logs.spec.name = "logs"
    data.home.next_node_id = logs.home.next_node_id = "n2"
    service.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="logs", target="/logs")
    new.description.volumes.add(name="logs", generation=1, contents_at=timestamp(NOW))
    old.description.volumes.add(name="data", generation=1, compared_with="n2")
    of_logs = old.description.volumes.add(name="logs", generation=1)
    for of_logs.compared_with in ("", "n2"):
        decide_primary(make.world(old, new, service, data, logs), data, NOW, 0)
        assert data.home.HasField("leaving_since") == bool(of_logs.compared_with)


def holder(number: int, volume: types.Volume, age: int, differing: int = 0, node=None) -> types.Node:
    """Its copy is `age` seconds old, and has a version."""
    node = node or make.node(number)
    held = {"name": volume.spec.name, "volume_id": volume.id, "generation": 1, "contents_at": timestamp(NOW - age)}
    node.description.volumes.add(**held, comparison={"differing": differing, "finished_at": timestamp(number)})
    version = node.description.contents.add(**held).version
    version.branches.add(id=1, position=10_000 - age)
    version.term.CopyFrom(versions.term_of(volume, 0))
    return node


@pytest.mark.parametrize(
    ("copies", "chosen"),
    [
        pytest.param([(0, 0), (60, 0)], "n2", id="no difference"),
        pytest.param([(0, 1), (0, 0)], "n3", id="the same round"),
        pytest.param([(0, 1), (60, 0)], "n3", id="one round older"),
        pytest.param([(0, 1), (120, 0), (60, 0)], "n4", id="the newest of the others"),
        pytest.param([(0, 1), (3600, 0)], "n2", id="much older"),
        pytest.param([(60, 1), (0, 1)], "n3", id="all differ"),
        pytest.param([(0, 1)], "n2", id="no other"),
    ],
)
def test_a_copy_with_a_known_difference_gives_way(copies: list[tuple[int, int]], chosen: str) -> None:
    data = make.volume()
    holders = [holder(number, data, *copy) for number, copy in enumerate(copies, 2)]
    snapshot = make.world(make.node(1, down=True), *holders, data)
    assert copy_for_failover(snapshot, data).node.id == default_copy_to_promote(snapshot, data).node.id == chosen
    assert "To accept that: swarmctl volume promote data (" in volume_recovery_commands(snapshot, data)

    snapshot = make.world(*holders, data)  # its primary node was removed
    data.home.promoted_node_id = chosen
    decide_primary(snapshot, data, NOW, 0)
    assert (data.home.node_id, data.home.comparison.finished_at.seconds) == (chosen, int(chosen[1]))
    assert contents_conflict_on_node(snapshot.with_changes([Update(data)]), "data", snapshot.nodes[chosen]) is None


def test_a_differing_copy_takes_over_if_the_other_lacks_writes_of_the_backup() -> None:
    data = make.volume()
    data.spec.backups.target = "/backups"
    data.backup.newest.CopyFrom(holder(9, data, 30).description.contents[0])
    data.backup.contents_at.CopyFrom(data.backup.newest.contents_at)
    snapshot = make.world(make.node(1, down=True), holder(2, data, 0, 1), holder(3, data, 60), data)
    assert copy_for_failover(snapshot, data).node.id == default_copy_to_promote(snapshot, data).node.id == "n2"
    assert "on w2, which is known to differ in 1 file)" in volume_recovery_commands(snapshot, data)


def test_a_set_avoids_a_node_where_one_of_its_copies_differs() -> None:
    rows, files = make.volume(), make.volume()
    files.id = files.spec.name = rows.copy_set = files.copy_set = "files"
    newer, older = holder(2, files, 0, 1, holder(2, rows, 0)), holder(3, files, 60, 0, holder(3, rows, 60))
    snapshot = make.world(make.node(1, down=True), newer, older, rows, files)
    assert [copy_for_failover(snapshot, each).node.id for each in (rows, files)] == ["n3", "n3"]


def silent(number: int, seconds: float) -> types.Node:
    node = make.node(number, down=True)
    node.status.since.CopyFrom(timestamp(NOW - seconds))
    return node


@pytest.mark.parametrize(
    ("seconds", "has_stopped", "shuts_down", "target"),
    [
        (50, False, False, "n2"),
        (70, False, False, "n3"),
        (10, True, False, "n2"),
        (20, True, False, "n3"),
        (1, False, True, "n3"),
    ],
)
def test_a_drain_waits_for_a_silent_target(seconds: float, has_stopped: bool, shuts_down: bool, target: str) -> None:
    source, data = make.node(1), make.volume()
    source.spec.availability, source.description.shutting_down = types.AVAILABILITY_DRAIN, shuts_down
    data.home.MergeFrom(types.VolumeHome(next_node_id="n2", leaving_since=timestamp(NOW - 30) if has_stopped else None))
    snapshot = make.world(source, silent(2, seconds), make.node(3), data)
    decision = VolumePrimaries().step(snapshot, NOW, 0, STRICT, str)
    data = snapshot.with_changes(merge_changes(decision.changes)).volumes[data.id]
    waits = target == "n2"
    assert (data.home.next_node_id, data.home.HasField("leaving_since")) == (target, has_stopped and waits)
    assert (decide_primary(snapshot, copy_of(snapshot.volumes[data.id]), NOW, 0) is not None) == waits


def test_a_first_copy_stays_on_its_silent_node() -> None:
    data = make.volume()
    del data.copies[1:]
    assert choose_copy_nodes(make.world(make.node(1), silent(2, 50), make.node(3), data), data, NOW).nodes == ["n2"]
