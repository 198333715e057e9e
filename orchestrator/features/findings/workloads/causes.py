"""Finds the causes of a service's problem that lie outside the service: a node, a volume, or a service that it needs.

A *slot* is one replica of a service, such as `web.1`.

Only its log could say why a task has failed. So a crash loop is a problem of its own, unless it coincides with an outage of
a service in its `depends_on`.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice

from swarm.basics.clock import seconds_of
from swarm.rules.task_causes import cause_of
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding, FindingKey

from orchestrator.core.controllers.dependencies import awaited_dependency
from orchestrator.core.queries.host_losses import HOST_LOSS_DETECTION_TIME, HOST_LOSS_RECOVERY_TIME
from orchestrator.core.queries.node_filters import Refusals, all_node_requirements
from orchestrator.core.queries.tallies import tally_node
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.services.clients import clients_using_ports
from orchestrator.core.services.update_defaults import client_ports
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.core.store.states import is_ended, is_healthy, is_wanted
from orchestrator.core.volumes.primary_nodes import is_primary_lost
from orchestrator.core.volumes.waits import remedy_of
from orchestrator.features.findings.causes import (
    Causes,
    cause,
    caused_by,
    causes_if_all_parts_explained,
    causes_if_down,
    causes_if_down_or_full,
)
from orchestrator.features.findings.finding import CRITICAL, Kind, Observed, key_of

MAX_EXAMINED = 100  # slots of one service; each may cost a look at all nodes
# If one of these is critical, no task of the service answers.
_OUTAGES: Sequence[Kind] = (
    "no-majority", "waits-for-data", "lacks-tasks", "stalled", "down", "crashing", "not-listening",
)  # fmt: skip
# The tasks of the service run, but cannot do their work.
_SYMPTOMS: Sequence[Kind] = ("server-errors", "not-ready")


def causes_for_outage_of(service_name: str) -> Causes:
    """References to each finding that could report an outage of this service."""
    return [cause("service", service_name, kind) for kind in _OUTAGES]


def causes_of_missing_tasks(snapshot: Snapshot, service: types.Service, now: float) -> Causes:
    """The findings that explain why slots of the service have no healthy task. Empty if a slot is unexplained.

    Only the first MAX_EXAMINED such slots are checked. `now` is the wall-clock time."""
    if (awaited := awaited_dependency(snapshot, service, now)) is not None:
        return causes_for_outage_of(awaited.spec.name)
    slots = (
        tasks for _, tasks in snapshot.tasks.slots(service.id) if _is_wanted_task_unhealthy_or_lost(snapshot, tasks)
    )
    return causes_if_all_parts_explained(
        _causes_in_slot(snapshot, service, tasks, now) for tasks in islice(slots, MAX_EXAMINED)
    )


def _is_wanted_task_unhealthy_or_lost(snapshot: Snapshot, slot: Sequence[types.Task]) -> bool:
    wanted = [task for task in slot if is_wanted(task) and not task.canary]
    if not wanted or wanted[-1].status.state == types.TASK_STATE_COMPLETE:
        return False
    return not is_healthy(wanted[-1]) or bool(causes_if_down(snapshot.nodes.get(wanted[-1].node_id)))


def _causes_in_slot(snapshot: Snapshot, service: types.Service, slot: Sequence[types.Task], now: float) -> Causes:
    """The findings that explain why the slot's newest task is not healthy. `slot` lists the slot's tasks, oldest first."""
    task = next(filter(is_wanted, reversed(slot)))
    if (remedy := remedy_of(task)) is not None:
        return _causes_of_wait_for_data(snapshot, remedy)
    if is_ended(task) or task.consecutive_failures:
        return ()
    if on_lost_node := causes_if_down(snapshot.nodes.get(task.node_id)):
        return on_lost_node
    last_node_id = next((each.node_id for each in reversed(slot) if each.node_id and each.id != task.id), "")
    if cause_of(task.status) == types.TASK_CAUSE_NO_SUITABLE_NODE:
        return list(_causes_of_unplaced_task(snapshot, service, task, last_node_id))
    is_recent = now - seconds_of(task.meta.created_at) < HOST_LOSS_RECOVERY_TIME
    return causes_if_down(snapshot.nodes.get(last_node_id)) if is_recent else ()


def _causes_of_wait_for_data(snapshot: Snapshot, remedy: types.Remedy) -> Causes:
    """The findings that explain why a task waits for its data.

    The volume's finding comes before the node's, because it is the more direct cause."""
    if remedy.kind == types.Remedy.KIND_CONFLICT:
        return [cause("volume", remedy.data.name, "contents-conflict")]
    volume, of_node = (
        stored_volume_or_placeholder(snapshot, remedy.data.name),
        causes_if_down(snapshot.nodes.get(remedy.data.node_id)),
    )
    is_volume_lost = volume.home.node_id and is_primary_lost(snapshot, volume)
    return [cause("volume", volume.spec.name, "home-lost"), *of_node] if is_volume_lost else of_node


def _causes_of_unplaced_task(
    snapshot: Snapshot, service: types.Service, task: types.Task, last_node_id: str
) -> Iterator[FindingKey]:
    """Yields the findings of the nodes that would take the task if they were up and had disk space.

    A node that went down after the task began to wait is left out, unless the slot's previous task ran there."""
    revision = snapshot.revisions.get(task.revision_id)
    demand = all_node_requirements(snapshot, service.id, (revision or service).spec.task)
    for node in snapshot.nodes:
        was_waiting = seconds_of(task.meta.created_at) < seconds_of(node.status.since) and node.id != last_node_id
        if not (causes := causes_if_down_or_full(node)) or (was_waiting and causes_if_down(node)):
            continue
        repaired = copy_of(node)
        repaired.status.state = types.NODE_STATE_READY
        repaired.description.shutting_down = False
        repaired.description.ClearField("problems")
        tally = tally_node(snapshot, repaired, task.revision_id if causes_if_down(node) else "")
        if not demand.why_node_is_unsuitable(repaired, Refusals()) and not demand.why_node_has_no_room(
            tally, task, Refusals()
        ):
            yield from causes


def link_symptoms_to_outages(snapshot: Snapshot, findings: Sequence[Finding], observed: Observed, now: float) -> None:
    """Links failing requests and failing readiness checks to an outage of their service, or of a service that it needs.

    A problem that began well before the outage is not its effect. `now` is the wall-clock time."""

    def start_time_of(found: Finding) -> float:
        return min(observed.dates.get(key_of(found), now), seconds_of(found.since) or now)

    symptoms = [each for each in findings if each.type == "service" and each.kind in _SYMPTOMS]
    for outage in findings:
        is_outage = outage.type == "service" and outage.kind in _OUTAGES and outage.severity == CRITICAL
        if not (symptoms and is_outage) or (service := snapshot.services.by_name(outage.name)) is None:
            continue
        affected = _names_of_service_and_all_clients(snapshot, service)
        for each in symptoms:
            if each.name in affected and start_time_of(each) >= start_time_of(outage) - HOST_LOSS_DETECTION_TIME:
                caused_by([FindingKey(type=outage.type, name=outage.name, kind=outage.kind)], each)


def _names_of_service_and_all_clients(snapshot: Snapshot, service: types.Service) -> set[str]:
    """The names of the service, its clients, their clients, and so on.

    A client is a service that lists another in `depends_on`, or has the other's address in its settings."""
    dependents = defaultdict[str, list[types.Service]](list)
    for each in snapshot.services:
        for dependency in each.spec.depends_on:
            dependents[dependency.service].append(each)
    names, left = {service.spec.name}, [service]
    while left:
        needed = left.pop()
        ports = {port for task in snapshot.tasks.of_service(needed.id) for port in client_ports(task)}
        for client in (*dependents[needed.spec.name], *clients_using_ports(snapshot, needed, ports)):
            if client.spec.name not in names:
                names.add(client.spec.name)
                left.append(client)
    return names
