"""Checks whether services still use an object, or may need it for a rollback. A *release* is one deployment of a stack."""

from collections.abc import Callable, Iterator

from swarm.basics.errors import InUse
from swarm.basics.names import STACK_LABEL, UNFINISHED_DEPLOY, some_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Release

from orchestrator.core.services.failure_actions import rollback_target
from orchestrator.core.services.revisions import requires_new_tasks
from orchestrator.core.services.verdicts import is_stuck_in_paused_update
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.stacks.states import has_ever_served, has_outcome

MAX_NAMED = 5  # services that the error names
type Uses = Callable[[types.ServiceSpec], bool]


def check_unused(snapshot: Snapshot, what: str, uses: Uses) -> None:
    """Raises InUse if `uses` is true for the spec of any service or canary. `what` names the object, as in `network "back"`."""
    services = sorted(
        service.spec.name
        for service in snapshot.services
        if not service.removing and any(map(uses, snapshot.specs_of(service)))
    )
    if services:
        named = some_of([f'"{service}"' for service in services], MAX_NAMED)
        users, them = ("service", "that") if len(services) == 1 else ("services", "those")
        raise InUse(f"{what} is used by {users} {named}; remove or update {them} first")


def check_removable(snapshot: Snapshot, what: str, uses: Uses, stack: str = "") -> None:
    """Raises InUse if a service uses the object, or an unfinished update or release may return to a spec that uses it.

    `stack` is the stack that owns the object. Its own releases do not prevent the removal, because they can create the
    object again. While a release removes the objects that are no longer in the stack's file (`--prune`), the
    unfinished updates of the stack's services do not prevent the removal either."""
    check_unused(snapshot, what, uses)
    is_pruned = any(release.pruning for release in snapshot.releases.named(stack))
    for service in snapshot.services:
        if service.removing or (is_pruned and service.spec.labels.get(STACK_LABEL) == stack):
            continue
        if (
            _has_unfinished_update(snapshot, service)
            and (target := rollback_target(snapshot, service))
            and uses(target.spec)
        ):
            raise InUse(
                f'{what} is used by service "{service.spec.name}", whose unfinished update may roll back to it; '
                "repeat when an update of that service has completed"
            )
    for release in snapshot.releases:
        is_open = not (has_outcome(release) or release.HasField("rehearsal"))
        if (
            is_open
            and release.stack != stack
            and any(map(uses, _specs_of_release_and_rollback_target(snapshot, release)))
        ):
            raise InUse(
                f'{what} is used by stack "{release.stack}", whose unfinished release {release.number} needs it or may '
                "roll back to it; repeat when that release has finished"
            )


def blocked_rollback_warnings(snapshot: Snapshot, what: str, uses: Uses) -> Iterator[str]:
    """Yields a warning if the next rollback of a service would need the object that is being removed."""
    previous = ((each.spec.name, snapshot.revisions.get(each.previous_revision_id)) for each in snapshot.services)
    if names := sorted(name for name, revision in previous if revision and uses(revision.spec)):
        yield f"without {what}, no rollback can return {some_of(names, MAX_NAMED)} to the previous version"


def _has_unfinished_update(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the service has an unfinished update, even one that the controllers have not begun.

    False for a job. Also False while `stack deploy` has stopped the service's tasks with a temporary spec, to free their
    networks."""
    state = service.update_status.state
    if is_job(service.spec) or UNFINISHED_DEPLOY in service.spec.task.placement.constraints:
        return False
    if state != types.UPDATE_STATE_UNSPECIFIED:
        is_paused = state == types.UPDATE_STATE_PAUSED and is_stuck_in_paused_update(snapshot, service)
        return is_paused or state == types.UPDATE_STATE_UPDATING
    ids = {task.revision_id for task in snapshot.tasks.of_service(service.id) if is_wanted(task)}
    older = filter(None, map(snapshot.revisions.get, ids - {service.revision_id}))
    return any(requires_new_tasks(snapshot.revisions[service.revision_id], each) for each in older)


def _specs_of_release_and_rollback_target(snapshot: Snapshot, release: Release) -> Iterator[types.ServiceSpec]:
    """The service specs of the release, and of the last earlier release whose tasks all came up.

    These specs refer to objects by name, and may lack the ids."""
    earlier = [each for each in snapshot.releases.of_stack(release.stack) if each.number < release.number]
    for each in (release, *list(filter(has_ever_served, earlier))[-1:]):
        yield from each.contents.services
