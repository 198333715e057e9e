"""Nodes, tasks and events in words."""

from collections.abc import Sequence
from datetime import datetime

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import some_of
from swarm.rules.task_causes import cause_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.wording import words

_NORMAL_WAITS = (types.TASK_CAUSE_OPENING_PORTS, types.TASK_CAUSE_AWAITS_CONNECTIONS)  # of tasks that run


def manager_statuses(response: control.ListNodesResponse) -> dict[str, str]:
    """By node id: Leader, Reachable or Unreachable."""
    found = {member.node_id: "Reachable" if member.reachable else "Unreachable" for member in response.members}
    found.update({member.node_id: "Leader" for member in response.members if member.leader})
    if response.leader_id:
        found[response.leader_id] = "Leader"
    return found


def name_of(node: types.Node) -> str:
    return node.spec.name or node.description.hostname


def identity_of(node: types.Node) -> str:
    """Names a node by its id and address, for a decision about its role. A host chooses its name itself."""
    return f"node {node.id} at {node.description.address}"


def only_node(found: Sequence[types.Node], reference: str) -> types.Node | None:
    """The one node that a reference means, if any.

    Raises InvalidArgument if two nodes have the name, because any host can take it."""
    if len(found) > 1:
        states = {types.NODE_STATE_DOWN: " (down)"}
        choices = some_of([identity_of(each) + states.get(each.status.state, "") for each in found])
        raise InvalidArgument(f'node "{reference}" is ambiguous; give the id of {choices}')
    return next(iter(found), None)


def short_line(event: types.Event) -> str:
    """The short form: `12-17 12:00:00  service web update (replicas 1 → 3)`."""
    return f"{datetime.fromtimestamp(event.at.seconds):%m-%d %H:%M:%S}  {event_text(event)}"


def event_text(event: types.Event) -> str:
    attributes = dict(event.attributes)
    name = attributes.pop("name", event.id)
    if event.type == "task":
        attributes.pop("service", None)
        name = f"{name} on {attributes.pop('node')}" if attributes.get("node") else name
    attributes.pop("cause", None)  # the reason says it in words
    details = [attributes.pop(name) for name in ("error", "reason") if name in attributes]
    if details:
        attributes.pop("exitCode", None)  # the error mentions it
    for key, value in sorted(attributes.items()):
        what, _, age = key.rpartition(".")
        if age == "new":
            old = attributes.get(f"{what}.old")
            details.append(f"{what} {old} → {value}" if old else f"{what} {value}")
        elif age != "old" or f"{what}.new" not in attributes:
            details.append(f"{key} {value}")
    return f"{event.type} {name}: {event.action}" + (f" ({', '.join(details)})" if details else "")


def task_label(task: types.Task) -> str:
    return f"{task.service_name}.{task.slot or task.node_id[:12]}"


def problem_of(task: types.Task) -> str:
    """Why a task failed, or why it gets no address or no node; empty if it has no problem."""
    status = task.status
    if status.error:
        output_line = status.container.last_output
        if output_line and output_line not in status.error:
            return f"{status.error} (last output: {words.shorten(output_line, 120)})"
        return status.error
    if status.state == types.TASK_STATE_NEW:
        return status.message  # the allocator sets a message only if something is missing
    if cause_of(status) in (types.TASK_CAUSE_NO_SUITABLE_NODE, types.TASK_CAUSE_AWAITS_DATA):
        return status.message
    if status.state == types.TASK_STATE_RUNNING and cause_of(status) not in _NORMAL_WAITS:
        return _remark_of(status)  # a failing check, or settings that its host could not apply
    return ""


def wait_of(task: types.Task, names: control.TaskNames) -> str:
    """What a task waits for while it starts or stops, which is no error. Empty if it does not wait."""
    return (_remark_of(task.status) if cause_of(task.status) in _NORMAL_WAITS else "") or names.held_up


def _remark_of(status: types.TaskStatus) -> str:
    return status.message.removeprefix("running").removeprefix("; ")
