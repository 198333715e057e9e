"""Answers questions about the restore of a stack from backups: does it run, what does it wait for, did it fail halfway?"""

from swarm.basics.names import some_of, task_name
from swarm.v1.stacks_pb2 import Stack, StackRestore
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Service, Task

from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.states import is_confirmed_stopped, is_live


def is_restore_running(restore: StackRestore) -> bool:
    """Whether the restore of a stack has begun, and has neither finished nor failed."""
    return bool(restore.id) and restore.stage != StackRestore.STAGE_DONE and not restore.error


def is_half_restored(snapshot: Snapshot, stack: Stack) -> bool:
    """Whether a restore has begun to replace the stack's volumes, and has not finished.

    A failed restore is half done until a user starts all the services that it has stopped, and so accepts the volumes as
    they are."""
    if stack.restore.stage not in (StackRestore.STAGE_REPLACING, StackRestore.STAGE_STARTING):
        return False
    return not stack.restore.error or bool(services_stopped_by_restore(snapshot, stack))


def services_stopped_by_restore(snapshot: Snapshot, stack: Stack) -> list[Service]:
    """The services that the stack's restore has stopped."""
    return [each for each in snapshot.services if each.restore_stop.stack == stack.spec.name]


def is_awaited_by_restore(snapshot: Snapshot, task: Task) -> bool:
    """Whether a restore must still wait for this task of a stopped service.

    On a node that is up, the task must have stopped. On a lost node, it only has to be marked for shutdown."""
    node = snapshot.nodes.get(task.node_id)
    is_up = node is not None and node.status.state != NODE_STATE_DOWN
    return is_live(task) or (is_up and not is_confirmed_stopped(task))


def describe_restore_wait(snapshot: Snapshot, stack: Stack) -> str:
    """Completes the sentence "the restore waits until …", for a restore that has told the stack's services to stop."""
    restore = stack.restore
    if restore.stage == StackRestore.STAGE_STARTING:
        return (
            f"the services have the settings of release {restore.release}" if restore.release else "the services start"
        )
    tasks = (
        task for each in services_stopped_by_restore(snapshot, stack) for task in snapshot.tasks.of_service(each.id)
    )
    if names := sorted(
        {task_name(it.service_name, it.slot, it.node_id) for it in tasks if is_awaited_by_restore(snapshot, it)}
    ):
        return f"{some_of(names)} {'has' if len(names) == 1 else 'have'} stopped"
    left = [each.name for each in restore.volumes if each.backup_id and not each.is_replaced]
    return f"the swarm has replaced the files of {some_of(left)}" if left else "its volumes are assigned to a node"


def are_backups_needed_by_restore_or_clone(snapshot: Snapshot, volume: str) -> bool:
    """Whether a backup of this volume is still needed to restore a stack, or to fill a cloned stack with data.

    The scheduled test restores of backups use such cloned stacks too."""
    for stack in snapshot.table(kinds.STACK):
        restore, clone = stack.restore, stack.copy
        if is_restore_running(restore) and any(each.name == volume for each in restore.volumes):
            return True
        unfilled = (each.source for each in clone.volumes if not each.is_filled)
        if clone.from_backups and not clone.error and volume in unfilled:
            return True
    return False
