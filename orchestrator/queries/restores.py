"""Says whether the restore of a stack runs, or has left its volumes half replaced."""

from __future__ import annotations

from swarm.v1.stacks_pb2 import Stack, StackRestore

from orchestrator.store.snapshot import Snapshot


def is_running(restore: StackRestore) -> bool:
    return bool(restore.id) and restore.stage != StackRestore.STAGE_DONE and not restore.error


def is_half_restored(snapshot: Snapshot, stack: Stack) -> bool:
    """After a failure, a user who starts all its services accepts the volumes as they are."""
    if stack.restore.stage not in (StackRestore.STAGE_REPLACING, StackRestore.STAGE_STARTING):
        return False
    return not stack.restore.error or any(each.restore_stop.stack == stack.spec.name for each in snapshot.services)
