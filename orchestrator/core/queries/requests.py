"""Finds the rehearsals of a stack that may still become a release.

Each of them holds a request, such as a deployment or a push, until that is released.
"""

from swarm.v1.stacks_pb2 import Release

from orchestrator.core.store import Snapshot
from orchestrator.stacks.states import has_outcome, is_waiting


def open_rehearsals(snapshot: Snapshot, stack: str) -> list[Release]:
    """The stack's rehearsals that may still become a release."""
    rehearsals = snapshot.releases.rehearsals_of(stack)
    return [each for each in rehearsals if is_waiting(each) or not (has_outcome(each) or each.rehearsal.spec.only)]
