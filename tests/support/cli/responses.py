"""Services, tasks and nodes for the responses of a `scripted` manager."""

import time
from typing import Any

from swarm.basics.clock import duration, timestamp
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.client.caller import Caller

ID = "websvcwebsvcwebsvcwebsvc0"
CREATED = control.CreateServiceResponse(service=types.Service(id="x"))


def service(name: str = "web", replicas: int = 3, version: int = 7, **fields: Any) -> types.Service:
    made = types.Service(id=ID, meta=types.Meta(version=version), revision_id="r1", **fields)
    made.spec.name = name
    made.spec.mode.replicated.replicas = replicas
    made.spec.task.container.image = "nginx:1"
    return made


def summary(running: int = 3, desired: int = 3, healthy: int | None = None, **fields: Any) -> control.ServiceSummary:
    return control.ServiceSummary(
        service=service(replicas=desired, **fields),
        desired=desired,
        running=running,
        healthy=running if healthy is None else healthy,
    )


def task(slot: int, state: int = types.TASK_STATE_RUNNING, age: float = 5.0, **fields: Any) -> types.Task:
    made = types.Task(
        id=f"task{slot}" + "0" * 20,
        service_id=ID,
        service_name="web",
        revision_id="r1",
        slot=slot,
        node_id="n1",
        desired_state=types.TASK_STATE_RUNNING,
        **fields,
    )
    made.status.state = state  # type: ignore[assignment]
    made.status.at.CopyFrom(timestamp(time.time() - age))
    return made


def progress(
    running: int, converged: bool, tasks: list[types.Task] | None = None, watching: float = 0, **fields: Any
) -> control.ServiceProgress:
    shown = tasks if tasks is not None else [task(slot + 1) for slot in range(running)]
    return control.ServiceProgress(
        summary=summary(running=running, **fields),
        tasks=shown,
        arrived=[one.status.state == types.TASK_STATE_RUNNING for one in shown],
        arrived_count=running,
        converged=converged,
        outcome=control.OUTCOME_CONVERGED if converged else control.OUTCOME_UNSPECIFIED,
        message="service web converged" if converged else "",
        watching=duration(watching) if watching else None,
    )


def host(name: str, role: Any = types.NODE_ROLE_WORKER, **fields: Any) -> types.Node:
    made = types.Node(id=f"{name}-id", role=role, meta=types.Meta(version=4), **fields)
    made.spec.desired_role = role
    made.description.hostname = name
    made.description.engine_version = "0.1.0"
    made.description.address = "10.0.0.1"
    made.status.state = types.NODE_STATE_READY
    return made


def at_level(level: int) -> control.GetClusterResponse:
    return control.GetClusterResponse(cluster=types.Cluster(feature_level=level))


def create(managers: Caller[ControlStub]) -> control.CreateServiceResponse:
    return managers.call(lambda stub: stub.CreateService, control.CreateServiceRequest())
