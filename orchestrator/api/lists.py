"""Lists nodes, services, tasks and networks. Defines the filters and the order of each list."""

import heapq
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from swarm.basics.names import STACK_LABEL
from swarm.rules.desired_states import desired_state, selected_states
from swarm.specs.https.routes import route_labels
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.syntax.fields import label_matches
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api import related
from orchestrator.api.listing import Predicate, fitting, matcher, matching, ordered_page, page
from orchestrator.api.progress import summarize
from orchestrator.api.views import members
from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.controllers.service_view import ServiceState
from orchestrator.core.controllers.stall_reason import task_stall_reason
from orchestrator.core.queries.closed_ports import append_or_clear_route_problem
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended, is_live, is_wanted
from orchestrator.core.store.tables import node_name

_ROLES = {types_pb2.NODE_ROLE_MANAGER: "manager", types_pb2.NODE_ROLE_WORKER: "worker"}
_STATES = {
    types_pb2.NODE_STATE_READY: "ready",
    types_pb2.NODE_STATE_DOWN: "down",
    types_pb2.NODE_STATE_UNKNOWN: "unknown",
}
_AVAILABILITIES = {types_pb2.AVAILABILITY_PAUSE: "pause", types_pb2.AVAILABILITY_DRAIN: "drain"}
MAX_ATTACHED = 2000  # tasks that are shown with a network


def _id_begins(obj: Any, value: str) -> bool:
    return str(obj.id).startswith(value)


COMMON_FILTERS: Mapping[str, Predicate[Any]] = {
    "id": _id_begins,
    "name": lambda obj, value: obj.spec.name.startswith(value),
    "label": lambda obj, value: label_matches(obj.spec.labels, value),
}


SERVICE_FILTERS: Mapping[str, Predicate[types_pb2.Service]] = {
    **COMMON_FILTERS,
    "label": lambda service, value: label_matches({**service.spec.labels, **route_labels(service.spec)}, value),
    "mode": lambda service, value: mode_name(service.spec) == value,
}


def by_name(obj: Any) -> tuple[str, str]:
    """The sort key of most lists."""
    return obj.spec.name, obj.id


def list_nodes(
    snapshot: Snapshot, status: ConsensusStatus, request: control_pb2.ListRequest
) -> control_pb2.ListNodesResponse:
    found = matching(
        snapshot.nodes,
        request.filters,
        {
            "id": _id_begins,
            "name": lambda node, value: node_name(node).startswith(value),
            "label": lambda node, value: label_matches(node.description.engine_labels, value),
            "node.label": lambda node, value: label_matches(node.spec.labels, value),
            "availability": lambda node, value: _AVAILABILITIES.get(node.spec.availability, "active") == value,
            "role": lambda node, value: _ROLES.get(node.role) == value,
            "membership": lambda node, value: value == "accepted",
            "state": lambda node, value: _STATES.get(node.status.state, "unknown") == value,
        },
    )
    shown, token = page(found, lambda node: (node_name(node), node.id), request.page_size, request.page_token)
    response = control_pb2.ListNodesResponse(
        nodes=shown, next_page_token=token, leader_id=status.leader_id, members=members(status)
    )
    if request.with_related:
        related.attach(response, related.of_nodes(snapshot))
    return response


def list_services(snapshot: Snapshot, request: control_pb2.ListRequest) -> control_pb2.ListServicesResponse:
    found = _services_matching(snapshot, request.filters)
    shown, token = page(found, by_name, request.page_size, request.page_token)
    counts = TaskCounter(snapshot)
    response = control_pb2.ListServicesResponse(
        services=[summarize(counts, service) for service in shown], next_page_token=token
    )
    if request.with_related:
        related.attach(response, related.of_services(snapshot, shown))
    return response


def _services_matching(snapshot: Snapshot, filters: Sequence[control_pb2.Filter]) -> list[types_pb2.Service]:
    """The services that pass the filters. If the filters name stacks, this looks at no other services."""
    labels = {entry.value.partition("=")[::2] for entry in filters if entry.key == "label"}
    services: Iterable[types_pb2.Service] = snapshot.services
    if labels and all(key == STACK_LABEL and stack for key, stack in labels):
        services = (service for _, stack in labels for service in snapshot.services.in_stack(stack))
    return matching(services, filters, SERVICE_FILTERS)


def list_networks(snapshot: Snapshot, request: control_pb2.ListRequest) -> control_pb2.ListNetworksResponse:
    found = matching(
        snapshot.networks,
        request.filters,
        {
            **COMMON_FILTERS,
            "name": lambda network, value: value in network.spec.name,
            "driver": lambda network, value: (network.spec.driver or "overlay") == value,
            "scope": lambda _, value: value == "swarm",
            "type": lambda network, value: value == ("builtin" if network.spec.ingress else "custom"),
        },
    )
    shown, token = page(found, by_name, request.page_size, request.page_token)
    return control_pb2.ListNetworksResponse(networks=shown, next_page_token=token)


def list_tasks(snapshot: Snapshot, request: control_pb2.ListTasksRequest, now: float) -> control_pb2.ListTasksResponse:
    """Lists tasks by name, and the newest first within a slot. `now` is the wall-clock time."""
    selected = {each.value: selected_states(each.value) for each in request.filters if each.key == "desired-state"}

    def is_desired(task: types_pb2.Task, value: str) -> bool:
        return desired_state(task) in selected[value] or (request.with_exited and is_wanted(task))

    def of_service(task: types_pb2.Task, value: str) -> bool:
        service = snapshot.services.get(task.service_id)
        return value == task.service_name if service is None else value in (service.spec.name, service.id)

    def on_node(task: types_pb2.Task, value: str) -> bool:
        node = snapshot.nodes.get(task.node_id)
        return bool(value) and (task.node_id == value or (node is not None and node_name(node) == value))

    matches = matcher(
        request.filters,
        {
            "id": _id_begins,
            "name": lambda task, value: name_of_task(task).startswith(value),
            "service": of_service,
            "node": on_node,
            "desired-state": is_desired,
            "current-state": lambda task, value: _state_word(task.status.state) == value.lower(),
            "slot": lambda task, value: str(task.slot) == value,
        },
    )
    shown, token = ordered_page(
        lambda after: filter(matches, _candidates(snapshot, request, after)),
        _task_key,
        request.page_size,
        request.page_token,
    )
    page = control_pb2.ListTasksResponse(next_page_token=token)
    is_kept = _kept_tasks(snapshot, now)
    for task in shown:  # the constructor would serialize and parse each one
        (copy := page.tasks.add()).CopyFrom(task)
        append_or_clear_route_problem(snapshot.services.get(task.service_id), copy)
        names_of(snapshot, task, now, page.names.add()).is_kept = is_kept(task)
    if request.with_related:
        related.attach(page, related.of_tasks(snapshot, shown))
    return page


def _kept_tasks(snapshot: Snapshot, now: float) -> Callable[[types_pb2.Task], bool]:
    """A test for the tasks of earlier revisions that no update replaces, as after a constraint that their node meets."""

    @cache  # a state compares each pair of revisions only once
    def state_of(service_id: str) -> ServiceState | None:
        service = snapshot.services.get(service_id)
        revision = service and snapshot.revisions.get(service.revision_id)
        return ServiceState(snapshot, service, revision, now) if service and revision else None

    def is_kept(task: types_pb2.Task) -> bool:
        state = state_of(task.service_id) if is_wanted(task) and not task.canary else None
        return state is not None and task.revision_id != state.revision.id and not state.has_old_spec(task)

    return is_kept


def _candidates(
    snapshot: Snapshot, request: control_pb2.ListTasksRequest, after: tuple[str, str]
) -> Iterable[types_pb2.Task]:
    """The tasks to filter, in order. If the request names nodes or services, only tasks that may belong to them."""
    ids = _service_ids(snapshot, request)
    if nodes := {entry.value for entry in request.filters if entry.key == "node"}:
        nodes |= {node.id for name in nodes for node in snapshot.nodes.named(name)}
        tasks = (task for id_ in nodes for task in snapshot.tasks.on_node(id_))
        return _sorted_after((task for task in tasks if ids is None or task.service_id in ids), after)
    each_service = (
        _tasks_after(snapshot, id_, after) for id_ in (snapshot.tasks.service_ids() if ids is None else ids)
    )
    return heapq.merge(*each_service, key=_task_key)


def _service_ids(snapshot: Snapshot, request: control_pb2.ListTasksRequest) -> set[str] | None:
    """The services whose tasks may match the request. None if it does not restrict them."""
    wanted = {entry.value for entry in request.filters if entry.key == "service"}
    if request.service_labels:
        labels = [control_pb2.Filter(key="label", value=label) for label in request.service_labels]
        return {service.id for service in _services_matching(snapshot, labels)}
    if not wanted:
        return None
    ids = {id_ for id_ in wanted if id_ in snapshot.services}
    if ids != wanted:  # the tasks of a removed service still have its name
        ids |= set(snapshot.tasks.service_ids()).difference(snapshot.services.ids())
    return ids | {service.id for name in wanted for service in snapshot.services.all_named(name)}


def _tasks_after(snapshot: Snapshot, service_id: str, after: tuple[str, str]) -> Iterator[types_pb2.Task]:
    """The tasks of a service in order. Numbered slots have that order already, so a page looks only at its own."""
    tasks, keys = snapshot.tasks, list[Any](snapshot.tasks.slot_keys(service_id))
    if set(map(type, keys)) != {int}:
        yield from _sorted_after(tasks.of_service(service_id), after)
        return
    keys.sort()
    first = bisect_right(keys, after, key=lambda key: max(map(_task_key, tasks.in_slot(service_id, key))))
    for _, slot in tasks.slots(service_id, keys[first:]):
        yield from slot if len(slot) == 1 else _sorted_after(slot, after)


def _sorted_after(tasks: Iterable[types_pb2.Task], after: tuple[str, str]) -> list[types_pb2.Task]:
    return sorted((task for task in tasks if _task_key(task) > after), key=_task_key)


def names_of(
    snapshot: Snapshot, task: types_pb2.Task, now: float, names: control_pb2.TaskNames | None = None
) -> control_pb2.TaskNames:
    """The names of the task, its node and its image, and what keeps it from running. Fills `names`, or a new message."""
    names = control_pb2.TaskNames() if names is None else names
    node = snapshot.nodes.get(task.node_id)
    revision = snapshot.revisions.get(task.revision_id)
    names.task, names.node = name_of_task(task), task.node_id if node is None else node_name(node)
    if revision is not None:
        names.image = revision.spec.task.container.image
    if not is_ended(task):
        names.node_problem, names.held_up = _problem_of(node), task_stall_reason(snapshot, task, now)
    return names


def _problem_of(node: types_pb2.Node | None) -> str:
    """Why the status of the node's tasks may be outdated. Empty if the node is not down."""
    if node is None or node.status.state != types_pb2.NODE_STATE_DOWN:
        return ""
    return f"the node is down: {node.status.message}" if node.status.message else "the node is down"


def tasks_on(snapshot: Snapshot, network: types_pb2.Network) -> list[types_pb2.Task]:
    """The live tasks that have an address on the network, sorted by name."""
    return fitting(
        sorted((task for task in snapshot.tasks.on_network(network.id) if is_live(task)), key=_task_key), MAX_ATTACHED
    )


def _task_key(task: types_pb2.Task) -> tuple[str, str]:
    newest_first = (1 << 63) - task.meta.created_index
    return f"{task.service_name}.{task.slot:010}{task.node_id if not task.slot else ''}.{newest_first:020}", task.id


def _state_word(state: types_pb2.TaskState.ValueType) -> str:
    return types_pb2.TaskState.Name(state).removeprefix("TASK_STATE_").lower()
