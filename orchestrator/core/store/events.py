"""Describes changes of the store as events, as `swarmctl events` shows them.

Types, actions and attributes have Docker's names where Docker has them. The actions of tasks are those that Docker gives to
containers. A kind of object that is not in `_EVENTS_BY_KIND` gets the events `create`, `update` and `remove`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from swarm.basics.names import task_name
from swarm.network.mesh import MeshPhase, phase_of
from swarm.specs.scheduling.modes import current_replicas, mode_name
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Release, ReleaseState

from orchestrator.core.store import kinds
from orchestrator.core.store.kinds import Kind
from orchestrator.core.store.snapshot import ObjectChange, Snapshot
from orchestrator.core.store.states import is_ended
from orchestrator.core.store.tables import node_name


def events_of(changes: Iterable[ObjectChange], snapshot: Snapshot) -> Iterator[types.Event]:
    """The events for `changes`. `snapshot` is the state after them."""
    for change in changes:
        describe = _EVENTS_BY_KIND.get(change.kind, _object_events)
        for action, attributes in describe(change.old, change.new, snapshot):
            event = types.Event(type=change.kind.name, action=action, id=change.id)
            event.attributes.update(attributes)  # faster than in the constructor
            yield event


type ActionsWithAttributes = Iterator[tuple[str, dict[str, str]]]  # actions, each with its attributes


def _object_events(old: Any, new: Any, snapshot: Snapshot) -> ActionsWithAttributes:
    """Yields `create`, `update` or `remove` for an object whose kind is not in `_EVENTS_BY_KIND`."""
    attributes = {"name": (new or old).spec.name}
    if new is None:
        yield "remove", attributes
    elif old is None:
        yield "create", attributes
    elif old.spec != new.spec:
        yield "update", attributes


def _no_events(old: Any, new: Any, snapshot: Snapshot) -> ActionsWithAttributes:
    return iter(())


def _cluster_events(old: types.Cluster | None, new: types.Cluster | None, snapshot: Snapshot) -> ActionsWithAttributes:
    if old is None or new is None or not (old.HasField("mesh") and new.HasField("mesh")):
        return
    if new.mesh.step != old.mesh.step and phase_of(new.mesh.step) is MeshPhase.STEADY:
        yield "rotate-keys", {"name": new.spec.name}


def _image_events(old: types.Image | None, new: types.Image | None, snapshot: Snapshot) -> ActionsWithAttributes:
    before, after = ({each.name for each in image.names} if image else set() for image in (old, new))
    yield from (("untag", {"name": name}) for name in sorted(before - after))
    yield from (("tag", {"name": name}) for name in sorted(after - before))


def _release_events(old: Release | None, new: Release | None, snapshot: Snapshot) -> ActionsWithAttributes:
    if new is not None and not new.HasField("rehearsal") and (old is None or old.state != new.state):
        state = _enum_word(ReleaseState, new.state).replace("_", " ")
        attributes = {"name": f"{new.stack}.{new.number}", "stack": new.stack, "state": state}
        yield "create" if old is None else "update", attributes


def _node_events(old: types.Node | None, new: types.Node | None, snapshot: Snapshot) -> ActionsWithAttributes:
    node = new or old
    assert node is not None
    attributes = {"name": node_name(node)}
    if new is None:
        yield "remove", attributes
    elif old is None:
        yield "create", attributes
    else:
        changed = _changed_attributes(_node_fields_reported_in_events(old), _node_fields_reported_in_events(new))
        if new.status.state == types.NODE_STATE_DOWN and "state.new" in changed and new.status.message:
            changed["reason"] = new.status.message
            if cause := new.status.cause:  # it was not lost
                changed["cause"] = types.NodeCause.Name(cause).removeprefix("NODE_CAUSE_").lower()
        if changed or old.spec != new.spec:
            yield "update", attributes | changed
        repair = new.description.last_repair
        if repair.reason and repair != old.description.last_repair:
            yield "repair", attributes | {"reason": repair.reason}


def leader_event(snapshot: Snapshot, node_id: str, term: int) -> types.Event:
    """The event for a manager that became the leader. As in Docker, it is an `update` of the node."""
    attributes = {"name": snapshot.nodes.name_of(node_id), "leader.new": "true", "term": str(term)}
    return types.Event(type="node", action="update", id=node_id, attributes=attributes)


def _node_fields_reported_in_events(node: types.Node) -> dict[str, str]:
    return {
        "state": _enum_word(types.NodeState, node.status.state or types.NODE_STATE_UNKNOWN),
        "availability": _enum_word(types.Availability, node.spec.availability or types.AVAILABILITY_ACTIVE),
        "role": _enum_word(types.NodeRole, node.role),
    }


def _service_events(old: types.Service | None, new: types.Service | None, snapshot: Snapshot) -> ActionsWithAttributes:
    """Yields the event for a change of a service.

    The event `remove` comes as soon as the removal is requested. The service's tasks stop a little later."""
    service = new or old
    assert service is not None
    attributes = {"name": service.spec.name}
    if old is None:
        yield "create", attributes
    elif new is None or new.removing:
        if not old.removing:
            yield "remove", attributes
    else:
        changed = _changed_attributes(_service_fields_reported_in_events(old), _service_fields_reported_in_events(new))
        if "replicas.new" in changed and old.spec == new.spec:
            changed["reason"] = new.scaling.reason
        if changed or old.spec != new.spec:
            yield "update", attributes | changed


def _service_fields_reported_in_events(service: types.Service) -> dict[str, str]:
    fields = {
        "image": service.spec.task.container.image,
        "updatestate": _enum_word(types.UpdateState, service.update_status.state).replace("_", " "),
        "stopped": str(service.stopped).lower(),
        "canary": _describe_canary(service.canary),
    }
    if mode_name(service.spec) == "replicated":
        fields["replicas"] = str(current_replicas(service))
    return fields


def _describe_canary(canary: types.Canary) -> str:
    """Describes the tasks that try a new revision beside the current one, for example `revision 4 x2` or `none`."""
    if not canary.tasks:
        return "none"
    share = f" at {canary.percent}%" if canary.HasField("percent") else ""
    return f"revision {canary.revision} x{canary.tasks}{' paused' if canary.failure else share}"


def _task_events(old: types.Task | None, new: types.Task | None, snapshot: Snapshot) -> ActionsWithAttributes:
    if new is None:
        return
    before = types.TaskStatus() if old is None else old.status
    after = new.status
    has_started = before.state >= types.TASK_STATE_STARTING
    if not has_started and after.state in (types.TASK_STATE_STARTING, types.TASK_STATE_RUNNING):
        yield "start", task_attributes(new, snapshot)
    if after.health == types.HEALTH_STATE_UNHEALTHY != before.health:
        yield "health_status: unhealthy", task_attributes(new, snapshot)
    has_ended = is_ended(new) and not (old is not None and is_ended(old))
    is_uncounted = has_ended and after.container.out_of_memory and not after.memory_kills.count
    if after.memory_kills.count > before.memory_kills.count or is_uncounted:
        yield "oom", task_attributes(new, snapshot)
    if not has_ended:
        return
    attributes = task_attributes(new, snapshot) | {"exitCode": str(after.container.exit_code)}
    if after.error:
        attributes["error"] = after.error
    if after.state in (types.TASK_STATE_COMPLETE, types.TASK_STATE_FAILED):
        yield "die", attributes
    elif after.state == types.TASK_STATE_SHUTDOWN and has_started:
        yield "stop", attributes
    elif after.state == types.TASK_STATE_REJECTED:
        del attributes["exitCode"]
        yield "reject", attributes


def task_attributes(task: types.Task, snapshot: Snapshot) -> dict[str, str]:
    """The attributes that every event of a task has: its name, its service and its node."""
    return {
        "name": task_name(task.service_name, task.slot, task.node_id),
        "service": task.service_name,
        "node": snapshot.nodes.name_of(task.node_id),
    }


def _changed_attributes(old: Mapping[str, str], new: Mapping[str, str]) -> dict[str, str]:
    """The old and new values of the fields that differ.

    For example `{"state.old": "ready", "state.new": "down"}` if only the state differs."""
    found: dict[str, str] = {}
    for name, value in new.items():
        if old.get(name, "") != value:
            found |= {f"{name}.old": old.get(name, ""), f"{name}.new": value}
    return found


def _enum_word(enum: Any, value: int) -> str:
    """An enum's value as a word: `NODE_STATE_DOWN` gives `down`.

    Empty for a value that is unset, or that a newer version wrote."""
    names = enum.DESCRIPTOR.values_by_number
    prefix = names[0].name.removesuffix("UNSPECIFIED")
    return str(names[value].name).removeprefix(prefix).lower() if value and value in names else ""


_EVENTS_BY_KIND: Mapping[Kind[Any], Callable[[Any, Any, Snapshot], ActionsWithAttributes]] = {
    kinds.CLUSTER: _cluster_events,
    kinds.REVISION: _no_events,  # its service's event covers it
    kinds.SERVICE_LOGINS: _no_events,
    kinds.RELEASE: _release_events,
    kinds.RELEASE_FILE: _no_events,
    kinds.VERIFIED_IMAGE: _no_events,
    kinds.CREDENTIAL: _no_events,
    kinds.IMAGE: _image_events,
    kinds.NODE: _node_events,
    kinds.SERVICE: _service_events,
    kinds.TASK: _task_events,
}
