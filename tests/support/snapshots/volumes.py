"""A service with a volume, and the nodes between which that volume can move."""

from itertools import count

from swarm.basics.clock import timestamp
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.volumes.evictions import VolumeEvictions
from orchestrator.core.store import Create, Snapshot, Update, copy_of
from orchestrator.core.store.faults import STRICT


def node(number: int, *, down: bool = False, copy_at: float = 0.0) -> types.Node:
    made = types.Node(id=f"n{number}", spec=types.NodeSpec(name=f"w{number}"))
    made.description.feature_level = SUPPORTED
    made.status.state = types.NODE_STATE_DOWN if down else types.NODE_STATE_READY
    if copy_at:
        made.description.volumes.add(name="data", generation=1, contents_at=timestamp(copy_at))
    return made


def service(name: str = "db", volume: str = "data") -> types.Service:
    made = types.Service(id=name, revision_id=f"{name}-1", spec=types.ServiceSpec(name=name))
    made.spec.mode.replicated.replicas = 1
    if volume:
        made.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=volume, target="/data")
    return made


def task(slot: int, on: str, of: str = "db") -> types.Task:
    status = types.TaskStatus(state=types.TASK_STATE_RUNNING, running_since=timestamp(1000.0 + slot))
    made = types.Task(id=f"{of}-t{slot}", service_id=of, service_name=of, revision_id=f"{of}-1", slot=slot, node_id=on)
    made.status.CopyFrom(status)
    made.desired_state = types.TASK_STATE_RUNNING
    return made


def volume(primary: str = "n1") -> types.Volume:
    made = types.Volume(
        id="v", spec=types.VolumeSpec(name="data"), home=types.VolumeHome(node_id=primary, generation=1)
    )
    made.spec.copies.count = 1
    made.copies.extend(types.VolumeCopy(node_id=f"n{number}") for number in (2, 3, 4))
    return made


def world(*objects: types.Node | types.Service | types.Task | types.Volume) -> Snapshot:
    cluster = types.Cluster(id="c", feature_level=SUPPORTED)
    revisions = [
        types.ServiceRevision(id=f"{each.id}-1", service_id=each.id, number=1, spec=each.spec)
        for each in objects
        if isinstance(each, types.Service)
    ]
    return Snapshot().with_changes([Create(each) for each in (cluster, *revisions, *objects)])


def drain(snapshot: Snapshot) -> dict[str, str]:
    """Drains n1. Returns where each volume goes."""
    drained = copy_of(snapshot.nodes["n1"])
    drained.spec.availability = types.AVAILABILITY_DRAIN
    evictions = VolumeEvictions(snapshot.with_changes([Update(drained)]), 2000.0, map(str, count()).__next__)
    evictions.decide(STRICT)
    return {each.spec.name: each.home.next_node_id for each in evictions.snapshot.volumes}


def apart(*nodes: types.Node) -> tuple[Snapshot, list[types.Volume]]:
    """The first slot of `db` needs the volume `data` on w1, and its own `logs-1` on w2."""
    db, logs = service(), volume("n2")
    db.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="logs-{{.Task.Slot}}", target="/logs")
    logs.id, logs.spec.name = "l", "logs-1"
    return world(*nodes, db, task(1, ""), volume(), logs), [volume(), logs]


def holder(*names: str, number: int = 1, **used: bool) -> types.Node:
    made = node(number)
    made.number, made.description.hostname = number + 1, made.spec.name
    made.spec.desired_role = types.NODE_ROLE_WORKER
    made.description.used_volumes.extend(types.UsedVolume(name=name, **used) for name in names)
    return made


def writer(stack: str) -> types.Service:
    service = types.Service(id=stack, spec=types.ServiceSpec(name=f"{stack}_web"))
    service.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=f"{stack}_files", target="/files")
    return service
