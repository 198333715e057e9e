"""The states of a release, and who may change them. Only the leader writes them.

    from               to           by                         when
    –                  PENDING      `releases.beginning`       a user deploys or rolls back
    –                  PENDING      `releases.rollbacks`       another release becomes ROLLED_BACK
    –                  SERVED       `releases.history`         it adopts what other commands made
    PENDING            UPDATING     `releases.progression`     all its objects are written
    PENDING, UPDATING  SUPERSEDED   `releases.history`         a new release prunes, or names all services that it changes
    PENDING            SUPERSEDED   `releases.progression`     a command gave one of its settings another value
    UPDATING           SUPERSEDED   `releases.outcomes`        a command did that, or a later release took a service
    UPDATING           SERVED       `releases.outcomes`        they have converged
    UPDATING           PAUSED       `releases.outcomes`        they have, but an earlier update is still paused
    PENDING, UPDATING  ROLLED_BACK  `releases.rollbacks`       it failed, and there is something to return to
    PENDING, UPDATING  FAILED       `releases.progression`     it failed otherwise, or a step keeps raising an error
    SERVED             FAILED       `releases.crashes`         its tasks keep crashing in their first minutes
    FAILED             SERVED       `releases.crashes`         those tasks have recovered

A rollback is a release too. If it breaks a service that worked, it is ROLLED_BACK for that service alone.
"""

from swarm.text.advice import swarmctl
from swarm.v1.stacks_pb2 import (
    RELEASE_STATE_PENDING,
    RELEASE_STATE_SERVED,
    RELEASE_STATE_UPDATING,
    RELEASE_STATE_WAITING,
    Release,
    StackRequest,
)

FIRST_MINUTES = 600.0  # seconds after a release in which its stack's new problems may be its fault
OPEN_STAGES = (  # of requests; `orchestrator.features.delivery.requests.states` moves those
    StackRequest.STAGE_QUEUED,
    StackRequest.STAGE_BUILDING,
    StackRequest.STAGE_REHEARSING,
    StackRequest.STAGE_WAITING,
    StackRequest.STAGE_RELEASING,
)


def has_outcome(release: Release) -> bool:
    return release.state not in (RELEASE_STATE_PENDING, RELEASE_STATE_UPDATING)


def has_served(release: Release) -> bool:
    return release.state == RELEASE_STATE_SERVED


def has_ever_served(release: Release) -> bool:
    """Whether it has served, even if its tasks have kept crashing since."""
    return has_served(release) or release.is_crashing


def has_failed(release: Release) -> bool:
    return has_outcome(release) and not has_served(release)


def is_finished(release: Release) -> bool:
    """Whether the leader has nothing left to do for it."""
    return is_waiting(release) or (has_outcome(release) and not release.pruning)


def is_waiting(rehearsal: Release) -> bool:
    """Whether it holds a request until a user approves. That counts as an outcome, so it keeps no clone."""
    return rehearsal.state == RELEASE_STATE_WAITING


def approval_advice(stack: str, request: int) -> str:
    return "correct its files; or, to go ahead: " + swarmctl("stack approve {} {}", stack, request)


def shrink(rehearsal: Release) -> None:
    """Reduces a rehearsal to its report, which keeps no secrets and no images."""
    for field in ("contents", "images", "logins", "pruning", "policy", "uncounted"):
        rehearsal.ClearField(field)
