"""What nodes get of the mesh."""

from pathlib import Path

import pytest
from swarm.network.mesh import MESH_KEY
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror, Self
from agent.session.mirror_file import MirrorFile
from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Create, Update, copy_of, kinds
from tests.support.managers.dispatcher_worlds import BACK, INGRESS, World, revision, task


def as_set(fragments: list[bytes], index: int, *, complete: bool = False) -> dispatcher.Assignments:
    (message,) = wire.serialize_manager_messages(fragments, epoch=1, index=index, complete=complete)
    return dispatcher.ManagerMessage.FromString(message).assignments


async def test_only_changes_that_agents_need_are_sent() -> None:
    world = World()
    mirrors = AssignmentTracker(await world.initialize())

    async def sent(changed: types.Cluster | types.Node) -> set[wire.Key]:
        kind = kinds.NODE if isinstance(changed, types.Node) else kinds.CLUSTER
        diff = mirrors.apply(await world.commit(Update(changed)), [(kind, changed.id)])
        assert diff is not None
        return set(diff.changes_for_node("n1"))

    def cluster() -> types.Cluster:
        assert mirrors.snapshot.cluster is not None
        return copy_of(mirrors.snapshot.cluster)

    changed = cluster()
    changed.mesh.step = 4
    assert await sent(changed) == {wire.MESH}
    changed = cluster()
    changed.mesh.rotations = changed.next_node_number = 9
    assert await sent(changed) == set()

    node = copy_of(mirrors.snapshot.nodes["n2"])
    node.description.mesh.peer.keys.add(generation=1, public_key=b"key")
    assert await sent(node) == {wire.peer_key("n2")}
    node = copy_of(mirrors.snapshot.nodes["n2"])
    node.description.mesh.step, node.description.mesh.path_mtu = 4, 1400
    node.description.mesh.direct.append("n3")
    assert await sent(node) == set()

    changed = cluster()
    changed.ClearField("mesh")
    assert await sent(changed) == {wire.MESH}
    assert not any(change.HasField("mesh") for change in as_set(mirrors.all_assignments_of("n1"), 1).changes)


@pytest.mark.parametrize(("number", "reached"), [(1, {"t1", "t3"}), (2, {"t2"})])
async def test_a_node_uses_only_the_tasks_that_it_can_reach(number: int, reached: set[str]) -> None:
    world, mirror, me = World(), Mirror(), Self(f"n{number}", number, "")
    snapshot = await world.initialize()
    cluster, ingress = copy_of(snapshot.cluster), copy_of(snapshot.networks[INGRESS])
    cluster.mesh.cut_off[:], ingress.encrypted = [2], True
    tasks = [Create(task(f"t{each}", f"n{each}", INGRESS, BACK, address=each)) for each in (1, 2, 3)]
    mirrors = AssignmentTracker(
        await world.commit(Update(cluster), Update(ingress), Create(revision("r1", "web")), *tasks)
    )
    mirror.receive(as_set(mirrors.all_assignments_of(me.node_id), mirrors.index, complete=True))
    serving = {
        overlay.network.id: {one.task_id for one in overlay.endpoints if one.serving}
        for overlay in mirror.network_view(me).overlays
    }
    assert serving == {INGRESS: reached, BACK: {"t1", "t2", "t3"}}
    assert all(one.serving for one in mirror.endpoints.values()), "the managers compare these with theirs"


@pytest.mark.parametrize("compact_above", [0, 1 << 20])
async def test_a_network_that_becomes_encrypted_is_stored_so(compact_above: int, tmp_path: Path) -> None:
    world, mirror, file = World(), Mirror(), MirrorFile(tmp_path / "assignments", compact_above)
    mirrors = AssignmentTracker(await world.initialize())

    def receive(fragments: list[bytes], *, complete: bool) -> None:
        parts = mirror.receive(as_set(fragments, mirrors.index, complete=complete))
        assert parts is not None
        file.write(file.entry(parts, mirror))

    receive(mirrors.all_assignments_of("n1"), complete=True)
    assert mirrors.snapshot.cluster is not None
    cluster, ingress = copy_of(mirrors.snapshot.cluster), copy_of(mirrors.snapshot.networks[INGRESS])
    cluster.mesh.step, ingress.encrypted = 4, True
    diff = mirrors.apply(
        await world.commit(Update(cluster), Update(ingress)), [(kinds.CLUSTER, cluster.id), (kinds.NETWORK, INGRESS)]
    )
    assert diff is not None
    receive(list(diff.changes_for_node("n1").values()), complete=False)
    if not compact_above:
        receive(mirrors.all_assignments_of("n1", mirror.holdings().sections), complete=True)

    loaded = file.load()
    assert loaded is not None and loaded.networks[INGRESS].encrypted and loaded.meshes[MESH_KEY].step == 4
