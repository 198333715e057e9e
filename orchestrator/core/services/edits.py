"""Separates one command's change of a service from the changes that other commands made after it. Pure.

A *release* is one deployment of a stack. If a user's command or release changes a spec, it leaves an `Edit` on the
service: who changed which settings. Automatic rollbacks leave no edit. A `TrackedChange` is one command's or one
release's view of these edits.

The change is *overtaken* if a later edit has changed one of its settings. It is *undone* if an automatic rollback has
done that. Otherwise it is still in effect, even if other settings have changed. Rollbacks, and commands that wait for an
update, must tell these three cases apart.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.names import some_of
from swarm.specs.comparison import RESTART, changed_in_tasks, changed_settings
from swarm.v1.stacks_pb2 import RELEASE_STATE_SUPERSEDED, Release
from swarm.v1.types_pb2 import Edit, Service, ServiceSpec

from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.stacks.states import has_ever_served

KEPT_EDITS = 10  # of each service
FAILURE_MEMORY = 600.0  # seconds for which a user's rollback belongs to that user's failed command
MAX_NAMED = 3  # settings in a message


@dataclass(frozen=True)
class TrackedChange:
    """The change that one command or release made to a service, with the edits that came after it.

    `revision_id` is the revision that the service had right after the change."""

    service: Service
    revision_id: str = ""
    settings: frozenset[str] = frozenset()
    later: Sequence[Edit] = ()

    def describe_overriding_edit(self) -> str:
        """Says who has changed one of this change's settings since. Empty if nobody has.

        A later forced restart does not override an earlier one, because it restarts the tasks just as well."""
        for edit in self.later:
            if lost := self.settings.intersection(edit.settings) - {RESTART}:
                return describe_edit(edit, lost, self.service)
        return ""

    def is_undone(self, snapshot: Snapshot) -> bool:
        """Whether a rollback, and not a later edit, has reverted one of this change's settings."""
        written = snapshot.revisions.get(self.revision_id)
        if written is None or written.id == self.service.revision_id:
            return False
        differing = changed_settings(ServiceSpec(task=written.spec.task), ServiceSpec(task=self.service.spec.task))
        return bool(differing & self.settings - settings_changed_by(self.later))


def change_of_command(service: Service, version: int, revision_id: str = "") -> TrackedChange:
    """The change that a command made. `version` and `revision_id` are the service's values right after that command.

    If the command changed no setting, the change of the command before it is returned. If `revision_id` is given and that
    change led to another revision, as after a rollback, the result has no settings."""
    own = _last_edit_before(service, version)
    if own is None or revision_id not in ("", own.revision_id):
        own = Edit()
    later = [edit for edit in service.edits if edit.index >= version]
    return TrackedChange(service, own.revision_id, frozenset(own.settings), later)


def change_of_release(snapshot: Snapshot, release: Release, service: Service) -> TrackedChange:
    """The change that a release made to the service, together with those of the releases since the last successful one."""
    earlier = (each for each in snapshot.releases.named(release.stack) if each.number < release.number)
    served = max((each.number for each in earlier if has_ever_served(each)), default=0)
    own = [edit for edit in service.edits if served < edit.release <= release.number]
    since = max([release.meta.created_index, *(edit.index for edit in own)])
    later = [edit for edit in service.edits if edit.index >= since and edit not in own]
    revision_id = next((each.revision_id for each in release.services if each.id == service.id), "")
    return TrackedChange(service, revision_id, frozenset(settings_changed_by(own)), later)


def edits_by_commands_since(service: Service, index: int) -> list[Edit]:
    """The service's edits that belong to no release, and were made at or after the Raft log index `index`."""
    return [edit for edit in service.edits if edit.index >= index and not edit.release]


def settings_changed_after_first_edit(service: Service, served: ServiceSpec) -> set[str]:
    """If several commands contributed to one update, the task settings that the commands after the first one changed.

    `served` is the last spec that ran successfully. Each task setting that differs from `served` is attributed to the edit
    that changed it last. The result has the settings of all these edits except the oldest. If releases made some of these
    edits, it has only the settings of the edits after the newest such release."""
    differing = changed_in_tasks(served, service.spec)
    later: set[str] = set()
    for edit in reversed(service.edits):
        if own := differing.intersection(edit.settings):
            differing -= own
            if edit.release or not differing:
                break
            later |= own
    return later


def settings_changed_by(edits: Iterable[Edit]) -> set[str]:
    return {name for edit in edits for name in edit.settings}


def settings_last_changed_by_others(snapshot: Snapshot, service: Service, user: str) -> set[str]:
    """The names of the settings whose last edit was not by `user`. A rollback by `user` keeps them.

    If a command has superseded the last release, the settings that this release changed last are left out. Rolling back a
    superseded release changes nothing, so the user's rollback of the service must undo those settings."""
    last = snapshot.releases.newest_with_service(service)
    abandoned = last.number if last and last.state == RELEASE_STATE_SUPERSEDED else None
    edits = {name: edit for edit in service.edits for name in edit.settings}
    return {name for name, edit in edits.items() if edit.user != user and edit.release != abandoned}


def describe_edit(edit: Edit, settings: Iterable[str], service: Service) -> str:
    """Says who changed which settings, for example `bob changed variable MODE of service web`."""
    who = edit.user or "another command"
    if edit.release:
        who = f"release {edit.release}" + (f" by {edit.user}" if edit.user else "")
    return f"{who} changed {some_of(sorted(settings), MAX_NAMED)} of service {service.spec.name}"


# ---------------------------------------------------------------------------------------------------------- recording


def with_edits_recorded(
    snapshot: Snapshot, changes: Iterable[Change], user: str = "", release: int = 0
) -> list[Change]:
    """The same changes, but each service whose spec changes also records an `Edit`: who changed which settings."""

    def with_edit(change: Change) -> Change:
        if not (isinstance(change, Update) and isinstance(change.object, Service)):
            return change
        old = snapshot.services[change.object.id]
        if not (settings := changed_settings(old.spec, change.object.spec)):
            return change
        new = copy_of(change.object)
        clear_failure_marks(new, user)
        edit = new.edits.add(index=snapshot.index, user=user, release=release, settings=sorted(settings))
        edit.revision_id = new.revision_id
        edit.served_revision_id = new.revision_id if new.revision_id == old.revision_id else new.previous_revision_id
        if len(new.edits) > KEPT_EDITS:
            del new.edits[_index_of_edit_to_drop(new.edits)]
        return Update(new)

    return list(map(with_edit, changes))


def _index_of_edit_to_drop(edits: Sequence[Edit]) -> int:
    """The index of the oldest edit whose settings were all changed again, or else of the oldest edit."""
    covered = (
        place for place, edit in enumerate(edits) if settings_changed_by(edits[place + 1 :]).issuperset(edit.settings)
    )
    return next(covered, 0)


def _last_edit_before(service: Service, version: int) -> Edit | None:
    return next((edit for edit in reversed(service.edits) if edit.index < version), None)


# ----------------------------------------------------------------------------------------------------- failed commands


def record_failed_command(service: Service, version: int, user: str, now: float) -> list[Change]:
    """Records that the user's command has failed. `version` is the version that the command gave the service."""
    changed = copy_of(service)
    edit = _last_edit_before(changed, version)
    if edit is None or edit.user != user or edit.release:
        return []
    clear_failure_marks(changed, user)
    edit.failed_at.CopyFrom(timestamp(now))
    return [Update(changed)]


def recent_failed_edit(service: Service, user: str, now: float) -> Edit | None:
    """The edit of the user's last command, if that has failed within the last `FAILURE_MEMORY` seconds."""
    failed = (edit for edit in service.edits if edit.user == user and edit.HasField("failed_at"))
    return next((edit for edit in failed if now < seconds_of(edit.failed_at) + FAILURE_MEMORY), None)


def is_failed_edit_rolled_back(snapshot: Snapshot, service: Service, failed: Edit) -> bool:
    return change_of_command(service, failed.index + 1).is_undone(snapshot)


def forget_failed_edit_if_rolled_back(snapshot: Snapshot, service: Service, user: str, now: float) -> list[Change]:
    """Returns the changes that forget the user's failed command, if its change was rolled back already.

    Call this after a rollback that was refused or had nothing to do. The user's next rollback is then an ordinary one."""
    failed = recent_failed_edit(service, user, now)
    if failed is None or not is_failed_edit_rolled_back(snapshot, service, failed):
        return []
    changed = copy_of(service)
    clear_failure_marks(changed, user)
    return [Update(changed)]


def clear_failure_marks(service: Service, user: str) -> None:
    """Forgets that any of the user's commands has failed (`Edit.failed_at`). Changes `service`, which must be a copy."""
    for edit in service.edits:
        if edit.user == user:
            edit.ClearField("failed_at")
