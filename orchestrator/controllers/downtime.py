"""Announces that an update will take a service down for a moment, and says how to avoid that. Pure."""

from __future__ import annotations

from swarm.names import STACK_LABEL
from swarm.specs.modes import is_job
from swarm.v1 import types_pb2 as types

from orchestrator.controllers.modes import mode_of
from orchestrator.controllers.service_view import ServiceState
from orchestrator.services.update_defaults import (
    DATABASE_PORTS,
    effective_update,
    has_sidecar,
    open_ports,
    parallelism,
    serving_task,
    why_not_twice,
)
from orchestrator.store import Snapshot
from orchestrator.store.task_networks import is_ingress

_KEYS = "deploy: {update_config: {order: start-first, failure_action: rollback}}"
_FLAGS = "--update-order start-first --update-failure-action rollback"


def downtime_warnings(snapshot: Snapshot, spec: types.ServiceSpec) -> list[str]:
    """For a stack's service, or one with a domain. `snapshot` is from before the update, and `spec` as it will be stored."""
    stored = snapshot.services.by_name(spec.name)
    if stored is None or is_job(spec) or spec.docker_defaults or not (spec.routes or STACK_LABEL in spec.labels):
        return []
    if spec.update.order == types.UPDATE_ORDER_STOP_FIRST:
        return []  # the user has chosen it
    service = types.Service(id=stored.id, spec=spec)
    task, ports = serving_task(snapshot, service), open_ports(snapshot, service)
    state = ServiceState(snapshot, service, types.ServiceRevision(spec=spec), 0.0)
    if task is None or not state.is_dirty(task) or not (spec.routes or spec.ports or ports):
        return []
    config, slots = effective_update(snapshot, service), mode_of(service).desired(snapshot, service)
    if config.order == types.UPDATE_ORDER_START_FIRST or not 0 < slots <= parallelism(config, slots):
        return []
    reason = why_not_twice(snapshot, service) or "its old task stops first"
    warning = f"service {spec.name} will be down for a moment: {reason}."
    mounts = (*spec.task.container.mounts, *stored.spec.task.container.mounts)
    writes = any(mount.source and not mount.read_only for mount in mounts)
    if writes or ports & DATABASE_PORTS or has_sidecar(snapshot, service):
        return [warning]  # start-first would do harm, or would not help
    if not all(map(is_ingress, spec.ports)):
        return [f"{warning}\n  To avoid that, publish its ports with `mode: ingress`."]
    line = _KEYS if STACK_LABEL in spec.labels else _FLAGS
    return [f"{warning}\n  If two of its tasks may run at once, this avoids it:\n    {line}"]
