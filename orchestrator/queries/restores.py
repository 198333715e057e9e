"""Says whether the restore of a stack runs, whether it has left its volumes half replaced, and whose backups are read."""

from __future__ import annotations

from swarm.v1.stacks_pb2 import Stack, StackRestore

from orchestrator.store import kinds
from orchestrator.store.snapshot import Snapshot


def is_running(restore: StackRestore) -> bool:
    return bool(restore.id) and restore.stage != StackRestore.STAGE_DONE and not restore.error


def is_half_restored(snapshot: Snapshot, stack: Stack) -> bool:
    """After a failure, a user who starts all its services accepts the volumes as they are."""
    if stack.restore.stage not in (StackRestore.STAGE_REPLACING, StackRestore.STAGE_STARTING):
        return False
    return not stack.restore.error or any(each.restore_stop.stack == stack.spec.name for each in snapshot.services)


def are_backups_read(snapshot: Snapshot, volume: str) -> bool:
    """Whether the restore of a stack, or a clone from backups, still needs a backup of this volume. Proofs use such clones."""
    for stack in snapshot.table(kinds.STACK):
        restore, clone = stack.restore, stack.copy
        if is_running(restore) and any(each.name == volume for each in restore.volumes):
            return True
        unfilled = (each.source for each in clone.volumes if not each.is_filled)
        if clone.from_backups and not clone.error and volume in unfilled:
            return True
    return False
