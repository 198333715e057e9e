"""What `deploy` and `status` say about disks that are too small for a backup or a copy."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.leader.nodes import NodeReady, PendingNodeChanges
from orchestrator.core.store import Create, Snapshot, Update, copy_of
from orchestrator.features.findings.storage.volumes import volume_findings
from tests.support.cli.releases import COMPOSE, Swarm, swarm

__all__ = ["swarm"]

GIB = 1 << 30
SHORT = {"name": "s_data", "size_bytes": 54 * GIB, "room_bytes": 41 * GIB}


def test_the_deployment_that_turns_backups_on_warns(swarm: Swarm) -> None:
    node = copy_of(swarm.api.snapshot.nodes["m1"])
    node.description.hostname = "host1"
    node.description.used_volumes.add(name="s_data")
    node.description.volume_room.add(**SHORT)
    swarm.file.write_text("RESTIC_PASSWORD=x")
    swarm.served.commit([Update(node)])
    swarm.run(f"secret create vault {swarm.file}")
    text = COMPOSE.replace("'web:1'", "'web:1', volumes: ['data:/data']")
    assert "room" not in swarm.deploy(text + "volumes: {data: {}}")
    said = swarm.deploy(text + "volumes: {data: {x-backups: {to: /backups, secret: vault}}}")
    assert 'volume "s_data" needs 54GiB on host1 for a backup, but has room for 41GiB' in said


@pytest.mark.parametrize(
    ("size", "room", "has_copy", "is_noted"),
    [
        (30, 20, False, True),
        (30, 40, False, False),
        (0, 20, False, False),
        (30, None, False, False),
        (30, 20, True, False),
    ],
)
def test_status_notes_a_node_that_cannot_take_its_copy(
    size: int, room: int | None, has_copy: bool, is_noted: bool
) -> None:
    nodes = [types.Node(id=f"w{each}", number=each, status={"state": types.NODE_STATE_READY}) for each in (1, 2)]
    nodes[1].description.hostname = "w2"
    nodes[0].description.volumes.add(name="data", volume_id="v", generation=1)
    nodes[0].description.volume_room.add(name="data", size_bytes=size * GIB)
    nodes[1].description.volume_room.add(name="data", room_bytes=room and room * GIB)
    if has_copy:
        nodes[1].description.volumes.add(name="data", volume_id="v", generation=1, contents_at={"seconds": 1})
    volume = types.Volume(id="v", spec={"name": "data", "copies": {"count": 1}}, copies=[{"node_id": "w2"}])
    volume.home.node_id, volume.home.generation = "w1", 1
    snapshot = Snapshot().with_changes(map(Create, (*nodes, volume)))
    notes = [(each.note, each.problem) for each in volume_findings(snapshot, 2) if each.kind == "no-room"]
    assert notes == [(True, "needs 30GiB on w2 for its copy, but has room for 20GiB")] * is_noted


def test_the_report_is_stored() -> None:
    snapshot = Snapshot().with_changes(map(Create, (types.Cluster(id="c"), types.Node(id="w1", number=1))))
    intents = PendingNodeChanges()
    intents.put("w1", NodeReady("boot", types.NodeDescription(volume_room=[SHORT])))
    stored = snapshot.with_changes(intents.changes(snapshot, 0)).nodes["w1"]
    assert len(stored.description.volume_room) == 1
