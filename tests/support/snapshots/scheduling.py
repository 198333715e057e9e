"""Nodes, revisions and tasks to place, and one step of the scheduler."""

from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import (
    NODE_ROLE_MANAGER,
    NODE_ROLE_WORKER,
    NODE_STATE_READY,
    PUBLISH_MODE_HOST,
    TASK_STATE_ASSIGNED,
    TASK_STATE_PENDING,
    TASK_STATE_RUNNING,
    Availability,
    Node,
    NodeDescription,
    NodeSpec,
    NodeState,
    NodeStatus,
    PortConfig,
    Resources,
    ServiceRevision,
    ServiceSpec,
    Task,
    TaskState,
    TaskStatus,
)

from orchestrator.core.scheduler import step
from orchestrator.core.store import Change, Snapshot, merge_changes

GIB = 1 << 30


def node(
    id_: str,
    *,
    availability: Availability.ValueType = 0,
    state: NodeState.ValueType = NODE_STATE_READY,
    memory: int = 4 * GIB,
    cpus: float = 4,
    manager: bool = False,
    architecture: str = "amd64",
    level: int = SUPPORTED,
    **labels: str,
) -> Node:
    return Node(
        id=id_,
        role=NODE_ROLE_MANAGER if manager else NODE_ROLE_WORKER,
        spec=NodeSpec(availability=availability, labels=labels),
        description=NodeDescription(
            hostname=f"host-{id_}",
            os="linux",
            architecture=architecture,
            resources=Resources(nano_cpus=int(cpus * 1e9), memory_bytes=memory),
            engine_labels={"disk": "ssd"} if id_ == "n1" else {},
            feature_level=level,
        ),
        status=NodeStatus(state=state),
    )


def revision(service: str = "web", number: int = 1, *, memory: int = 0, cpus: float = 0) -> ServiceRevision:
    made = ServiceRevision(id=f"{service}-{number}", service_id=service, number=number, spec=ServiceSpec(name=service))
    made.spec.task.reservations.memory_bytes = memory
    made.spec.task.reservations.nano_cpus = int(cpus * 1e9)
    return made


def task(
    slot: int,
    of: ServiceRevision,
    *,
    on: str = "",
    state: TaskState.ValueType = TASK_STATE_PENDING,
    desired: TaskState.ValueType = TASK_STATE_RUNNING,
    suffix: str = "",
    host_port: int = 0,
    failures: int = 0,
) -> Task:
    made = Task(
        id=f"{of.id}-{slot:05}{suffix}",
        service_id=of.service_id,
        revision_id=of.id,
        slot=slot,
        node_id=on,
        status=TaskStatus(state=state),
        desired_state=desired,
        consecutive_failures=failures,
    )
    made.status.recorded_at.seconds = 1000
    if host_port:
        made.host_ports.append(PortConfig(published_port=host_port, mode=PUBLISH_MODE_HOST))
    return made


def run(snap: Snapshot) -> tuple[Snapshot, list[Change]]:
    changes = list(step(snap, 1001.0).changes)
    return snap.with_changes(changes), merge_changes(changes)


def places(snap: Snapshot) -> dict[int, str]:
    return {found.slot: found.node_id for found in snap.tasks if found.status.state == TASK_STATE_ASSIGNED}


def message(snap: Snapshot) -> str:
    (waiting,) = [found for found in snap.tasks if found.status.state == TASK_STATE_PENDING]
    return waiting.status.message


def mounting(name: str, *volumes: str, number: int = 1, memory: int = 0) -> types.ServiceRevision:
    made = revision(name, number, memory=memory)
    for volume in volumes:
        made.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=volume, target=f"/{volume}")
    return made


def services(*revisions: types.ServiceRevision) -> list[types.Service | types.ServiceRevision]:
    return [*revisions, *(types.Service(id=each.service_id, spec=each.spec) for each in revisions)]


def has_run(
    of: types.ServiceRevision, on: str, state: types.TaskState.ValueType = types.TASK_STATE_RUNNING
) -> types.Task:
    made = task(1, of, on=on, state=state)
    made.status.running_since.seconds = 900
    return made
