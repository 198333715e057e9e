"""Keeps the changes that commands such as `service update` have made since a release began.

Neither that release nor its rollback overwrites these *edits* when it writes the services. The stored release stays as it
was submitted. So the stack then differs from its release, as it does after any other manual change.
"""

from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass, field
from sys import maxsize

from swarm.basics.names import some_of
from swarm.specs.comparison import RESTART, changed_settings, with_settings
from swarm.specs.https.routes import route_secrets
from swarm.v1.stacks_pb2 import Release
from swarm.v1.types_pb2 import FileSpec, Service, ServiceSpec

from orchestrator.core.queries.stacks import services_of
from orchestrator.core.services.edits import MAX_NAMED, describe_edit, edits_by_commands_since, settings_changed_by
from orchestrator.core.store import Snapshot, kinds
from orchestrator.features.delivery.releases.contents import by_name, capture_stack
from orchestrator.features.delivery.releases.scope import protect_used_objects_from_pruning
from orchestrator.stacks.model import Kind, Stack

_FILES: tuple[Kind, ...] = ("secret", "config")


def index_after_which_edits_stay(release: Release) -> int:
    """Returns the index in the Raft log at which the release began. Manual changes after it are not overwritten.

    For a rollback that undoes a failed release, it is the index at which that failed release began."""
    return release.keeps_edits_since or release.meta.created_index or maxsize  # a trial is not stored yet


@dataclass
class LaterEdits:
    """The changes that other commands have made to a release's services since it began.

    `stack` is the release's desired state."""

    snapshot: Snapshot
    release: Release
    stack: Stack
    _services: list[Service] = field(init=False)

    def __post_init__(self) -> None:
        self._since, self._wanted = index_after_which_edits_stay(self.release), by_name(self.stack, "service")
        services = services_of(self.snapshot, self.stack.name)
        self._services = [each for each in services if each.spec.name in self._wanted and self._edited_settings(each)]
        self._running = capture_stack(self.snapshot, self.stack.name) if self._services else Stack(self.stack.name)
        self._specs = by_name(self._running, "service")

    @property
    def exist(self) -> bool:
        return bool(self._services)

    def stack_with_edits(self) -> Stack:
        """Returns the stack to write: the release's desired state, with the later changes of other commands applied to
        it."""
        if not self.exist:
            return self.stack
        made = self._with_edited_settings_from(self._running, self.stack)
        for service in self._services:
            protect_used_objects_from_pruning(self.snapshot, made, by_name(made, "service")[service.spec.name])
        return made

    def stack_without_edits(self, written: Stack) -> Stack:
        """Returns the stack `written` with the release's own values in place of the later changes of other commands."""
        return self._with_edited_settings_from(self.stack, written) if self.exist else written

    def warnings(self) -> Iterator[str]:
        for service in self._services:
            differing = changed_settings(self._wanted[service.spec.name], self._specs[service.spec.name]) - {RESTART}
            for edit in edits_by_commands_since(service, self._since):
                if settings := differing.intersection(edit.settings):
                    yield (
                        f"{describe_edit(edit, settings, service)} meanwhile, "
                        f"and release {self.release.number} does not overwrite that change"
                    )
        if names := [spec.name for _, spec in self._secrets_and_configs_changed_later()]:
            yield f"release {self.release.number} keeps the newer content of {some_of(names, MAX_NAMED)}"

    def describe_conflicting_edit(self, before: Stack) -> str:
        """Describes a later command that gave another value to a setting, secret or config that the release changes too.
        Returns an empty string if there is no such command.

        `before` is the stack before the release."""
        for service in self._services:
            name = service.spec.name
            wanted, running = _without_stored_ids(self._wanted[name]), _without_stored_ids(self._specs[name])
            earlier = _without_stored_ids(by_name(before, "service").get(name, wanted))
            own = (changed_settings(earlier, wanted) & changed_settings(wanted, running)) - {RESTART}
            for edit in edits_by_commands_since(service, self._since):
                if settings := own.intersection(edit.settings):
                    return describe_edit(edit, settings, service)
        for kind, spec in self._secrets_and_configs_changed_later():
            if by_name(before, kind).get(spec.name, spec).data != spec.data:
                return f"another command changed {kind} {spec.name}"
        return ""

    def _edited_settings(self, service: Service) -> set[str]:
        return settings_changed_by(edits_by_commands_since(service, self._since))

    def _secrets_and_configs_changed_later(self) -> Iterator[tuple[Kind, FileSpec]]:
        """Yields the release's secrets and configs for which a later command has given a service newer content."""
        edited = [with_settings(ServiceSpec(), each.spec, self._edited_settings(each)) for each in self._services]
        used = {(kind.name, each.name) for spec in edited for kind, each in kinds.references_in_task_spec(spec.task)}
        used |= {("secret", each.name) for spec in edited for each in route_secrets(spec.routes)}
        for kind in _FILES:
            for spec in self.stack.specs(kind):
                newest = self.snapshot.table(kinds.KINDS[kind]).by_name(spec.name)
                is_newer = newest and newest.meta.created_index > self._since and newest.spec.data != spec.data
                if is_newer and (kind, spec.name) in used:
                    yield kind, spec

    def _with_edited_settings_from(self, source: Stack, stack: Stack) -> Stack:
        made = deepcopy(stack)
        specs, sources = by_name(made, "service"), by_name(source, "service")
        for service in self._services:
            name = service.spec.name
            specs[name].CopyFrom(with_settings(specs[name], sources[name], self._edited_settings(service)))
        for kind, spec in self._secrets_and_configs_changed_later():
            if spec.name in by_name(made, kind) and spec.name in by_name(source, kind):
                by_name(made, kind)[spec.name].CopyFrom(by_name(source, kind)[spec.name])
        return made


def _without_stored_ids(spec: ServiceSpec) -> ServiceSpec:
    """Returns a copy of `spec` without the ids that a spec gets when it is stored."""
    made = deepcopy(spec)
    for mount in made.task.container.mounts:
        mount.ClearField("declared")
    for used in (*(each for _, each in kinds.references_in_task_spec(made.task)), *route_secrets(made.routes)):
        used.id = ""
    return made
