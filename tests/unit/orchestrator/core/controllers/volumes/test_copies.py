"""Which nodes get the copies of a volume."""

from collections.abc import Sequence

from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Snapshot
from orchestrator.core.volumes.copies import DOWN_GRACE_PERIOD, choose_copy_nodes

NOW = 1_000_000.0


def node(id_: str, zone: str = "", *, down_for: float = 0.0, drained: bool = False) -> types.Node:
    made = types.Node(id=id_, spec=types.NodeSpec(labels={"zone": zone} if zone else {}))
    made.status.state = types.NODE_STATE_DOWN if down_for else types.NODE_STATE_READY
    made.status.since.CopyFrom(timestamp(NOW - down_for))
    if drained:
        made.spec.availability = types.AVAILABILITY_DRAIN
    return made


def with_copy(made: types.Node, generation: int = 1) -> types.Node:
    made.description.volumes.add(name="data", generation=generation, contents_at=timestamp(NOW - 30))
    return made


def chosen(
    count: int, nodes: Sequence[types.Node], *present: str, constraint: str = "", plugin: str = ""
) -> Sequence[str]:
    volume = types.Volume(id="v", spec=types.VolumeSpec(name="data"))
    volume.spec.copies.count = count
    volume.home.node_id, volume.home.generation = "n1", 1
    volume.copies.extend(types.VolumeCopy(node_id=node_id) for node_id in present)
    service = types.Service(id="s", spec=types.ServiceSpec(name="db"))
    service.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data").declared.id = "v"
    service.spec.task.placement.constraints.extend([constraint] if constraint else [])
    if plugin:
        service.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="media").volume.spec.driver = plugin
    snapshot = Snapshot().with_changes([Create(each) for each in (volume, service, *nodes)])
    return choose_copy_nodes(snapshot, volume, NOW).nodes


def test_copies_go_to_other_zones_first() -> None:
    nodes = [node("n1", "a"), node("n2", "a"), node("n3", "b"), node("n4", "b"), node("n5", "c")]
    assert chosen(1, nodes) == ["n3"]
    assert chosen(2, nodes) == ["n3", "n5"]
    assert chosen(9, nodes) == ["n2", "n3", "n4", "n5"]


def test_copies_go_where_the_tasks_could_run() -> None:
    nodes = [node("n1"), node("n2"), node("n3", drained=True), node("n5", "b")]
    assert chosen(1, nodes, constraint="node.labels.zone == b") == ["n5"]
    assert chosen(3, nodes, constraint="node.labels.zone == b") == ["n2", "n5"], "better there than nowhere"


def test_a_copy_stays_while_a_plugin_of_its_node_starts() -> None:
    starting, other = with_copy(node("n2")), node("n3")
    starting.description.volume_drivers.add(name="sshfs")
    other.description.volume_drivers.add(name="sshfs", ready=True)
    assert chosen(1, [node("n1"), starting, other], "n2", plugin="sshfs") == ["n2"]


def test_a_node_keeps_its_copy_until_another_one_is_complete() -> None:
    assert chosen(1, [node("n1"), node("n2"), with_copy(node("n3", down_for=60))], "n3") == ["n3"]
    gone = with_copy(node("n3", down_for=DOWN_GRACE_PERIOD + 1))
    assert chosen(1, [node("n1"), node("n2"), gone], "n3") == ["n2", "n3"]
    assert chosen(1, [node("n1"), with_copy(node("n2")), gone], "n2", "n3") == ["n2"]
    assert chosen(1, [node("n1"), node("n2"), with_copy(node("n3"))], "n2", "n3") == ["n3"], "fewer copies are wanted"
    assert chosen(0, [node("n1"), with_copy(node("n2"))], "n2") == []


def test_the_copies_are_chosen_again_when_the_grace_period_of_a_node_ends() -> None:
    volume = types.Volume(id="v", spec={"name": "data", "copies": {"count": 2}}, home={"node_id": "n1"})
    volume.copies.extend(types.VolumeCopy(node_id=node_id) for node_id in ("n2", "n3"))
    nodes = node("n1"), node("n2", down_for=60), node("n3", down_for=DOWN_GRACE_PERIOD + 1)
    snapshot = Snapshot().with_changes(map(Create, (volume, *nodes)))
    assert choose_copy_nodes(snapshot, volume, NOW).wake_at == NOW - 60 + DOWN_GRACE_PERIOD
