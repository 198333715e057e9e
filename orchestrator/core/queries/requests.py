"""Finds the rehearsals of a stack that may still become a release.

A *rehearsal* tries a release on a clone of the stack. It holds back the request that caused it, such as a deployment or
a push, until that is released.
"""

from swarm.v1.stacks_pb2 import Release

from orchestrator.core.store import Snapshot
from orchestrator.stacks.states import has_outcome, is_waiting


def open_rehearsals(snapshot: Snapshot, stack: str) -> list[Release]:
    """The stack's trials of a release (*rehearsals*) that wait or still run, and may then be released."""
    rehearsals = snapshot.releases.rehearsals_of(stack)
    return [each for each in rehearsals if is_waiting(each) or not (has_outcome(each) or each.rehearsal.spec.only)]
