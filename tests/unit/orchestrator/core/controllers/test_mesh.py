"""The mesh's path MTU and relay, and its event. `tests/simulation/control_plane/test_encryption.py` has the rotation."""

from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.mesh import maintain_mesh
from orchestrator.core.store import Create, Snapshot, Update, copy_of
from orchestrator.core.store.events import events_of
from orchestrator.core.store.snapshot import apply_changes

STEP = 4


def node(
    number: int, *, mtu: int = 0, key: bool = True, nat: bool = False, manager: bool = False, down: bool = False
) -> types.Node:
    made = types.Node(id=f"n{number}", number=number, behind_nat=nat)
    made.role = types.NODE_ROLE_MANAGER if manager else types.NODE_ROLE_WORKER
    made.status.state = types.NODE_STATE_DOWN if down else types.NODE_STATE_READY
    made.description.mesh.step, made.description.mesh.path_mtu = STEP, mtu
    if key:
        made.description.mesh.peer.keys.add(generation=1, public_key=b"key")
    return made


def swarm(*nodes: types.Node, mtu: int = 0, relay: str = "", wanted_mtu: int = 0, step: int = STEP) -> Snapshot:
    cluster = types.Cluster(id="c")
    cluster.spec.encryption.enabled, cluster.spec.encryption.path_mtu = True, wanted_mtu
    cluster.mesh.CopyFrom(types.Mesh(step=step, path_mtu=mtu, relay_id=relay))
    return Snapshot().with_changes([Create(cluster), *map(Create, nodes)])


def kept(snapshot: Snapshot) -> types.Mesh:
    after = snapshot.with_changes(maintain_mesh(snapshot, 0.0).changes)
    assert after.cluster is not None and not maintain_mesh(after, 0.0).changes
    return after.cluster.mesh


def test_the_path_mtu_is_the_setting_or_else_the_smallest_that_a_node_reports() -> None:
    nodes = node(1, mtu=1500), node(2, mtu=1400, down=True), node(3)
    assert kept(swarm(*nodes, mtu=1300)).path_mtu == 1400
    assert kept(swarm(*nodes, wanted_mtu=1450)).path_mtu == 1450
    assert kept(swarm(node(1, mtu=576))).path_mtu == 1280
    assert kept(swarm(node(1), mtu=1420)).path_mtu == 1420
    assert kept(swarm(node(1))).path_mtu == 0


def test_nodes_behind_nat_get_a_relay_that_stays_until_it_fails() -> None:
    behind, worker, manager = node(1, nat=True), node(2), node(3, manager=True)
    assert kept(swarm(worker, manager, relay="n3")).relay_id == ""
    assert kept(swarm(behind, worker, manager)).relay_id == "n3"
    assert kept(swarm(behind, worker, manager, relay="n2")).relay_id == "n2"
    assert kept(swarm(behind, worker, node(3, manager=True, key=False))).relay_id == "n2"
    assert kept(swarm(behind, node(2, down=True), manager, relay="n2")).relay_id == "n3"
    assert kept(swarm(behind, node(2, down=True), relay="n2")).relay_id == "n2"
    assert kept(swarm(behind, relay="n2")).relay_id == ""


def test_nodes_are_cut_off_if_they_cannot_get_a_key() -> None:
    starting, broken, rotating = node(1, key=False), node(2, key=False), node(3)
    broken.description.mesh.error = rotating.description.mesh.error = "the port is in use"
    assert kept(swarm(starting, broken, rotating)).cut_off == [2]


def test_a_rotation_waits_for_a_node_with_an_error_while_it_has_a_key() -> None:
    for key, step in ((True, STEP + 1), (False, STEP + 2)):
        failing, ahead = node(1, key=key), node(2)
        failing.description.mesh.error, ahead.description.mesh.step = "the port is in use", STEP + 1
        assert kept(swarm(failing, ahead, step=STEP + 1)).step == step


def test_a_finished_rotation_has_one_event() -> None:
    snapshot, found = swarm(), []
    for step in (5, 6, 7, 8, 8):
        assert snapshot.cluster is not None
        cluster = copy_of(snapshot.cluster)
        cluster.mesh.step = step
        snapshot, changes = apply_changes(snapshot, [Update(cluster)], None)
        found += [(step, event.type, event.action) for event in events_of(changes, snapshot)]
    assert found == [(8, "cluster", "rotate-keys")]
