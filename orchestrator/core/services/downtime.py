"""Announces that an update will take a service down for a moment, and says how to avoid that. Pure."""

from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import is_job, replicas_of
from swarm.specs.storage.roles import DATABASE_PORTS
from swarm.specs.storage.writers import shared_mounts
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.pods import main_service_of, sidecars_of
from orchestrator.core.queries.quorums import forms_quorum
from orchestrator.core.queries.task_networks import is_ingress_port
from orchestrator.core.services.revisions import (
    constraints_let_task_stay_on_node,
    differs_only_in_constraints,
    requires_new_tasks,
)
from orchestrator.core.services.update_defaults import (
    client_ports_of_service,
    effective_parallelism,
    effective_update_config,
    has_separately_updated_sidecar,
    serving_task,
    sidecar_forces_stop_first,
    why_tasks_cannot_overlap,
    would_start_first,
)
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.anonymous import path_with_inherited_data

_KEYS = "deploy: {update_config: {order: start-first, failure_action: rollback}}"
_FLAGS = "--update-order start-first --update-failure-action rollback"


def downtime_warnings(snapshot: Snapshot, spec: types.ServiceSpec) -> list[str]:
    """Warns if an update will take the service down for a moment.

    Only a service in a stack or with a domain gets the warning. `snapshot` is the state before the update. `spec` is the new
    spec, in the form in which it will be stored."""
    stored = snapshot.services.by_name(spec.name)
    if stored is None or not _replaces_serving_task(snapshot, stored, spec):
        return []
    if (main := main_service_of(snapshot, stored.id)) is not None:  # the whole pod is replaced
        stored, spec = main, main.spec
    if is_job(spec) or spec.docker_defaults or not (spec.routes or STACK_LABEL in spec.labels):
        return []
    service = types.Service(id=stored.id, spec=spec, earlier_role=stored.earlier_role)
    ports = client_ports_of_service(snapshot, service)
    if not (spec.routes or spec.ports or ports) or not _stops_all_tasks_without_user_choice(snapshot, service):
        return []
    path = path_with_inherited_data(snapshot, service)
    otherwise = f"it has data in an anonymous volume at {path}" if path else "its old task stops first"
    reason = why_tasks_cannot_overlap(snapshot, service) or otherwise
    warning = f"service {spec.name} will be down for a moment: {reason}."
    mounts = (*spec.task.container.mounts, *stored.spec.task.container.mounts)
    has_single_sidecar = any(map(sidecar_forces_stop_first, sidecars_of(snapshot, service.id)))
    if (
        shared_mounts(mounts)
        or path
        or is_singleton(spec)
        or ports & DATABASE_PORTS
        or has_single_sidecar
        or has_separately_updated_sidecar(snapshot, service)
    ):
        return [warning]  # start-first would do harm, or would not help
    if not all(map(is_ingress_port, spec.ports)):
        return [f"{warning}\n  To avoid that, publish its ports with `mode: ingress`."]
    line = _KEYS if STACK_LABEL in spec.labels else _FLAGS
    return [f"{warning}\n  If two of its tasks may run at once, this avoids it:\n    {line}"]


def _replaces_serving_task(snapshot: Snapshot, service: types.Service, spec: types.ServiceSpec) -> bool:
    task, new = serving_task(snapshot, service) or types.Task(), types.ServiceRevision(spec=spec)
    running = snapshot.revisions.get(task.revision_id)
    if running is None or not requires_new_tasks(new, running):
        return False
    return not (
        differs_only_in_constraints(new, running)
        and constraints_let_task_stay_on_node(snapshot.nodes.get(task.node_id), task, spec.task)
    )


def _stops_all_tasks_without_user_choice(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether an update stops all tasks of the service at once, although the user has not chosen stop-first.

    False for a member of a cluster with `swarm.quorum`, because the other members keep serving."""
    spec, config = service.spec, effective_update_config(snapshot, service)
    is_chosen = spec.update.order and not (
        would_start_first(snapshot, service) and path_with_inherited_data(snapshot, service)
    )
    if forms_quorum(snapshot, service) or is_chosen or config.order == types.UPDATE_ORDER_START_FIRST:
        return False
    slots = (
        snapshot.tasks.count_running_and_healthy(service.id)[0] if (replicas := replicas_of(spec)) is None else replicas
    )
    return 0 < slots <= effective_parallelism(config, slots)
