"""Moves while the reports of two nodes cross. tests/simulation has the long histories."""

from __future__ import annotations

from swarm import volume_versions as versions
from swarm.clock import timestamp
from swarm.v1 import types_pb2 as types

from orchestrator.controllers.volumes.primaries import decide_primary
from orchestrator.store import Create, Store, features

NOW = 1_800_000_000.0


def decided(*, own: tuple[int, int], copied: tuple[int, int]) -> types.VolumeHome:
    """Of a move from node a to node b. Each reports a branch and its position."""
    volume = types.Volume(id="v", home=types.VolumeHome(node_id="a", next_node_id="b", generation=1))
    volume.spec.name = "data"
    nodes = [types.Node(id=id_, number=number) for number, id_ in enumerate("ab", 1)]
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


def test_a_move_ends_if_the_contents_have_diverged() -> None:
    home = decided(own=(1, 5), copied=(2, 6))
    assert (home.conflict, home.next_node_id) == (True, "")
