"""The objects that the dashboard's pages show, and the text of a page."""

import re

from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.console.reading import Cluster, NamedTask

NOW = 1_700_000_000.0


def task(
    name: str, state: types.TaskState.ValueType = types.TASK_STATE_RUNNING, node: str = "n1", **status: str
) -> NamedTask:
    service, _, slot = name.partition(".")
    made = types.Task(id=f"id-{name}", service_id=service, service_name=service, slot=int(slot), node_id=node)
    made.desired_state = types.TASK_STATE_RUNNING
    made.status.MergeFrom(types.TaskStatus(state=state, **status))  # type: ignore[arg-type]
    return NamedTask(made, control.TaskNames(task=name, node=node))


def summary(name: str, desired: int, healthy: int, problem: str = "") -> control.ServiceSummary:
    spec = types.ServiceSpec(name=name)
    spec.mode.replicated.replicas = desired
    service = types.Service(id=name, spec=spec)
    return control.ServiceSummary(service=service, desired=desired, running=healthy, healthy=healthy, problem=problem)


def cluster(*tasks: NamedTask, **fields: object) -> Cluster:
    nodes = [types.Node(id=id_, spec=types.NodeSpec(name=id_)) for id_ in ("n1", "n2")]
    for node in nodes:
        node.status.state = types.NODE_STATE_READY
    info = control.GetInfoResponse(leader_id="n1")
    return Cluster(info, nodes, tasks=tasks, **fields)  # type: ignore[arg-type]


def words_in(html: str) -> str:
    """The text that users see."""
    return " ".join(re.sub(r"<[^>]*>", " ", html.replace("<wbr>", "")).split())
