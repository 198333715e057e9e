"""The states of a release.

    PENDING ──► UPDATING ──► SERVED or PAUSED
       └───────────┴───────► FAILED, ROLLED_BACK or SUPERSEDED

A rollback is a release too. It never rolls back itself.
"""

from __future__ import annotations

from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING, RELEASE_STATE_SERVED, RELEASE_STATE_UPDATING, Release


def has_outcome(release: Release) -> bool:
    return release.state not in (RELEASE_STATE_PENDING, RELEASE_STATE_UPDATING)


def has_served(release: Release) -> bool:
    return release.state == RELEASE_STATE_SERVED


def has_failed(release: Release) -> bool:
    return has_outcome(release) and not has_served(release)


def is_finished(release: Release) -> bool:
    """Whether the leader has nothing left to do for it."""
    return has_outcome(release) and not release.pruning
