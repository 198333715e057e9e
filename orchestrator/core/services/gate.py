"""The checks that every change of a service must pass: a create, an update, a release, and any rollback.

`check_and_plan_service_change` checks one service. The caller that commits then calls `check_transaction`, because a
transaction may shrink one service so that another can grow.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from swarm.specs.scheduling.declarations import is_singleton, quorum_of
from swarm.specs.scheduling.modes import current_replicas, is_autoscaled, most_replicas
from swarm.specs.storage.volumes import volume_mounts
from swarm.v1.types_pb2 import Service

from orchestrator.core.images.trust import check_trust
from orchestrator.core.queries.replica_volumes import volumes_keeping_replicas_apart
from orchestrator.core.services import checks
from orchestrator.core.services.closed_paths import drop_closed_routes_replaced_by
from orchestrator.core.services.databases import downgrade_warning, rollback_endangers_data
from orchestrator.core.services.declarations.labels import quorum_label_warnings
from orchestrator.core.services.declarations.quorums import check_quorum_has_no_failover, missing_health_check_warnings
from orchestrator.core.services.declarations.singletons import check_singleton_has_no_canary, singleton_warnings
from orchestrator.core.services.downtime import downtime_warnings
from orchestrator.core.services.guard_warnings import route_guard_warnings
from orchestrator.core.services.inherited_files import old_image_files_warnings
from orchestrator.core.services.isolation import (
    check_clone_isolation,
    remove_domains_from_clones,
    save_removed_routes_in_clones,
)
from orchestrator.core.services.placement_warnings import unmet_global_constraint_warnings
from orchestrator.core.services.quotas import check_quotas
from orchestrator.core.services.routes import check_routes
from orchestrator.core.services.sole_writers import (
    ignored_start_first_warnings,
    never_overlaps_tasks,
    unlabelled_shared_writer_warnings,
)
from orchestrator.core.services.splits import split_volume_warnings
from orchestrator.core.services.upgrades import missing_volume_snapshot_warnings
from orchestrator.core.services.virtual_ips import check_virtual_ips
from orchestrator.core.store import Change, Create, Snapshot, Update, merge_changes
from orchestrator.core.teams.admission import check_changes
from orchestrator.core.volumes.mount_changes import check_mount_options_match_volume
from orchestrator.core.volumes.single_writers import (
    check_no_second_writer,
    check_rollback_adds_no_second_writer,
    new_second_writer_warnings,
)
from orchestrator.core.volumes.slot_declarations import declare_slot_volumes
from orchestrator.validation.services import check_kernel_names, check_mount_placeholders


class AdmittedChanges(NamedTuple):
    """The changes to the store that have passed the checks, and the warnings to show to the user."""

    changes: list[Change]
    warnings: Sequence[str] = ()


@dataclass(frozen=True)
class ProposedServiceChange:
    """A change of one service, for `check_and_plan_service_change` to check.

    `old` is empty for a new service. The spec of `new` names its objects by id."""

    old: Service
    new: Service
    revisions: Sequence[Change] = ()  # that are written with it
    taken: Sequence[Change] = ()  # other services lose the routes that it takes
    is_rollback: bool = False
    in_release: bool = (
        False  # or in its check; a release asks for the `split_volume_warnings` of all its services together
    )


# Each raises a SwarmError.
_CHECKS: Sequence[Callable[[Snapshot, ProposedServiceChange], None]] = (
    lambda snapshot, it: checks.check_name_free(snapshot, it.new.spec.name, own=it.old),
    lambda snapshot, it: check_kernel_names(it.new.spec, known=it.old.spec),
    lambda snapshot, it: None if it.is_rollback else check_mount_placeholders(it.new.spec, known=it.old.spec),
    lambda snapshot, it: checks.check_published_ports(snapshot, it.new.spec, service_id=it.old.id),
    lambda snapshot, it: check_routes(snapshot, it.new.spec, it.old.spec),
    lambda snapshot, it: check_no_second_writer(snapshot, it.new.spec),
    lambda snapshot, it: check_singleton_has_no_canary(it.new),
    lambda snapshot, it: (
        check_rollback_adds_no_second_writer(snapshot, it.old, it.new.spec) if it.is_rollback else None
    ),
    lambda snapshot, it: (
        None if it.is_rollback else check_mount_options_match_volume(snapshot, it.new.spec, it.old.spec)
    ),
    lambda snapshot, it: check_virtual_ips(snapshot, it.new.spec),
    lambda snapshot, it: checks.check_new_dependencies(snapshot, it.new.spec, known=it.old.spec),
)


def check_and_plan_service_change(snapshot: Snapshot, proposal: ProposedServiceChange) -> AdmittedChanges:
    """Runs all checks on a change of one service, and returns the changes to commit and the warnings for the user.

    Raises the error of the first check that refuses the change."""
    old, new = proposal.old, proposal.new
    if yielded := remove_domains_from_clones(snapshot, new.spec):
        snapshot = snapshot.with_changes(yielded)
    checked = snapshot.with_changes(proposal.taken) if proposal.taken else snapshot
    reopened = drop_closed_routes_replaced_by(checked, new.spec)
    for check in _CHECKS:
        check(checked, proposal)
    changes = [*merge_changes([*proposal.taken, *reopened]), *proposal.revisions]
    if new != old:
        changes.append(Update(new) if old.id else Create(new))
    if old.spec.routes and not new.spec.routes:
        changes += save_removed_routes_in_clones(snapshot, old.spec)
    volumes = () if proposal.is_rollback else declare_slot_volumes(snapshot, new)
    return AdmittedChanges([*yielded, *changes, *volumes], list(_warnings_for_change(snapshot, proposal, changes)))


def check_transaction(
    snapshot: Snapshot, changes: Collection[Change], teams: Collection[str] | None, *, has_signatures: bool = True
) -> None:
    """Checks rights, image signatures, quotas, quorums and the isolation of cloned stacks, for a whole transaction.

    `teams` are the teams of the user who makes the changes, or None for administrators and for the managers themselves.
    `has_signatures` is false for a dry run whose images are verified afterwards. Raises PermissionDenied,
    FailedPrecondition."""
    if teams is not None:
        check_changes(snapshot, changes, teams)
    if has_signatures:
        check_trust(snapshot, changes)
    check_quotas(snapshot, changes)
    check_quorum_has_no_failover(snapshot, changes)
    check_clone_isolation(snapshot, changes)


def _warnings_for_change(
    snapshot: Snapshot, proposal: ProposedServiceChange, changes: Sequence[Change]
) -> Iterator[str]:
    old, new = proposal.old, proposal.new
    if is_singleton(new.spec) or not never_overlaps_tasks(snapshot, new):
        yield from new_second_writer_warnings(snapshot, new.spec, old.spec)
    yield from ignored_start_first_warnings(snapshot, old, new)
    yield from unlabelled_shared_writer_warnings(snapshot, old, new)
    yield from route_guard_warnings(snapshot, old, new, rollback=proposal.is_rollback)
    yield from checks.unknown_avoided_service_warnings(snapshot, new.spec, known=old.spec)
    yield from quorum_label_warnings(new.spec, old.spec)
    yield from _autoscale_warnings(snapshot, old, new)
    yield from _database_scale_up_warnings(snapshot, old, new)
    yield from missing_health_check_warnings(old.spec, new.spec)
    yield from singleton_warnings(new.spec, old.spec)
    if volume_mounts(new.spec.task) and not proposal.in_release:
        yield from split_volume_warnings(snapshot.with_changes(changes), [new])
    if proposal.is_rollback and rollback_endangers_data(snapshot, old, new.spec):
        yield downgrade_warning(new.spec)
    if new.revision_id != old.revision_id:
        yield from unmet_global_constraint_warnings(snapshot, old, new)
    if proposal.is_rollback or new.revision_id == old.revision_id:
        return
    if old.canary.tasks and new.revision_id != old.canary.revision_id:
        canary = f'the canary of service "{old.spec.name}" (revision {old.canary.revision})'
        yield f"this update ends {canary} without promoting it"
    yield from downtime_warnings(snapshot, new.spec)
    yield from old_image_files_warnings(snapshot, new)
    yield from missing_volume_snapshot_warnings(snapshot, old, new.spec)


def _database_scale_up_warnings(snapshot: Snapshot, old: Service, new: Service) -> Iterator[str]:
    grows = bool(old.id) and most_replicas(new.spec) > most_replicas(old.spec)
    if grows and (names := volumes_keeping_replicas_apart(snapshot, new)) and quorum_of(new.spec) is None:
        yield (
            f'service "{new.spec.name}" is a database, so each new replica gets an empty volume {names[0]} on another node, '
            "without the data of the others"
        )


def _autoscale_warnings(snapshot: Snapshot, old: Service, new: Service) -> Iterator[str]:
    spec = new.spec
    if spec.autoscale.requests and not spec.routes:
        yield f'service "{spec.name}" has no domain, so no proxy counts its requests, and autoscaling cannot shrink it'
    cpus = spec.task.limits.nano_cpus or max(
        (each.description.resources.nano_cpus for each in snapshot.nodes), default=0
    )
    if 0 < cpus <= spec.autoscale.nano_cpus:
        yield (
            f'service "{spec.name}" never scales up on CPU use, because a task gets at most {cpus / 1e9:g} CPUs; '
            f"lower its autoscaling target of {spec.autoscale.nano_cpus / 1e9:g}, which is a number of CPUs, not a percentage"
        )
    if is_autoscaled(old.spec) and is_autoscaled(spec) and old.spec.mode != spec.mode:
        yield (
            f'service "{spec.name}" autoscales, so {spec.mode.replicated.replicas} is its minimum number of replicas; '
            f"it has {current_replicas(new)} now"
        )
