"""Adds the stack's latest release, and the command that undoes it, to the advice for a problem that began soon after. Pure.

A *release* is one numbered deployment of a stack.

Only the time links the problem to the release, so the advice leaves the decision to the user. No release is named if a lost
host explains the problem, or if the stack had no release before. The command has `--to`, because a notification may be read
late: a plain `stack rollback` would then go back further.
"""

from collections.abc import Iterable, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.specs.comparison import changed_in_tasks
from swarm.text.advice import swarmctl
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.overview_pb2 import Finding
from swarm.v1.stacks_pb2 import Release
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Service

from orchestrator.core.queries.host_losses import HOST_LOSS_DETECTION_TIME, HOST_LOSS_RECOVERY_TIME
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.services.databases import (
    may_convert_data,
    rollback_endangers_data,
    runs_other_version_on_same_data,
)
from orchestrator.core.services.verdicts import release_marked_as_crashing
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live, is_unplaceable
from orchestrator.features.findings.finding import Observed, key_of
from orchestrator.stacks.states import FIRST_MINUTES, has_outcome, has_served

# The problems that other images or settings can end. A rollback runs no job, and moves no data.
_UNDONE_BY_ROLLBACK = frozenset((
    "crashing", "down", "egress-refused", "exited", "lacks-tasks", "not-listening", "not-ready", "out-of-memory",
    "restarting", "server-errors", "stalled", "update-paused",
))  # fmt: skip
_PARTLY_WRITTEN = (stacks.RELEASE_STATE_PENDING, stacks.RELEASE_STATE_SUPERSEDED)


def add_release_advice(snapshot: Snapshot, findings: Iterable[Finding], observed: Observed, now: float) -> None:
    """Adds a release and its rollback command to the advice of each problem that began soon after that release.

    `now` is the wall-clock time."""
    if not observed.consensus.leader_id:  # the store does not say which hosts are lost, and no rollback would begin
        return
    for found in findings:
        service = snapshot.services.by_name(found.name) if found.type == "service" else None
        if service is None or found.note or found.kind == "rolled-back":
            continue
        if found.kind == "crashing" and found.causes:  # an outage of a dependency explains it
            continue
        began = min(observed.dates.get(key_of(found), now), seconds_of(found.since) or now)
        release = release_marked_as_crashing(snapshot, service) if found.kind == "crashing" else None
        release = release or _recent_release_before(snapshot, service.spec.labels.get(STACK_LABEL, ""), began)
        if release is None or _may_be_caused_by_lost_host(snapshot, observed, service, release, began):
            continue
        if text := _release_advice(snapshot, release, found):
            found.advice = "; ".join(filter(None, (found.advice, text)))


def _recent_release_before(snapshot: Snapshot, stack: str, at: float) -> Release | None:
    """The last release that changed the stack and began by the time `at`.

    None if there is no such release, or if it ended more than ten minutes before `at`."""
    releases = (each for each in reversed(snapshot.releases.of_stack(stack)) if _has_changed_stack(each))
    last = next((each for each in releases if seconds_of(each.meta.created_at) <= at), None)
    if last is None or (has_outcome(last) and at > seconds_of(last.meta.updated_at) + FIRST_MINUTES):
        return None
    return last


def _has_changed_stack(release: Release) -> bool:
    """False if the release only records changes that other commands had made, or successfully redeployed the same settings."""
    if release.source == stacks.RELEASE_SOURCE_ADOPTED:
        return False
    return not has_served(release) or bool(release.changes) or any(entry.decides for entry in release.services)


def _may_be_caused_by_lost_host(
    snapshot: Snapshot, observed: Observed, service: Service, release: Release, began: float
) -> bool:
    """Whether a lost host, and not the release, may have caused the problem.

    That is so if a host was lost between shortly before the release and shortly after the start of the problem. It is also
    so if a host is shutting down, or is down while no node can run a task of the stack. Hosts without tasks of the stack
    are included, because the stack may depend on other stacks."""
    down = [snapshot.nodes[id_] for id_ in snapshot.nodes.ids_in_state(NODE_STATE_DOWN)]
    lost_at = (*observed.lost_at, *(seconds_of(node.status.since) for node in down))
    if any(
        seconds_of(release.meta.created_at) - HOST_LOSS_RECOVERY_TIME <= at <= began + HOST_LOSS_DETECTION_TIME
        for at in lost_at
    ):
        return True
    if any(node.description.shutting_down and node.status.state != NODE_STATE_DOWN for node in snapshot.nodes):
        return True
    stack = services_of(snapshot, service.spec.labels[STACK_LABEL]) if down else ()
    return any(is_live(task) and is_unplaceable(task) for each in stack for task in snapshot.tasks.of_service(each.id))


def _release_advice(snapshot: Snapshot, release: Release, found: Finding) -> str:
    """The advice that names the release, with a rollback command if that is safe and may help.

    Empty if no earlier release has run successfully."""
    releases = snapshot.releases.of_stack(release.stack)
    target = next((each for each in reversed(releases) if each.number < release.number and has_served(each)), None)
    if target is None:
        return ""
    text = f"it began within ten minutes of release {release.number} of stack {release.stack}"
    since_target = [each for each in releases if each.number > target.number]
    if release.state == stacks.RELEASE_STATE_ROLLED_BACK or release.restores:
        return f"{text}, which {'is a rollback' if release.restores else 'was rolled back'}"
    if any(each.one_way for each in since_target):
        return f"{text}, which is one-way: earlier releases fail on its data" if release.one_way else text
    if not _may_rollback_fix_problem(release, found) or not _is_release_still_current(snapshot, release, since_target):
        return text
    if _would_rollback_endanger_data(snapshot, release, target, since_target):
        return f"{text}. A rollback is risky: an older database version would open data that the newer one may have converted"
    return f"{text}. If that is the cause: {swarmctl('stack rollback --to {} {}', target.number, release.stack)}"


def _may_rollback_fix_problem(release: Release, found: Finding) -> bool:
    """Whether a rollback may fix the problem.

    False for a service that is down while the release is still running, because that is normal in a `stop-first` update."""
    return found.kind in _UNDONE_BY_ROLLBACK and (has_outcome(release) or found.kind != "down")


def _is_release_still_current(snapshot: Snapshot, release: Release, since_target: Sequence[Release]) -> bool:
    """Whether the stack still runs exactly this release. Otherwise a rollback would also undo other changes or rollbacks."""
    if release.state in _PARTLY_WRITTEN or any(each.source == stacks.RELEASE_SOURCE_ROLLBACK for each in since_target):
        return False
    if any(each.number > release.number and _has_changed_stack(each) for each in since_target):
        return False
    return not any(
        _has_task_spec_changed_since_release(snapshot, each, release) for each in services_of(snapshot, release.stack)
    )


def _has_task_spec_changed_since_release(snapshot: Snapshot, service: Service, release: Release) -> bool:
    """Whether a command or an automatic rollback changed the service's task spec after the release.

    Scaling and restarts are ignored."""
    entry = next((each for each in release.services if each.id == service.id), None)
    current = snapshot.revisions.get(service.revision_id)
    if entry is None or current is None:
        return current is None or current.meta.created_index > release.meta.created_index
    released = snapshot.revisions.get(entry.revision_id)
    return released is None or bool(changed_in_tasks(released.spec, current.spec))


def _would_rollback_endanger_data(
    snapshot: Snapshot, release: Release, target: Release, since_target: Sequence[Release]
) -> bool:
    """Whether a rollback to `target` would start an older database version on data that a newer one has opened.

    This includes data that the newer version is about to open."""
    if any(each.opened for each in since_target):  # a database was renamed or removed
        return True
    for earlier in target.contents.services:
        service = snapshot.services.by_name(earlier.name)
        if (
            service is None
            or not may_convert_data(snapshot, service)
            or not runs_other_version_on_same_data(service.spec, earlier)
        ):
            continue
        if not has_outcome(release) or rollback_endangers_data(snapshot, service, earlier):
            return True
    return False
