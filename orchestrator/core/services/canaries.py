"""Starts, resizes and promotes a *canary*: extra tasks that try a change first. `controllers.canaries` runs them."""

from collections.abc import Sequence
from copy import deepcopy

from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.scheduling.autoscaling import keep_count
from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import MAX_REPLICAS, mode_name, most_replicas
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.templates import is_for_slot
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import UpdateServiceRequest

from orchestrator.core.services.gate import AdmittedChanges
from orchestrator.core.services.replica_checks import check_canary_volumes
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of
from orchestrator.core.volumes.single_writers import check_no_second_writer, new_second_writer_warnings

_UNFINISHED = (
    types.UPDATE_STATE_UPDATING,
    types.UPDATE_STATE_PAUSED,
    types.UPDATE_STATE_ROLLBACK_STARTED,
    types.UPDATE_STATE_ROLLBACK_PAUSED,
)


def turn_update_into_canary(
    snapshot: Snapshot, service: types.Service, update: Sequence[Change], request: UpdateServiceRequest, now: float
) -> AdmittedChanges:
    """Rewrites the changes of an update, so that only canary tasks get the new revision.

    Settings outside the task spec, such as labels, change as usual. Raises InvalidArgument, FailedPrecondition."""
    after = snapshot.with_changes(update)
    updated = after.services[service.id]
    revision = after.revisions[updated.revision_id]
    _check_service_allows_canary(service, request)
    _check_change_suits_canary(service, updated)
    if any(is_singleton(each.spec) for each in (service, updated)):
        raise FailedPrecondition(
            f'service "{service.spec.name}" has the label swarm.singleton, so a canary must not run beside its tasks; '
            "update it without --canary"
        )
    together = deepcopy(updated.spec)
    together.mode.replicated.replicas = most_replicas(together) + request.canary_tasks
    together.ClearField("autoscale")
    try:
        check_no_second_writer(snapshot, together)
    except FailedPrecondition:
        raise FailedPrecondition(
            f'service "{service.spec.name}": a canary would be a second writer of a volume that allows only one writer; '
            "update it without --canary"
        ) from None
    check_canary_volumes(after, updated)
    changed = copy_of(service)
    changed.spec.CopyFrom(_with_task_spec_copied_from(updated.spec, service.spec))
    keep_count(service, changed)
    changed.ClearField("update_status")
    canary = changed.canary
    if canary.revision_id != revision.id:
        canary.revision_id, canary.revision, canary.image = (
            revision.id,
            revision.number,
            revision.spec.task.container.image,
        )
        canary.started_at.CopyFrom(timestamp(now))
        canary.failure = ""
    canary.ClearField("alert_watch")
    canary.tasks = request.canary_tasks
    if request.HasField("canary_percent"):
        canary.percent = request.canary_percent
    changes: list[Change] = [*(change for change in update if isinstance(change, Create)), Update(changed)]
    return AdmittedChanges(changes, new_second_writer_warnings(snapshot, together, service.spec))


def _check_service_allows_canary(service: types.Service, request: UpdateServiceRequest) -> None:
    name = service.spec.name
    if request.canary_tasks > MAX_REPLICAS or request.canary_percent > 100:
        raise InvalidArgument(
            f'service "{name}": --canary must be at most {MAX_REPLICAS}, and --canary-share at most 100 %'
        )
    if mode_name(service.spec) != "replicated":
        raise InvalidArgument(
            f'service "{name}" is {mode_name(service.spec)}, and only replicated services can have a canary; '
            "update it without --canary"
        )
    if request.HasField("canary_percent") and not service.spec.routes:
        raise InvalidArgument(
            f'service "{name}" has no domain, so no proxy can send its canary a share of the requests; leave out --canary-share'
        )
    if service.stopped or service.waiting or not request.spec.mode.replicated.replicas:
        raise FailedPrecondition(f'service "{name}" has no replicas to compare a canary with; start it first')
    if service.update_status.state in _UNFINISHED:
        raise FailedPrecondition(
            f'service "{name}" has an unfinished update, so a canary cannot start; wait for it, correct it, or roll it back'
        )


def _check_change_suits_canary(service: types.Service, updated: types.Service) -> None:
    old, new, name = service.spec, updated.spec, service.spec.name
    if updated.revision_id == service.revision_id:
        raise InvalidArgument(
            f'service "{name}": the canary would be identical to the other tasks; add a change, such as --image'
        )
    shared = {
        "domains": old.routes != new.routes,
        "published ports": old.ports != new.ports,
        "networks": old.task.networks != new.task.networks,
        "endpoint mode": old.endpoint_mode != new.endpoint_mode,
    }
    for what, differs in shared.items():
        if differs:
            raise InvalidArgument(
                f'service "{name}": a canary cannot change the {what}; do that in an update without --canary'
            )
    for mount in volume_mounts(new.task):
        if is_for_slot(mount.source):
            raise FailedPrecondition(
                f'service "{name}" has a volume for each slot ({mount.source}), so a canary would start without data; '
                "update it without --canary"
            )


def with_canary_spec(snapshot: Snapshot, service: types.Service) -> types.Service:
    """The service with the task spec of its canary. Raises FailedPrecondition if it has none."""
    revision, name = snapshot.revisions.get(service.canary.revision_id), service.spec.name
    if revision is None:
        raise FailedPrecondition(
            f'service "{name}" has no canary; start one with `swarmctl service update --canary 1 --image IMAGE {name}`'
        )
    promoted = copy_of(service)
    promoted.spec.CopyFrom(_with_task_spec_copied_from(service.spec, revision.spec))
    return promoted


def _with_task_spec_copied_from(spec: types.ServiceSpec, other: types.ServiceSpec) -> types.ServiceSpec:
    merged = deepcopy(spec)
    merged.task.CopyFrom(other.task)
    merged.image_ports[:] = other.image_ports or spec.image_ports
    return merged
