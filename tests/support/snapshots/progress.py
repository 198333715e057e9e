"""A service in the middle of an update, and the measurement of its progress."""

from typing import Any

from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.progress import RolloutProgress, measure_rollout
from orchestrator.core.store import Create, Snapshot

RUNNING, SHUTDOWN, FAILED = types.TASK_STATE_RUNNING, types.TASK_STATE_SHUTDOWN, types.TASK_STATE_FAILED
NOW = 1000.0


def service(replicas: int = 2, **policy: Any) -> types.Service:
    made = types.Service(id="s", revision_id="r2")
    made.spec.name = "web"
    made.spec.mode.replicated.replicas = replicas
    made.spec.task.restart.CopyFrom(types.RestartPolicy(**policy))
    return made


def task(
    slot: int,
    state: int = RUNNING,
    *,
    id_: str = "",
    desired: int = RUNNING,
    revision: str = "r2",
    health: int = 0,
    node: str = "",
    age: float = 60,
    failures: int = 0,
) -> types.Task:
    """A task whose state last moved `age` seconds ago."""
    made = types.Task(
        id=id_ or f"t{slot}{node}", service_id="s", service_name="web", slot=slot, node_id=node, revision_id=revision,
        desired_state=desired, consecutive_failures=failures,  # type: ignore[arg-type]
    )  # fmt: skip
    made.status.state, made.status.health = state, health  # type: ignore[assignment]
    made.status.recorded_at.CopyFrom(timestamp(NOW - age))
    if state == FAILED:
        made.status.error = "exit code 3"
    return made


def node(id_: str, **fields: Any) -> types.Node:
    made = types.Node(id=id_, status=types.NodeStatus(state=types.NODE_STATE_READY))
    for key, value in fields.items():
        setattr(made.status if key == "state" else made.spec, key, value)
    return made


def snapshot(subject: types.Service, *objects: types.Task | types.Node | types.Service) -> Snapshot:
    old = types.ServiceRevision(id="r1", service_id="s", number=1, spec=subject.spec)
    old.spec.task.container.image = "old"
    new = types.ServiceRevision(id="r2", service_id="s", number=2, spec=subject.spec)
    return Snapshot().with_changes([Create(subject), Create(old), Create(new), *map(Create, objects)])


def measured(
    subject: types.Service,
    *objects: types.Task | types.Node,
    before: types.UpdateStatus | None = None,
    now: float = NOW,
) -> RolloutProgress:
    return measure_rollout(snapshot(subject, *objects), subject, before or types.UpdateStatus(), now)
