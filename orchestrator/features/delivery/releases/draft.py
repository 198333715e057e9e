"""Applies the steps of a release to a copy of the state, and collects their changes as one transaction. Pure.

This copy is the *draft*. It implements `PlanTarget`, the interface through which a stack's plan creates, updates and
removes objects.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from swarm.basics.errors import AlreadyExists, Conflict, InUse, SwarmError
from swarm.basics.ids import IdSource
from swarm.basics.names import STACK_LABEL, UNFINISHED_DEPLOY
from swarm.basics.packing import packed
from swarm.specs.https.routes import needs_default_port
from swarm.specs.manifests import is_hook
from swarm.specs.scheduling.modes import is_job
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import UpdateObjectRequest
from swarm.v1.stacks_pb2 import RELEASE_SOURCE_AUTOMATIC_ROLLBACK, Release, ReleasedService

from orchestrator.core.controllers.modes.stopped import with_stopped
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.objects import networks, plain
from orchestrator.core.objects.logins import with_service_login
from orchestrator.core.services import changes as services
from orchestrator.core.services.closed_paths import describe_closed_paths
from orchestrator.core.services.edits import with_edits_recorded
from orchestrator.core.services.gate import AdmittedChanges, check_transaction
from orchestrator.core.services.splits import split_volume_warnings
from orchestrator.core.services.verdicts import is_stuck_in_paused_update, last_successful_revision_id
from orchestrator.core.store import Change, Create, Key, Snapshot, Update, copy_of, kinds, merge_changes
from orchestrator.core.store.changes import key_of_change, to_action
from orchestrator.core.store.hidden import field_values_at
from orchestrator.core.volumes.anonymous import path_with_inherited_data
from orchestrator.features.delivery.releases.contents import current_objects, service_named
from orchestrator.features.delivery.releases.data import find_previous_writer, spec_that_last_opened_data
from orchestrator.features.delivery.releases.history import TRANSACTION_BYTES, TRANSACTION_CHANGES
from orchestrator.features.delivery.releases.hooks import next_helm_event, skip_hook_unless_due
from orchestrator.features.delivery.releases.outcomes import is_service_broken
from orchestrator.features.delivery.releases.reverting import convert_update_to_rollback
from orchestrator.stacks import plan
from orchestrator.stacks.execution import execute, remove_objects, service_removals
from orchestrator.stacks.model import Stack


class TransactionFull(Exception):
    """Raised if a step does not fit into the draft's transaction. The step needs a transaction of its own."""


class ResourceStillHeld(InUse):
    """Raised if a step needs a network, volume or port that is not free yet. The step may work once old tasks stop."""


@dataclass
class DraftTransaction:
    """Applies the steps of a release to a copy of the state, and collects their changes as one transaction.

    It records the report lines, warnings and services of the steps in `release`. The images of services must be pinned
    to digests."""

    base: Snapshot
    release: Release
    now: float
    ids: IdSource
    is_trial: bool = False  # nothing will be committed, so any steps fit
    changes: list[Change] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.snapshot = self.base
        self._size, self._keys = 0, set(map(key_of_change, self.changes))
        self._written: list[types.Service] = []
        self._entries: dict[str, ReleasedService] = {each.name: each for each in self.release.services}

    def run(self, steps: Sequence[plan.Step]) -> None:
        """Applies the steps to the draft, and checks the resulting transaction.

        Raises SwarmError or TransactionFull. The steps before the one that failed stay in the draft."""
        try:
            self._apply_steps(steps)
        finally:
            self._warn(split_volume_warnings(self.snapshot, self._written))
            self._check_rules_or_discard()

    def prune(self, stack: Stack) -> None:
        """Removes the stack's services that `stack` no longer has, as many as fit into the transaction. Raises SwarmError.

        Once those services are gone, a later call removes the unused networks, secrets and configs, and clears
        `release.pruning`."""
        current = current_objects(self.snapshot)
        try:
            with suppress(TransactionFull):
                if steps := service_removals(stack, current):
                    self._apply_steps(steps)
                    return
                for line in remove_objects(self, stack, current):
                    self.release.steps.append(line)
                self.release.ClearField("pruning")
        finally:
            self._check_rules_or_discard()

    def _check_rules_or_discard(self) -> None:
        """Discards all changes of the draft and raises SwarmError if they break a rule of the swarm or of the team.

        A dry run does not check image signatures, because the images of a rollback are verified after its dry run."""
        teams = [self.release.team] if self.release.team else None
        try:
            check_transaction(self.base, self.changes, teams, has_signatures=not self.is_trial)
        except SwarmError:
            self.snapshot, self.changes = self.base, []
            raise

    def _apply_steps(self, steps: Sequence[plan.Step]) -> None:
        reported = set(self._entries)  # by an earlier transaction
        first_service = next(
            (step for step in steps if step.kind == "service" and not isinstance(step, plan.Remove)), None
        )
        for step in steps:
            # Services stay together: the scheduler must know all that share a volume before it places one.
            if step is first_service and _transaction_fullness(self._size, self.changes) > 0.25 and not self.is_trial:
                raise TransactionFull
            try:
                lines = list(execute(self, [step]))
            except (AlreadyExists, InUse) as error:
                if step.kind == "service" or isinstance(step, plan.Remove):
                    raise ResourceStillHeld(str(error)) from error
                raise
            if not (isinstance(step, plan.Update) and step.kind == "service" and step.spec.name in reported):
                self.release.steps.extend(lines)

    def create(self, step: plan.Create) -> None:
        if step.kind == "service":
            self._write_service(step)
        elif step.kind == "network":
            self._add_changes(networks.create_network(self.snapshot, step.spec, ids=self.ids))
        else:
            self._add_changes(
                plain.create_object(self.snapshot, kinds.KINDS[step.kind], packed(step.spec), ids=self.ids)
            )

    def update(self, step: plan.Update) -> bool:
        if step.kind == "service":
            return self._write_service(step)
        if step.kind == "network":
            network = copy_of(step.stored)
            network.spec.CopyFrom(step.spec)
            self._add_changes([Update(network)])
            return True
        request = UpdateObjectRequest(
            reference=step.stored.id, spec=packed(step.spec), version=step.stored.meta.version
        )
        changes = plain.update_object(self.snapshot, kinds.KINDS[step.kind], request, ids=self.ids)
        self._add_changes(
            [self._change_storing_newest_version(each.object) if isinstance(each, Create) else each for each in changes]
        )
        return bool(changes)

    def edit_service(self, name: str, edit: Callable[[types.ServiceSpec], types.ServiceSpec]) -> None:
        if service := service_named(self.snapshot, name):
            spec = edit(service.spec)
            if not needs_default_port(spec):
                del spec.image_ports[:]
            self._add_changes(
                services.update_service(self.snapshot, service, spec, service.meta.version, ids=self.ids).changes
            )

    def remove(self, step: plan.Remove) -> None:
        if step.kind == "service":
            service = self.snapshot.services[step.stored.id]
            opened = spec_that_last_opened_data(self.snapshot, service)
            if path := path_with_inherited_data(self.snapshot, service):
                back = swarmctl("stack rollback {}", self.release.stack)
                self._warn(
                    [f"the data of {service.spec.name} at {path} is deleted in seven days; to get it back: {back}"]
                )
            self._add_changes(services.remove_service(self.snapshot, service))
            if opened is not None:
                self.release.opened.append(opened)
        elif step.kind == "network":
            self._add_changes(networks.remove_network(self.snapshot, step.stored))
        else:
            self._add_changes(plain.remove_object(self.snapshot, kinds.KINDS[step.kind], step.stored))

    def _change_storing_newest_version(self, new: Any) -> Change:
        """Returns the change that stores `new` as the newest version of its object.

        If an earlier version has the same content, it becomes the newest again, so that tasks that use it need no restart."""
        kind = kinds.kind_of(new)
        for old in reversed(self.snapshot.table(kind).versions(new.spec.name)):
            is_same = field_values_at(old, kind.versioned) == field_values_at(new, kind.versioned)
            # The reaper may be removing a version that no revision names.
            if is_same and (kind, old.id) in self._objects_used_by_revisions:
                return Update(kind.message(id=old.id, meta=old.meta, spec=new.spec, number=new.number))
        return Create(new)

    def _write_service(self, step: plan.Create | plan.Update) -> bool:
        spec, snapshot = deepcopy(step.spec), self.snapshot
        for kind, reference in kinds.references_in_task_spec(spec.task):
            if snapshot.get(kind, reference.id) is None:
                reference.id = ""  # the version is gone, and an earlier step has restored its content
        old = service_named(snapshot, spec.name) or types.Service()
        spec.maintenance = old.spec.maintenance  # only users switch it
        if not self.is_trial and (held := find_previous_writer(snapshot, old.spec, spec)):
            raise InUse(
                f'service "{spec.name}" cannot write to {held[1]} while a task of service "{held[0]}" may still do so; '
                "that task must stop first"
            )
        changes, warnings = self._create_or_update_service(old, spec, take_routes=bool(step.taken))
        if self.release.restores:
            changes = convert_update_to_rollback(snapshot, spec.name, changes, self.release, self.now, ids=self.ids)
        elif is_hook(spec):
            stack = spec.labels[STACK_LABEL]
            event = next_helm_event(snapshot, stack, snapshot.releases.of_stack(stack))
            changes = skip_hook_unless_due(snapshot, spec.name, changes, event, self.now)
        if old.stopped and spec.name in self.release.awaited:  # a user has stopped the job for this release
            (new,) = snapshot.with_changes(changes).services.named(spec.name)
            changes = merge_changes([*changes, Update(with_stopped(new, False))])
        for each in self.release.logins:
            if each.service == spec.name:
                changes = with_service_login(snapshot, changes, old.id, each.login)
        if not self.is_trial and self.release.source != RELEASE_SOURCE_AUTOMATIC_ROLLBACK:
            changes = with_edits_recorded(snapshot, changes, self.release.actor.user, self.release.number)
        self._add_changes(changes)
        (new,) = self.snapshot.services.named(spec.name)
        self._written.append(new)
        self._record_service_in_release(old, new, warnings)
        return new.spec != old.spec

    def _create_or_update_service(
        self, old: types.Service, spec: types.ServiceSpec, *, take_routes: bool
    ) -> AdmittedChanges:
        if not old.id:
            return services.create_service(self.snapshot, spec, ids=self.ids, take_routes=take_routes, in_release=True)
        if old.update_status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED and old.spec.mode != spec.mode:
            old = copy_of(old)
            old.ClearField("update_status")  # services that wait for its new replicas would take that for a failure
        return services.update_service(
            self.snapshot,
            old,
            spec,
            old.meta.version,
            ids=self.ids,
            take_routes=take_routes,
            in_release=True,
            is_rollback=bool(self.release.restores),
        )

    def _record_service_in_release(self, old: types.Service, new: types.Service, warnings: Sequence[str]) -> None:
        """Updates the release's entry for a service that was just written, and adds the warnings about it.

        `entry.decides` says that the outcome of the release depends on this service."""
        if new.spec.name not in self._entries:
            self._entries[new.spec.name] = self.release.services.add(name=new.spec.name)
        entry = self._entries[new.spec.name]
        entry.id, entry.revision_id = new.id, new.revision_id
        is_still_paused = is_stuck_in_paused_update(self.snapshot, new)
        # If the same files are deployed again, as when CI retries, their earlier pause fails this release too.
        if new.spec != old.spec or not is_still_paused:
            entry.before.CopyFrom(new.update_status)
        entry.decides |= new.spec != old.spec or new.update_status.state == types.UPDATE_STATE_ROLLBACK_STARTED
        entry.routes_changed |= bool(old.id) and new.spec.routes != old.spec.routes
        if self.release.restores and old.id and new.revision_id != old.revision_id and self._can_fall_back_to(old):
            is_update = new.update_status.state == types.UPDATE_STATE_UPDATING  # it keeps an unfinished change
            entry.worked_revision_id = last_successful_revision_id(self.snapshot, old) if is_update else old.revision_id
        if is_still_paused:
            warnings = [
                *warnings,
                f"the update of service {new.spec.name} is still paused; deploy a corrected version, or roll the service back",
            ]
        if new.spec == old.spec and not new.stopped and (found := self._task_counter_before_draft.of(new)).abandoned:
            name = new.spec.name
            advice = swarmctl("service restart {}", name) if found.desired else swarmctl("service explain {}", name)
            lack = f"{found.running} of {found.expected} tasks running"
            warnings = [*warnings, f"service {name} has {lack}, and this deployment starts none: {advice}"]
        self._warn(warnings)

    def _warn(self, warnings: Iterable[str]) -> None:
        self.release.warnings.extend(each for each in dict.fromkeys(warnings) if each not in self.release.warnings)

    @cached_property
    def _objects_used_by_revisions(self) -> set[Key]:
        """The keys of the objects, such as secrets and configs, that any stored revision of a service uses."""
        return {key for revision in self.base.revisions for key in kinds.keys_used_by_service(revision.spec)}

    @cached_property
    def _task_counter_before_draft(self) -> TaskCounter:
        return TaskCounter(self.base)

    def _can_fall_back_to(self, old: types.Service) -> bool:
        """Whether the service may return to its version `old` if this rollback breaks it.

        It may not if that version is known to fail, if the service is a job, or if this rollback itself undoes a rollback."""
        failed = self.base.releases.failed_release_undone_by(self.release) or Release()
        if failed.restores or failed.failed_service == old.spec.name or is_job(old.spec):
            return False
        return UNFINISHED_DEPLOY not in old.spec.task.placement.constraints and not is_service_broken(
            self.base, old, self.now
        )

    def _add_changes(self, changes: list[Change]) -> None:
        """Adds the changes to the draft. Raises TransactionFull if they need a transaction of their own."""
        after = self.snapshot.with_changes(changes)
        size = self._size + sum(to_action(change).ByteSize() for change in changes)
        keys = set(map(key_of_change, changes))
        if self._keys.isdisjoint(keys):  # as in most steps, which must not each look at all earlier ones
            merged = [*self.changes, *merge_changes(changes)]
        else:
            merged = merge_changes([*self.changes, *changes])
        if self.changes and changes and not self.is_trial:
            if _transaction_fullness(size, merged) > 1:
                raise TransactionFull
            if len(merged) < len(self.changes) + len(changes):
                try:  # a transaction writes each object once, so two services cannot exchange ports in it
                    self.base.with_changes(merged)
                except (AlreadyExists, Conflict) as error:
                    raise TransactionFull from error
        self._warn(describe_closed_paths(self.snapshot, changes))
        self.snapshot, self.changes, self._size = after, merged, size
        self._keys |= keys


def _transaction_fullness(size: int, changes: Sequence[Change]) -> float:
    """Returns how full a transaction is with these changes of `size` bytes.

    1.0 means that a limit, of bytes or of changes, is reached."""
    return max(size / TRANSACTION_BYTES, len(changes) / TRANSACTION_CHANGES)
