"""A worker, a service and its tasks, to store beside the manager of `api`."""

from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Change, Create
from tests.support.managers.api import Api, web

GIB = 1 << 30


def worker(name: str, number: int, **spec: types.Availability.ValueType) -> types.Node:
    node = types.Node(
        id=f"id-{name}", number=number, role=types.NODE_ROLE_WORKER, spec=types.NodeSpec(name=name, **spec)
    )
    node.status.state = types.NODE_STATE_READY
    node.description.resources.memory_bytes = GIB
    return node


def service(api: Api, name: str = "web", replicas: int = 2) -> tuple[types.Service, list[Change]]:
    spec = web(name, replicas=replicas)
    made = types.Service(id=f"id-{name}", spec=spec, revision_id=f"r-{name}")
    revision = types.ServiceRevision(id=f"r-{name}", service_id=made.id, number=1, spec=spec)
    return made, [Create(made), Create(revision)]


def task(slot: int, state: types.TaskState.ValueType, node_id: str = "m1", name: str = "web") -> types.Task:
    made = types.Task(
        id=f"{name}-{slot}", service_id=f"id-{name}", revision_id=f"r-{name}", service_name=name, slot=slot
    )
    made.node_id, made.desired_state, made.status.state = node_id, types.TASK_STATE_RUNNING, state
    return made
