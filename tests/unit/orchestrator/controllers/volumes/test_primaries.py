"""Single decisions about the primary node of a volume. tests/simulation has the long histories."""

from __future__ import annotations

import pytest
from swarm import volume_versions as versions
from swarm.clock import timestamp
from swarm.v1 import types_pb2 as types

from orchestrator.controllers.volumes.primaries import decide_primary, drain_target, successor_copy
from orchestrator.store import Create, Store, features
from tests.unit.orchestrator.api.volumes import test_moves as make

NOW = 1_800_000_000.0


def decided(*, own: tuple[int, int], copied: tuple[int, int], drained: bool = False) -> types.VolumeHome:
    """Of a move from node a to node b. Each reports a branch and its position."""
    volume = types.Volume(id="v", home=types.VolumeHome(node_id="a", next_node_id="b", generation=1))
    volume.spec.name = "data"
    nodes = [types.Node(id=id_, number=number) for number, id_ in enumerate("ab", 1)]
    nodes[0].spec.availability = types.AVAILABILITY_DRAIN if drained else types.AVAILABILITY_ACTIVE
    for node, (branch, position), at in zip(nodes, (own, copied), (None, timestamp(NOW)), strict=True):
        node.status.state, node.description.feature_level = types.NODE_STATE_READY, features.SUPPORTED
        held = {"name": "data", "volume_id": "v", "generation": 1, "contents_at": at}
        node.description.volumes.add(**held)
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
    snapshot, (data, _) = make.apart(make.node(1), make.node(2), make.node(3, copy_at=1000))
    assert drain_target(snapshot, data) == "n2"


def test_a_set_fails_over_to_a_node_with_copies_of_all_its_volumes() -> None:
    rows, files, complete = make.volume(), make.volume(), make.node(3, copy_at=1000)
    files.id = files.spec.name = "files"
    rows.copy_set = files.copy_set = "files"
    complete.description.volumes.add(name="files", generation=1, contents_at=timestamp(1000))
    snapshot = make.world(make.node(1, down=True), make.node(2, copy_at=1000), complete, rows, files)
    assert successor_copy(snapshot, rows).node.id == "n3"
