"""Networks, services and standalone containers that need addresses, and one step of the allocator."""

from swarm.v1.types_pb2 import (
    TASK_STATE_NEW,
    TASK_STATE_RUNNING,
    AttachmentRequest,
    Cluster,
    Network,
    NetworkAttachmentConfig,
    NetworkSpec,
    Node,
    NodeDescription,
    PortConfig,
    Service,
    ServiceRevision,
    ServiceSpec,
    Task,
    TaskState,
    TaskStatus,
)

from orchestrator.core.allocator import Rotation, step
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from tests.support.managers.stored_objects import snapshot

OPEN = Network(id="open", spec=NetworkSpec(name="front", subnet="10.7.0.0/29", attachable=True))


def network(id_: str, *, subnet: str = "", gateway: str = "", ingress: bool = False) -> Network:
    return Network(id=id_, spec=NetworkSpec(name=id_, subnet=subnet, gateway=gateway, ingress=ingress))


def service(id_: str, *ports: PortConfig, networks: tuple[str, ...] = ()) -> list[Service | ServiceRevision]:
    spec = ServiceSpec(name=id_, ports=list(ports))
    for name in networks:
        spec.task.networks.append(NetworkAttachmentConfig(network=name, aliases=[f"{id_}-alias"]))
    revision = ServiceRevision(id=f"{id_}-1", service_id=id_, number=1, spec=spec)
    return [Service(id=id_, spec=spec, revision_id=revision.id), revision]


def task(slot: int, service_id: str = "web", state: TaskState.ValueType = TASK_STATE_NEW) -> Task:
    return Task(
        id=f"{service_id}-t{slot}",
        service_id=service_id,
        revision_id=f"{service_id}-1",
        slot=slot,
        status=TaskStatus(state=state),
        desired_state=TASK_STATE_RUNNING,
    )


def allocate(snap: Snapshot, rotation: Rotation | None = None) -> tuple[Snapshot, list[Change]]:
    changes = list(step(snap, None, 5.0, rotation or Rotation()).changes)
    return snap.with_changes(changes), changes


def request(container: str, wanted: str = "front", address: str = "") -> AttachmentRequest:
    return AttachmentRequest(container_id=container, network=wanted, names=[container, "alias"], address=address)


def cluster(*requests: AttachmentRequest) -> Snapshot:
    node = Node(id="n1", description=NodeDescription(attachments=requests))
    return snapshot(Cluster(id="c"), node, network("default"), OPEN)


def ask(snap: Snapshot, *requests: AttachmentRequest) -> Snapshot:
    node = copy_of(snap.nodes["n1"])
    del node.description.attachments[:]
    node.description.attachments.extend(requests)
    return allocate(snap.with_changes([Update(node)]))[0]


def answers(snap: Snapshot) -> list[str]:
    return [result.error or result.attachment.address for result in snap.nodes["n1"].attachments]
