"""Adds the releases that go back: on request, after a failed release, and after a rollback that broke a service."""

from __future__ import annotations

from collections.abc import Collection

from swarm.errors import SwarmError
from swarm.names import some_of
from swarm.specs.routes import route_secrets
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release

from orchestrator.releases.contents import captured, present_of, services_of, stack_of
from orchestrator.releases.data import downgrade_warnings
from orchestrator.releases.history import History, end
from orchestrator.releases.scope import keep_objects, named_by, spare, taken_from
from orchestrator.services.rollbacks import restored_spec
from orchestrator.stacks import checks
from orchestrator.stacks.model import Stack
from orchestrator.stacks.restoring import keep_volumes, restored_stack
from orchestrator.store import kinds

MAX_NAMED = 3  # routes in a warning


def return_to(history: History, target: Release, wanted: Release) -> Release:
    """The whole stack returns, because a user asks for it. `wanted` says who."""
    stack = history.as_served(target)
    for spec in stack.services:
        for _, reference in kinds.references(spec.task):
            reference.id = ""  # external secrets may have been rotated since
    release = _going_back(target, wanted, stacks.RELEASE_SOURCE_ROLLBACK)
    release.warnings.extend(downgrade_warnings(history.snapshot, stack))
    return _add(history, release, stack, spared=())


def undo(history: History, failed: Release, error: SwarmError) -> None:
    """Ends a deployment. The services that it has touched return to what served last."""
    release = _going_back(history.served[-1], _asked_by(failed), stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK)
    spared = _untouched(history, failed, named_by(failed))
    end(failed, stacks.RELEASE_STATE_ROLLED_BACK, error)
    failed.undone_by = _add(history, release, history.served_stack(), spared).number


def recover(history: History, rollback: Release, error: SwarmError, broken: Collection[str]) -> None:
    """Ends a rollback. The `broken` services get the specs again that worked before it, for example with a new password."""
    snapshot, stack = history.snapshot, stack_of(history.snapshot, rollback)
    release = _going_back(rollback, _asked_by(rollback), stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK)
    release.kept.extend(rollback.kept)
    specs, recovered = {spec.name: spec for spec in stack.services}, set[str]()
    for entry in rollback.services:
        if entry.name in broken and (worked := snapshot.revisions.get(entry.worked_revision_id)):
            specs[entry.name].CopyFrom(restored_spec(snapshot, snapshot.services[entry.id], worked)[0])
            keep_objects(snapshot, stack, specs[entry.name])
            recovered.add(entry.name)
            release.kept.append(entry.name)
            release.warnings.append(f"the rollback broke {entry.name}, so that returns to the version that worked")
    spared = _untouched(history, rollback, recovered)
    end(rollback, stacks.RELEASE_STATE_ROLLED_BACK, error)
    rollback.undone_by = _add(history, release, stack, spared).number


def _untouched(history: History, release: Release, named: Collection[str]) -> set[str]:
    """The services that a release has neither `named` nor begun to prune, and those that later releases have taken."""
    contained, taken = {spec.name for spec in release.contents.services}, taken_from(release, history.releases)
    may_prune = release.pruning or release.state != stacks.RELEASE_STATE_PENDING
    untouched = set()
    for service in services_of(history.snapshot, history.name):
        name = service.spec.name
        is_pruned = may_prune and name not in contained and service.meta.created_index < release.meta.created_index
        if name in taken or not (name in named or is_pruned):
            untouched.add(name)
    return untouched


def _asked_by(release: Release) -> Release:
    return Release(team=release.team, actor=release.actor)


def _going_back(target: Release, wanted: Release, source: stacks.ReleaseSource.ValueType) -> Release:
    restores = target.restores or target.number
    release = Release(source=source, restores=restores, commit=target.commit, pruning=stacks.PRUNING_WHEN_SERVED)
    release.MergeFrom(wanted)
    return release


def _add(history: History, release: Release, stack: Stack, spared: Collection[str]) -> Release:
    snapshot, present = history.snapshot, present_of(history.snapshot)
    current = captured(snapshot, history.name)
    kept = {spec.name: spec for spec in current.services if spec.name in spared}
    stack.services = list(({spec.name: spec for spec in stack.services} | kept).values())
    stack, guarded = restored_stack(stack, [*(stack_of(snapshot, each) for each in history.releases), current], present)
    for spec in stack.services:
        for secret in route_secrets(spec.routes):
            secret.id = ""
    if history.served:
        release.warnings.extend(keep_volumes(stack, history.served_stack()))
    release.warnings.extend(checks.warnings(stack, present))
    if guarded:
        release.warnings.append(f"the rollback keeps the guards of {some_of(list(map(str, guarded)), MAX_NAMED)}")
    # A spared service is written only if it has to hold the guarded route of another.
    routes = {spec.name: len(spec.routes) for spec in stack.services}
    spare(snapshot, stack, [name for name, spec in kept.items() if len(spec.routes) == routes[name]])
    return history.add(release, stack)
