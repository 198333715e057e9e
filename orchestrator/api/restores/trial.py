"""Plays a restore on a copy of the state, to find what the managers would refuse once the services are stopped. Pure.

It takes the real `steps`, and writes the release as the leader does. So it has no checks of its own that could fall behind.
"""

from collections.abc import Iterator

from swarm.basics.clock import timestamp
from swarm.basics.errors import kind_named
from swarm.basics.ids import IdSource
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING, Stack
from swarm.v1.types_pb2 import NODE_STATE_DOWN, TASK_STATE_SHUTDOWN

from orchestrator.api.restores import steps
from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.snapshot import Stamp, apply_changes
from orchestrator.features.delivery.releases.history import Commits
from orchestrator.features.delivery.releases.progression import advance

OVERDUE = 86400.0  # seconds after which a release fails instead of waiting for something that is still in use


def try_restore(snapshot: Snapshot, stack: Stack, now: float, ids: IdSource) -> None:
    """Plays a restore through on a snapshot, to find what would refuse it.

    `stack` is the stored one, with its restore. The images of its release must have been verified. Raises SwarmError."""

    def commit(commits: Commits) -> None:
        nonlocal snapshot, stack
        for changes in commits:
            snapshot, _ = apply_changes(snapshot, changes, Stamp(snapshot.index + 1, timestamp(now)))
        stack = snapshot.table(kinds.STACK)[stack.id]
        snapshot = snapshot.with_changes(list(_settled(snapshot, stack)))

    commit(steps.stop(snapshot, stack))
    commit(steps.begin_replacing(snapshot, stack, now, ids))
    commit(steps.begin_starting(stack))
    commits = steps.return_to_release(snapshot, stack, now, ids)
    while commits:
        commit(commits)
        *_, release = steps.rollbacks(snapshot, stack)
        if release.error:
            raise kind_named(release.error_kind)(
                f'stack "{stack.spec.name}" cannot return to release {stack.restore.release}: {release.error}\n'
                "Remove the cause, or add --keep-release."
            )
        is_pending = release.state == RELEASE_STATE_PENDING
        commits = advance(snapshot, release, now + OVERDUE, ids=ids).commits if is_pending else []


def _settled(snapshot: Snapshot, stack: Stack) -> Iterator[Change]:
    """What the control loop frees while a restore waits. Only tasks on nodes that are down keep what they hold."""
    down = set(snapshot.nodes.ids_in_state(NODE_STATE_DOWN))
    removed = [each for each in snapshot.services if each.removing]
    for service in map(copy_of, (*steps.affected(snapshot, stack), *removed)):
        for task in map(copy_of, snapshot.tasks.of_service(service.id)):
            task.desired_state = max(task.desired_state, TASK_STATE_SHUTDOWN)
            yield Update(task) if task.node_id in down else Remove(kinds.TASK, task.id)
        service.ClearField("published_ports")  # it still holds those that its spec names
        yield Remove(kinds.SERVICE, service.id) if service.removing else Update(service)
