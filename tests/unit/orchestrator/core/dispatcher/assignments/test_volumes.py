"""Nodes hear of the volumes whose primary node or copy they have, and of those that they only have old contents of."""

from collections.abc import Sequence

from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Change, Create, Remove, Update, copy_of, kinds
from tests.support.managers.dispatcher_worlds import ReferenceMirror, World

NODES = ("n1", "n2", "n3")


def volume(primary: str = "", *copies: str, next_node: str = "") -> types.Volume:
    made = types.Volume(id="v1", spec=types.VolumeSpec(name="data"))
    if primary:
        made.home.node_id, made.home.next_node_id, made.home.generation = primary, next_node, 1
    made.copies.extend(types.VolumeCopy(node_id=node_id) for node_id in copies)
    return made


async def test_each_node_hears_of_the_volumes_that_it_has_or_had() -> None:
    world = World()
    mirrors = AssignmentTracker(await world.initialize())
    held = {node_id: ReferenceMirror() for node_id in NODES}

    async def after(change: Change, key: tuple[object, str]) -> Sequence[str]:
        diff = mirrors.apply(await world.commit(change), [key])  # type: ignore[list-item]
        assert diff is not None
        for node_id, mirror in held.items():
            mirror.take(
                wire.serialize_manager_messages(
                    list(diff.changes_for_node(node_id).values()), epoch=1, index=mirrors.index, complete=False
                )
            )
            whole = ReferenceMirror()
            fresh = AssignmentTracker(mirrors.snapshot).all_assignments_of(node_id)
            whole.take(wire.serialize_manager_messages(fresh, epoch=1, index=mirrors.index, complete=True))
            assert mirror.names(dispatcher.ASSIGNED_KIND_OTHER) == whole.names(dispatcher.ASSIGNED_KIND_OTHER)
        return [node_id for node_id in NODES if held[node_id].names(dispatcher.ASSIGNED_KIND_OTHER)]

    def changed(new: types.Volume) -> Change:
        new.meta.CopyFrom(world.store.snapshot().table(kinds.VOLUME)["v1"].meta)
        return Update(new)

    def reporting(node_id: str, *names: str) -> Change:
        node = copy_of(world.store.snapshot().nodes[node_id])
        del node.description.volumes[:]
        node.description.volumes.extend(types.HeldVolume(name=name, generation=1) for name in names)
        return Update(node)

    key = kinds.VOLUME, "v1"
    assert await after(Create(volume()), key) == []
    assert await after(changed(volume("n1")), key) == ["n1"]
    assert await after(changed(volume("n1", "n2")), key) == ["n1", "n2"]
    assert await after(changed(volume("n1", "n2", next_node="n3")), key) == ["n1", "n2", "n3"]
    assert await after(reporting("n1", "data"), (kinds.NODE, "n1")) == ["n1", "n2", "n3"]
    assert await after(changed(volume("n2")), key) == ["n1", "n2"], "n1 has the contents of an earlier generation"
    assert await after(reporting("n1"), (kinds.NODE, "n1")) == ["n2"], "it keeps them under another name now"
    assert await after(reporting("n3", "other"), (kinds.NODE, "n3")) == ["n2"]
    assert await after(Remove(kinds.VOLUME, "v1"), key) == []
