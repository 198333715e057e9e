"""Decides which Helm hooks a release runs. A hook that is not due is updated, but does not run.

For Helm, each release is an install until one release of the stack has succeeded. Each later release that adds or
replaces tasks is an upgrade.
"""

from collections.abc import Iterable
from copy import deepcopy

from swarm.specs.manifests import is_hook, phases_of
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import RELEASE_STATE_PAUSED, Release

from orchestrator.core.controllers.runs import last_run, skip_run_and_stop_active_runs
from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.services.revisions import requires_new_tasks
from orchestrator.core.store import Change, Snapshot, Update, copy_of, merge_changes
from orchestrator.features.delivery.releases.contents import service_named
from orchestrator.stacks.hooks import order_hooks
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_ever_served


def next_helm_event(snapshot: Snapshot, stack: str, releases: Iterable[Release]) -> str:
    """Returns the Helm event of the stack's next release: "install" or "upgrade".

    For a clone it is always "upgrade", because a clone starts with the data of an installed stack."""
    if stored_stack_or_empty(snapshot, stack).HasField("copy"):
        return "upgrade"
    is_installed = any(has_ever_served(each) or each.state == RELEASE_STATE_PAUSED for each in releases)
    return "upgrade" if is_installed else "install"


def replaces_tasks(before: Snapshot, after: Snapshot, name: str) -> bool:
    """Whether the service gets new tasks between the two snapshots. That is also true if the service is new."""
    old, new = service_named(before, name), service_named(after, name)
    return (
        old is None
        or new is None
        or requires_new_tasks(after.revisions[new.revision_id], before.revisions[old.revision_id])
    )


def with_hooks_prepared_for_event(stack: Stack, event: str) -> Stack:
    """Returns a copy of `stack` whose services start in Helm's order for `event`: pre hooks, other services, post hooks.

    For an upgrade, it also forces an update of the upgrade hooks, so that they run even if they have not changed."""
    stack = deepcopy(stack)
    order_hooks(stack, f"pre-{event}", f"post-{event}")
    for spec in filter(is_hook, stack.services):
        if event == "upgrade" and _runs_at_event(spec, event):
            spec.task.force_update += 1
    return stack


def skip_hook_unless_due(snapshot: Snapshot, name: str, changes: list[Change], event: str, now: float) -> list[Change]:
    """Takes the `changes` that write the Helm hook `name`, and amends them so that the hook runs only if the Helm `event`
    requires it.

    See `_is_hook_due` for that rule."""
    after = snapshot.with_changes(changes)
    (new,) = map(copy_of, after.services.named(name))
    if not replaces_tasks(snapshot, after, name) or _is_hook_due(new.spec, service_named(snapshot, name), event):
        return changes
    skip_run_and_stop_active_runs(snapshot, new, now)
    return merge_changes([*changes, Update(new)])


def _is_hook_due(spec: types.ServiceSpec, old: types.Service | None, event: str) -> bool:
    """Whether the Helm hook must run at this event, which is "install" or "upgrade".

    A hook that runs only on install is tried again until it has completed, and never runs after that."""
    if old is None or _runs_at_event(spec, "upgrade"):
        return _runs_at_event(spec, event)
    run = last_run(old)
    return run is None or run.failed or not run.HasField("ended_at")


def _runs_at_event(spec: types.ServiceSpec, event: str) -> bool:
    return any(phase.endswith(event) for phase in phases_of(spec))
