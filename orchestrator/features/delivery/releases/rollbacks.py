"""Adds the releases that roll a stack back: on request, after a failed release, and after a rollback that broke a service.

A rollback is itself a new release, with the contents of an earlier one. An automatic rollback never undoes a *one-way*
release, whose migrated data makes earlier versions fail.
"""

from collections.abc import Collection, Iterator
from dataclasses import replace

from swarm.basics.errors import SwarmError
from swarm.basics.names import QUORUM_LABEL, some_of
from swarm.specs.https.routes import route_secrets
from swarm.specs.scheduling.declarations import keep_quorum
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.writers import common_data, data_keys
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release

from orchestrator.core.queries.stacks import services_of
from orchestrator.core.services.verdicts import last_successful_revision_id
from orchestrator.core.store import Snapshot, kinds
from orchestrator.features.delivery.releases.contents import (
    by_name,
    capture_stack,
    current_objects,
    differing_objects,
    stack_of_release,
)
from orchestrator.features.delivery.releases.data import downgrade_warnings, fallback_spec, with_task_spec_of
from orchestrator.features.delivery.releases.history import ReleaseHistory, end_release
from orchestrator.features.delivery.releases.later_edits import LaterEdits, index_after_which_edits_stay
from orchestrator.features.delivery.releases.left_data import describe_data_left_behind, replaced_volumes_without_files
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.releases.scope import (
    leave_services_unchanged,
    protect_used_objects_from_pruning,
    services_deployed_by,
    services_in_later_releases,
)
from orchestrator.stacks import checks
from orchestrator.stacks.hooks import keep_order
from orchestrator.stacks.model import Stack
from orchestrator.stacks.restoring import keep_volumes, restored_stack
from orchestrator.stacks.states import has_served

MAX_NAMED = 3  # routes in a warning
_SETTLED = (stacks.RELEASE_STATE_SERVED, stacks.RELEASE_STATE_FAILED, stacks.RELEASE_STATE_PAUSED)  # their changes stay


def add_requested_rollback(
    history: ReleaseHistory, target: Release, options: ReleaseOptions, empty: Collection[str] = ()
) -> Release:
    """Adds the release that rolls the whole stack back to `target`, because a user asks for it.

    `empty` names the volumes that are known to have no files."""
    stack = history.known_good_stack_of(target)
    own = {spec.name for spec in (*stack.secrets, *stack.configs)}
    kept = {key for revision in history.snapshot.revisions for key in kinds.keys_used_by_task(revision.spec.task)}
    for spec in stack.services:
        for kind, reference in kinds.references_in_task_spec(spec.task):
            if reference.name not in own or (kind, reference.id) not in kept:
                reference.id = ""  # the newest version: external secrets may have been rotated since
    release = _new_rollback_release(target, options, stacks.RELEASE_SOURCE_ROLLBACK)
    release.warnings.extend(downgrade_warnings(history.snapshot, stack))
    return _add_rollback_release(history, release, stack, spared=(), empty=empty)


def roll_back_failed_release(history: ReleaseHistory, failed: Release, error: SwarmError) -> None:
    """Ends a failed deployment, and adds a rollback that returns its services to the specs that they had just before it.

    No rollback follows if no release has succeeded, if the deployment changed nothing, or if the rollback would undo a
    one-way release."""
    stack, earlier = history.last_stack_that_ran(), [each for each in history.releases if each.number < failed.number]
    before = next((each for each in reversed(earlier) if each.state in _SETTLED), Release())
    since = next(each for each in history.releases if each.number > before.number).meta.created_index
    one_way = history.find_one_way_release_since(history.releases_that_ran[-1]) if stack.services else None
    if one_way:
        error = type(error)(
            f"{error}; the stack was not rolled back, because release {one_way.number} is one-way "
            "(earlier releases fail on its migrated data); deploy a fix"
        )
    if one_way or not (stack.services and _has_changed_anything(history.snapshot, failed, before, since)):
        end_release(failed, stacks.RELEASE_STATE_FAILED, error)
        return
    release = _new_rollback_release(
        history.releases_that_ran[-1],
        options_for_undoing(failed, _options_with_same_user_and_team(failed)),
        stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK,
    )
    spared = _services_to_leave_alone(history, failed, services_deployed_by(failed))
    current = {service.spec.name for service in services_of(history.snapshot, history.name)}
    stack.services = [spec for spec in stack.services if spec.name in current or _removes_service(failed, spec.name)]
    release.kept.extend(_keep_newer_working_versions(history, stack, spared, since))
    _protect_objects_of_unfinished_releases(history, failed, stack)
    end_release(failed, stacks.RELEASE_STATE_ROLLED_BACK, error)
    failed.undone_by = _add_rollback_release(history, release, stack, spared).number


def _has_changed_anything(snapshot: Snapshot, failed: Release, before: Release, since: int) -> bool:
    """Whether the failed release differs from the release `before`, or has a service revision that is newer than `since`.

    `since` is the index in the Raft log at which the first release after `before` began. So the revisions of releases
    that the failed one superseded are new too."""
    revisions = filter(None, (snapshot.revisions.get(entry.revision_id) for entry in failed.services))
    has_new_tasks = any(revision.meta.created_index >= since for revision in revisions)
    return has_new_tasks or any(
        differing_objects(stack_of_release(snapshot, before), stack_of_release(snapshot, failed))
    )


def _keep_newer_working_versions(
    history: ReleaseHistory, stack: Stack, spared: Collection[str], since: int
) -> Iterator[str]:
    """Edits the rollback's `stack` so that services keep working versions that are newer than the last successful release.

    Yields the names of those services.

    These versions are manual repairs, or the working parts of a failed release that was not rolled back. No successful
    release contains them."""
    snapshot, running = history.snapshot, by_name(capture_stack(history.snapshot, history.name), "service")
    specs, gone = by_name(stack, "service"), [spec for spec in stack.services if spec.name not in running]
    for service in services_of(snapshot, history.name):
        name, ids = service.spec.name, (last_successful_revision_id(snapshot, service), service.previous_revision_id)
        revisions = (
            each
            for each in map(snapshot.revisions.get, ids)
            if each and not snapshot.describe_missing_object(each.spec.task)
        )
        ran = next((each for each in revisions if each.meta.created_index < since), None)
        if ran is None or ran.meta.created_index <= history.releases_that_ran[-1].meta.created_index:
            continue
        if name in spared or is_job(ran.spec) or any(common_data(ran.spec, old) for old in gone):
            continue
        if (spec := with_task_spec_of(specs.get(name, running[name]), ran.spec)) != specs.get(name):
            stack.services = [*(each for each in stack.services if each.name != name), spec]
            protect_used_objects_from_pruning(snapshot, stack, spec)
            yield name


def undo_failed_rollback(
    history: ReleaseHistory, rollback: Release, error: SwarmError, broken: Collection[str]
) -> None:
    """Ends a rollback that broke services, and adds a release that returns the `broken` ones to the specs that worked
    before it.

    For example, a database may accept only the new password."""
    snapshot, stack = history.snapshot, stack_of_release(history.snapshot, rollback)
    release = _new_rollback_release(
        rollback,
        options_for_undoing(rollback, _options_with_same_user_and_team(rollback)),
        stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK,
    )
    specs, recovered = {spec.name: spec for spec in stack.services}, list[str]()
    for entry in rollback.services:
        if entry.name in broken and (worked := fallback_spec(snapshot, rollback, entry)):
            specs[entry.name].CopyFrom(worked)
            protect_used_objects_from_pruning(snapshot, stack, worked)
            recovered.append(entry.name)
            release.warnings.append(
                f"the rollback broke {entry.name}, so that service returns to its last working version"
            )
    release.kept.extend([*rollback.kept, *recovered])
    spared = _services_to_leave_alone(history, rollback, recovered)
    end_release(rollback, stacks.RELEASE_STATE_ROLLED_BACK, error)
    rollback.undone_by = _add_rollback_release(history, release, stack, spared).number


def _services_to_leave_alone(history: ReleaseHistory, release: Release, named: Collection[str]) -> set[str]:
    """Returns the names of the services that must stay unchanged when `release` is undone.

    A service must stay unchanged if a later release deploys it. It must also stay unchanged if it is neither in `named` nor
    pruned by `release`."""
    taken, untouched = services_in_later_releases(release, history.releases), set()
    for service in services_of(history.snapshot, history.name):
        name, is_older = service.spec.name, service.meta.created_index < release.meta.created_index
        is_touched = name in named or (is_older and _removes_service(release, name))
        if name in taken or not is_touched:
            untouched.add(name)
    return untouched


def _removes_service(release: Release, name: str) -> bool:
    """Whether the release has removed the service `name`, or will remove it.

    The service must have existed before the release."""
    if release.state == stacks.RELEASE_STATE_PENDING and not release.pruning:
        return False
    return all(spec.name != name for spec in release.contents.services)


def _protect_objects_of_unfinished_releases(history: ReleaseHistory, failed: Release, stack: Stack) -> None:
    """Keeps the rollback of `failed` from removing networks, secrets and configs that an earlier, unfinished release may
    need.

    If there is such a release, each of these objects that is older than `failed` and missing from the rollback's `stack` is
    marked as external."""
    current = current_objects(history.snapshot)
    if any(each.number < failed.number for each in history.unfinished):
        for kind in ("network", "secret", "config"):
            older = (obj for obj in current.unused(stack, kind) if obj.meta.created_index < failed.meta.created_index)
            stack.external += [(kind, obj.spec.name) for obj in older]


def options_for_undoing(failed: Release, options: ReleaseOptions) -> ReleaseOptions:
    """Returns the options for a rollback that undoes only the release `failed`.

    That rollback keeps the changes that commands such as `service update` have made since `failed` began."""
    return replace(options, keeps_edits_since=index_after_which_edits_stay(failed))


def _options_with_same_user_and_team(release: Release) -> ReleaseOptions:
    return ReleaseOptions(team=release.team, actor=release.actor)


def _new_rollback_release(target: Release, options: ReleaseOptions, source: stacks.ReleaseSource.ValueType) -> Release:
    restores = target.number if target.kept and has_served(target) else target.restores or target.number
    release = Release(source=source, restores=restores, commit=target.commit, pruning=stacks.PRUNING_WHEN_SERVED)
    release.MergeFrom(options.new_release())
    return release


def _add_rollback_release(
    history: ReleaseHistory, release: Release, stack: Stack, spared: Collection[str], empty: Collection[str] = ()
) -> Release:
    """Adds the rollback `release` with `stack` as its contents, and its warnings. The `spared` services stay as they are.

    Two protections are not rolled back: the access rules of routes, and the quorum label, which keeps the members of a
    replicated database from restarting together."""
    snapshot, current = history.snapshot, current_objects(history.snapshot)
    running = capture_stack(snapshot, history.name)
    kept = {spec.name: spec for spec in running.services if spec.name in spared}
    differing = [name for name, spec in kept.items() if spec not in stack.services]
    restored = {key for spec in stack.services if spec.name not in kept for key in data_keys(spec)}
    sharing = {spec.name for spec in stack.services if not restored.isdisjoint(data_keys(spec))}
    stack.services = list(({spec.name: spec for spec in stack.services} | kept).values())
    stack, guarded = restored_stack(
        stack, [*(stack_of_release(snapshot, each) for each in history.releases), running], current
    )
    keep_order(stack, current)  # an earlier order could form a cycle with the stored one while the specs are written
    for spec in stack.services:
        for secret in route_secrets(spec.routes):
            secret.id = ""
    specs = by_name(running, "service")
    if members := [spec.name for spec in stack.services if spec.name in specs and keep_quorum(spec, specs[spec.name])]:
        release.warnings.append(f"the rollback keeps the label {QUORUM_LABEL} of {some_of(members)}")
    unwritten = replaced_volumes_without_files(snapshot, stack, empty)
    release.warnings.extend(keep_volumes(stack, history.last_stack_that_ran(), unwritten))
    release.warnings.extend(checks.warnings(stack, current, prune=True))
    if guarded:
        release.warnings.append(
            f"the rollback keeps the current access rules (basic-auth, allow) of {some_of(list(map(str, guarded)), MAX_NAMED)}"
        )
    # A spared service stays in the stack if it shares data with a restored one, or holds the guarded route of another.
    routes = {spec.name: len(spec.routes) for spec in stack.services}
    leave_services_unchanged(
        snapshot,
        stack,
        [name for name, spec in kept.items() if name not in sharing and len(spec.routes) == routes[name]],
    )
    if differing:
        release.warnings.append(
            f"the rollback leaves {some_of(differing)} alone, because it undoes only the changes of the failed release"
        )
    if release.source == stacks.RELEASE_SOURCE_ROLLBACK:
        for each in describe_data_left_behind(snapshot, stack, prune=True, empty=empty):
            release.warnings.append(f"the rollback changes which data the services use: {each}")
    release.warnings.extend(_reverted_secret_warnings(LaterEdits(snapshot, release, stack).stack_with_edits(), running))
    return history.add(release, stack)


def _reverted_secret_warnings(stack: Stack, running: Stack) -> list[str]:
    contents = {secret.name: secret.data for secret in running.secrets}
    names = [secret.name for secret in stack.secrets if contents.get(secret.name, secret.data) != secret.data]
    if not names:
        return []
    return [
        f"the rollback brings back the earlier content of {some_of(names)};\n"
        "  if a database has the new password already, deploy again with that password"
    ]
