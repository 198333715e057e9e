"""A volume with a copy, and its nodes, for the tests of findings."""

from swarm.basics.clock import duration, timestamp
from swarm.v1 import types_pb2 as types

NOW = 1_700_000_000.0


def node(name: str, *, down: bool = False, copied: float = 0.0, problem: str = "") -> types.Node:
    made = types.Node(id=name, spec=types.NodeSpec(name=name))
    made.status.state = types.NODE_STATE_DOWN if down else types.NODE_STATE_READY
    made.status.since.CopyFrom(timestamp(NOW - 60))
    if copied:
        made.description.volumes.add(name="rows", generation=1, contents_at=timestamp(NOW - copied))
    if problem:
        made.description.volumes.add(name="rows", generation=1, problem=problem)
    return made


def volume(*, failover: bool = False, next_node: str = "") -> types.Volume:
    made = types.Volume(id="v", spec=types.VolumeSpec(name="rows"))
    made.spec.copies.count = 1
    if failover:
        made.spec.copies.failover.CopyFrom(duration(60))
    made.home.node_id, made.home.generation, made.home.next_node_id = "w1", 1, next_node
    made.home.since.CopyFrom(timestamp(NOW - 3600))
    made.copies.add(node_id="w2")
    return made
