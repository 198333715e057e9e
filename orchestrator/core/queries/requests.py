"""Finds the rehearsals of a stack that may still become a release.

A *rehearsal* tries a release on a clone of the stack. The deployment or Git push that caused it reaches the real stack
only afterwards.
"""

from swarm.v1.stacks_pb2 import Release

from orchestrator.core.store import Snapshot
from orchestrator.stacks.states import has_outcome, is_waiting


def open_rehearsals(snapshot: Snapshot, stack: str) -> list[Release]:
    """The stack's rehearsals that may still lead to a release: those that wait for approval, and those that still run.

    A running rehearsal is left out if the user asked only for the trial (`--rehearse-only`)."""
    rehearsals = snapshot.releases.rehearsals_of(stack)
    return [each for each in rehearsals if is_waiting(each) or not (has_outcome(each) or each.rehearsal.spec.only)]
