"""The release history of one stack: adds and ends releases, and removes old ones.

A *release* is a numbered state of the whole stack. It has *served*, or succeeded, once all its tasks came up and stayed up
for their monitor period. The history also records the manual changes of commands such as `service update`, as a release
with the source ADOPTED.
"""

from collections.abc import Iterator, Sequence
from copy import deepcopy
from itertools import pairwise
from typing import Any

from swarm.basics.clock import seconds_of
from swarm.basics.errors import Conflict, SwarmError
from swarm.basics.ids import IdSource
from swarm.basics.names import STACK_LABEL
from swarm.specs.containers.task_parts import image_users
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release, ReleaseFile
from swarm.v1.types_pb2 import Service

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.services.rollbacks import spec_after_rollback
from orchestrator.core.services.verdicts import last_successful_revision_id
from orchestrator.core.store import (
    Change,
    Create,
    Decision,
    Remove,
    Snapshot,
    Update,
    copy_of,
    earliest,
    kinds,
    merge_changes,
)
from orchestrator.core.store.changes import key_of_change, split_changes
from orchestrator.features.delivery.releases.contents import capture_stack, differing_objects, stack_of_release
from orchestrator.features.delivery.releases.outcomes import is_converged_and_stable
from orchestrator.features.delivery.releases.scope import (
    describe_release,
    protect_used_objects_from_pruning,
    services_changed_by,
    services_deployed_by,
    services_in_later_releases,
)
from orchestrator.stacks.messages import as_contents
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_ever_served, has_failed, has_outcome, has_served, is_finished

KEPT_RELEASES = 10  # the newest of each stack
KEPT_SERVED = 3  # deployments that served, however many have failed since
STAGED_FILE_LIFETIME = 600.0  # seconds for which a file waits for its release
TRANSACTION_BYTES = 900 << 10
TRANSACTION_CHANGES = 2000  # the event loop follows a transaction in one callback
MAX_ERROR = 2000  # characters

type Commits = list[list[Change]]  # transactions in order; the state is valid after each


class ReleaseHistory:
    """A working copy of one stack's releases.

    Callers may change the releases that `edit` and `add` return. `commits` returns the transactions that store them."""

    def __init__(self, snapshot: Snapshot, name: str, ids: IdSource) -> None:
        self.snapshot, self.name, self.ids = snapshot, name, ids  # the snapshot also gets the new files
        self.releases = snapshot.releases.of_stack(name)
        self._new_files: list[Change] = []

    @property
    def last(self) -> Release:
        return self.releases[-1]

    @property
    def successful_releases(self) -> list[Release]:
        return list(filter(has_served, self.releases))

    @property
    def releases_that_ran(self) -> list[Release]:
        """The successful releases, and those that succeeded at first but whose tasks have kept crashing since."""
        return list(filter(has_ever_served, self.releases))

    @property
    def unfinished(self) -> list[Release]:
        return [release for release in self.releases if not is_finished(release)]

    def find_one_way_release_since(self, target: Release) -> Release | None:
        """Returns the one-way release that a rollback to `target` would undo, or None.

        A release is *one-way* if a rehearsal has shown that the version before it fails on its migrated data. It is ignored
        once a rollback past it has succeeded."""
        found = None
        for each in self.releases:
            if each.one_way and each.services and each.number > target.number:
                found = each
            elif found and has_served(each) and 0 < each.restores < found.number:
                found = None
        return found

    def edit(self, release: Release) -> Release:
        """Returns a copy of the release that the caller may change. `commits` then stores that copy."""
        place = [each.id for each in self.releases].index(release.id)
        if self.releases[place] is self.snapshot.releases.get(release.id):
            self.releases[place] = copy_of(release)
        return self.releases[place]

    def last_successful_stack(self) -> Stack:
        """Returns the stack of the last successful release. Empty if none has succeeded."""
        return self.known_good_stack_of(self.successful_releases[-1]) if self.successful_releases else Stack(self.name)

    def last_stack_that_ran(self) -> Stack:
        """Returns the stack of the last release that succeeded, even if its tasks have kept crashing since. Empty if there
        is none.

        The volumes of a crashing release still have the newest data."""
        return self.known_good_stack_of(self.releases_that_ran[-1]) if self.releases_that_ran else Stack(self.name)

    def known_good_stack_of(self, release: Release) -> Stack:
        """Returns the stack of a successful release, without changes of other releases that had not succeeded.

        A release's contents describe the whole stack, including services that other releases were updating at the time.
        Unless `release` itself deployed such a service, the service gets its spec from the last earlier release that deployed
        it successfully."""
        stack = stack_of_release(self.snapshot, release)
        earlier = [each for each in self.releases if each.number < release.number]
        served = list(filter(has_served, earlier))
        tried = {name for each in earlier for name in services_changed_by(each)} - _services_tested_by(release)
        if not served:
            return stack
        for spec in [each for each in stack.services if each.name in tried]:
            source = next((each for each in reversed(served) if spec.name in _services_tested_by(each)), served[0])
            stack.services.remove(spec)
            if good := next((each for each in source.contents.services if each.name == spec.name), None):
                stack.services.append(deepcopy(good))
                protect_used_objects_from_pruning(self.snapshot, stack, good)
        return stack

    def add(self, release: Release, stack: Stack) -> Release:
        """Adds `release` as the last one, with `stack` as its contents.

        An unfinished release is marked as superseded if all the services that it is still updating are in `stack`.
        If the new release prunes and is not an automatic rollback, it supersedes all unfinished releases."""
        release.id, release.stack, release.state = self.ids(), self.name, stacks.RELEASE_STATE_PENDING
        release.number = self.last.number + 1 if self.releases else 1
        touched = {spec.name for spec in stack.services}
        is_whole = release.pruning and release.source != stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK
        for other in self.unfinished:
            own = services_changed_by(other) - services_in_later_releases(other, self.releases).keys()
            if is_whole or (own and own <= touched):
                self.edit(other).ClearField("pruning")
                if not has_outcome(other):
                    end_release(
                        self.edit(other),
                        stacks.RELEASE_STATE_SUPERSEDED,
                        Conflict(f"{describe_release(release)} began"),
                    )
        self.releases.append(release)
        self.set_contents(release, stack)
        return release

    def mark_objects_written(self, release: Release, stack: Stack) -> None:
        """Records that the release has written all its objects, with `stack` as the result.

        Its state becomes UPDATING."""
        self.set_contents(release, stack)
        release.state = stacks.RELEASE_STATE_UPDATING
        others = {spec.name for spec in stack.services} - _services_tested_by(release)
        release.changes[:] = differing_objects(self.last_successful_stack(), stack, ignored=others)
        release.ClearField("logins")

    def record_manual_changes(self, now: float) -> None:
        """Records the stack's current state as a release if commands such as `service update` have changed it.

        A rollback can then return to that state. Nothing is recorded while a release is unfinished, or while the services
        of a failed release are still broken."""
        if self.unfinished:
            return
        services = services_of(self.snapshot, self.name)
        # A paused release was accepted, so a later failure must not undo its other services.
        is_broken = self.releases and has_failed(self.last) and self.last.state != stacks.RELEASE_STATE_PAUSED
        if is_broken and not all(
            is_converged_and_stable(self.snapshot, each, now) or self._differs_from_superseded_release(each)
            for each in services
        ):
            return
        stack = capture_stack(
            self.snapshot.with_changes(self._changes_to_last_successful_revisions(services)), self.name
        )
        if (stack.services or self.successful_releases) and any(differing_objects(self.last_successful_stack(), stack)):
            release = self.add(Release(source=stacks.RELEASE_SOURCE_ADOPTED), stack)
            self.mark_objects_written(release, stack)
            release.state = stacks.RELEASE_STATE_SERVED

    def commits(self, writes: Sequence[Change] = ()) -> Commits:
        """Returns the transactions that store `writes` and the edited releases, and remove old releases.

        `writes` change the stack's objects. Usually everything fits into one transaction. If not, `writes` still share one
        transaction, and all changes of releases share another."""
        deployed = [each for each in self.releases if each.one_way or (has_served(each) and not each.restores)]
        kept = [
            *self.releases[-KEPT_RELEASES:],
            *deployed[-KEPT_SERVED:],
            *self.successful_releases[-1:],
            *self.unfinished,
        ]
        if len(self.releases) > KEPT_RELEASES:
            kept += self._releases_needed_by_backups()
        stack = copy_of(stored_stack_or_empty(self.snapshot, self.name))
        stack.last_release = self.last.number if self.releases else 0  # the first request may wait for approval
        records = changes_to_save_stack(self.snapshot, self.name, stack, self.ids)
        for release in self.releases:
            if any(release is each for each in kept):
                records += changes_to_save(self.snapshot.releases.get(release.id), release)
            else:
                records.append(Remove(kinds.RELEASE, release.id))
        whole = list(split_changes([*self._new_files, *writes, *records], TRANSACTION_BYTES))
        if len(whole) <= 1:
            return whole
        return list(filter(None, [*split_changes(self._new_files, TRANSACTION_BYTES), list(writes), records]))

    def _releases_needed_by_backups(self) -> Iterator[Release]:
        """Yields the releases that must be kept for restoring backups.

        A restore needs the release that ran when the backups were made. It also needs the following release if
        that release only records manual changes, because the changes may have been made before the backups."""
        ids = {each.release_id for volume in self.snapshot.table(kinds.VOLUME) for each in volume.backup.sets}
        restored = stored_stack_or_empty(self.snapshot, self.name).restore.release
        for before, release in pairwise([Release(), *self.releases]):
            has_adopted = release.source == stacks.RELEASE_SOURCE_ADOPTED and before.id and before.id in ids
            if release.id in ids or has_adopted or release.number == restored:
                yield release

    def _differs_from_superseded_release(self, service: Service) -> bool:
        """Whether another command has superseded the last release, and the service runs a revision that is not from it."""
        released = {each.revision_id for each in self.last.services}
        return self.last.state == stacks.RELEASE_STATE_SUPERSEDED and service.revision_id not in released

    def _changes_to_last_successful_revisions(self, services: Sequence[Service]) -> Iterator[Change]:
        """Yields changes that return each service to its last successful revision, if its current one has not succeeded
        yet."""
        released = (
            {each.revision_id for each in self.successful_releases[-1].services} if self.successful_releases else set()
        )
        for service in services:
            if service.revision_id in released:
                continue
            revision = self.snapshot.revisions.get(last_successful_revision_id(self.snapshot, service))
            if (
                revision
                and revision.id != service.revision_id
                and not self.snapshot.describe_missing_object(revision.spec.task)
            ):
                earlier = copy_of(service)
                earlier.spec.CopyFrom(spec_after_rollback(self.snapshot, service, revision)[0])
                yield Update(earlier)

    def set_contents(self, release: Release, stack: Stack) -> None:
        """Stores `stack` in `release` with the list of its images. The data of each secret and config is stored once, in a
        `ReleaseFile` that all releases of the stack share."""
        ids = {file.data: file.id for file in reversed(self.snapshot.table(kinds.RELEASE_FILE).named(self.name))}
        new: list[Change] = []

        def store(data: bytes) -> str:
            if data not in ids:
                ids[data] = self.ids()
                new.append(Create(ReleaseFile(id=ids[data], stack=self.name, data=data)))
            return ids[data]

        release.contents.CopyFrom(as_contents(stack, store))
        self.snapshot = self.snapshot.with_changes(new)
        self._new_files += new
        del release.images[:]
        containers = (each for spec in stack.services for each in image_users(spec.task))
        for name, digest, in_swarm in sorted({(c.image, c.image_digest, c.image_in_swarm) for c in containers}):
            release.images.add(name=name, digest=digest, in_swarm=in_swarm)


def end_release(release: Release, state: stacks.ReleaseState.ValueType, error: SwarmError) -> None:
    """Sets the release's final state and error, cancels its pending pruning, and deletes its registry logins."""
    release.state, release.error, release.error_kind = state, str(error)[:MAX_ERROR], error.kind
    release.ClearField("pruning")
    release.ClearField("logins")


def _services_tested_by(release: Release) -> set[str]:
    """Returns the names of the services whose specs are known to work if this release has succeeded."""
    if release.source == stacks.RELEASE_SOURCE_ADOPTED:
        return {spec.name for spec in release.contents.services}
    return services_deployed_by(release)


def changes_to_save(stored: Any, obj: Any) -> list[Change]:
    return [Create(obj)] if stored is None else [] if obj is stored or obj == stored else [Update(obj)]


def changes_to_save_stack(snapshot: Snapshot, name: str, stack: stacks.Stack, ids: IdSource) -> list[Change]:
    """Returns the changes that store `stack`, an edited copy of the stack's record.

    The record is created when it first has something to store."""
    if stack.ByteSize() and not stack.id:
        stack.id, stack.spec.name = ids(), name
    return changes_to_save(snapshot.get(kinds.STACK, stack.id), stack) if stack.id else []


def merge_into_commits(changes: Sequence[Change], commits: Commits) -> Commits:
    """Returns the transactions `commits` with `changes` added.

    `commits` must have been computed from a snapshot that already includes `changes`. All of `changes` go into the first
    transaction that writes one of the same objects, or else into the last transaction."""
    keys = set(map(key_of_change, changes))
    if not keys or not commits:
        return commits or list(filter(None, [list(changes)]))
    sharing = (place for place, each in enumerate(commits) if not keys.isdisjoint(map(key_of_change, each)))
    place = next(sharing, len(commits) - 1)
    return [*commits[:place], merge_changes([*changes, *commits[place]]), *commits[place + 1 :]]


def forget_releases(snapshot: Snapshot, name: str) -> list[Change]:
    """Returns the changes that remove the stack's releases, their files and its rehearsals.

    The stack's Git source is removed too, because the next push would otherwise create a new release."""
    parts: Sequence[kinds.Kind[Any]] = (kinds.RELEASE, kinds.RELEASE_FILE, kinds.SOURCE)
    return [
        *(Remove(kind, obj.id) for kind in parts for obj in snapshot.table(kind).named(name)),
        *(Remove(kinds.RELEASE, each.id) for each in snapshot.releases.rehearsals_of(name)),
    ]


def forget_stack(snapshot: Snapshot, name: str) -> list[Change]:
    """Returns the changes that remove the stack's record, its history and its Git source, but none of its services or
    other objects.

    The record of a clone (a stack with another one's data) is only marked for removal, because that record keeps the clone
    isolated until the leader has removed all of it."""
    changes = forget_releases(snapshot, name)
    for stack in snapshot.table(kinds.STACK).named(name):
        if not stack.removing:
            marked = copy_of(stack)
            marked.removing = True
            changes.append(Update(marked) if stack.HasField("copy") else Remove(kinds.STACK, stack.id))
    return changes


def remove_unused_files_and_stack_records(snapshot: Snapshot, now: float) -> Decision:
    """Removes the stored secret and config files that no release uses, after `STAGED_FILE_LIFETIME`.

    Also removes the records of stacks whose objects are all gone, as after `docker stack rm`."""
    labelled: Sequence[kinds.Kind[Any]] = (kinds.SERVICE, kinds.NETWORK, kinds.SECRET, kinds.CONFIG)
    empty = {stack.spec.name for stack in snapshot.table(kinds.STACK) if not (stack.removing or stack.copy.error)}
    empty -= {release.stack for release in snapshot.releases if not is_finished(release)}
    empty -= {source.spec.name for source in snapshot.table(kinds.SOURCE)}  # or it would silently stop following
    for kind in labelled:
        if empty:
            empty -= {obj.spec.labels.get(STACK_LABEL) for obj in snapshot.table(kind)}
    changes = [change for name in sorted(empty) for change in forget_stack(snapshot, name)]
    used = {file.file_id for each in snapshot.releases for file in (*each.contents.secrets, *each.contents.configs)}
    unused = (file for file in snapshot.table(kinds.RELEASE_FILE) if file.id not in used)
    due = {file.id: seconds_of(file.meta.created_at) + STAGED_FILE_LIFETIME for file in unused}
    changes += [Remove(kinds.RELEASE_FILE, id_) for id_, at in sorted(due.items()) if at <= now]
    return Decision(tuple(changes), earliest(due.values()))
