"""The stages of a request, and the one function that moves a request from one stage to the next. Pure.

QUEUED → BUILDING → REHEARSING → RELEASING → SERVED        it may skip stages, and be WAITING before its release

A request is one deployment, push, image update or rollback of a stack. A *rehearsal* may try it on a clone first. A
request's *stage* says how far it has come, and a *cause* is an event that may change the stage. `update_stage_from_outcome`
finds the cause in the request's rehearsal or release.

The table `RULES` has one rule for each cause, and `move_to_next_stage` applies it. A rule has these fields:

* `stage` is the request's next stage.
* `after` lists the stages in which the cause applies. By default these are the open ones, QUEUED to RELEASING.
* `attempts` limits the retries of *unattended* requests, which are pushes and image updates. Such a request gets a retry
  time until it has had that many attempts, and the delay doubles each time. If a rule has `attempts` and no retry follows,
  the request fails.
"""

from collections.abc import Collection
from copy import deepcopy
from typing import NamedTuple

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import InternalError, Unavailable
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release
from swarm.v1.stacks_pb2 import StackRequest as Request

from orchestrator.core.queries.host_losses import HOST_LOSS_DETECTION_TIME
from orchestrator.core.store import Snapshot
from orchestrator.features.delivery.releases.history import MAX_ERROR
from orchestrator.stacks.states import OPEN_STAGES, has_outcome, has_served

type Cause = Request.Cause.ValueType
type Stage = Request.Stage.ValueType

FIRST_RETRY = 10.0  # seconds; the pause doubles with each attempt
UNATTENDED = (Request.TRIGGER_PUSH, Request.TRIGGER_IMAGE)
UNSUBMITTED = (Request.STAGE_QUEUED, Request.STAGE_BUILDING)
_OPEN_OR_FAILED = (*OPEN_STAGES, Request.STAGE_FAILED)
_OUTCOMES = {  # of releases and rehearsals; their other outcomes are failures
    stacks.RELEASE_STATE_WAITING: Request.CAUSE_NEEDS_APPROVAL,
    stacks.RELEASE_STATE_SERVED: Request.CAUSE_CONVERGED,
    stacks.RELEASE_STATE_ROLLED_BACK: Request.CAUSE_UNDONE,
    stacks.RELEASE_STATE_SUPERSEDED: Request.CAUSE_OVERTAKEN,
}


class StageRule(NamedTuple):
    """The rule for one cause: the next `stage`, the stages in which the cause applies, and the limit on attempts."""

    stage: Stage
    after: Collection[Stage] = OPEN_STAGES  # in other stages, the cause changes nothing
    attempts: int = 0  # an unattended request is retried until it has had so many


RULES = {
    Request.CAUSE_ATTEMPT_BEGAN: StageRule(Request.STAGE_QUEUED, (Request.STAGE_UNSPECIFIED, *_OPEN_OR_FAILED)),
    Request.CAUSE_BUILD_BEGAN: StageRule(Request.STAGE_BUILDING, [Request.STAGE_QUEUED]),
    Request.CAUSE_REHEARSAL_BEGAN: StageRule(Request.STAGE_REHEARSING),
    Request.CAUSE_NEEDS_APPROVAL: StageRule(Request.STAGE_WAITING),
    Request.CAUSE_RELEASE_BEGAN: StageRule(Request.STAGE_RELEASING),
    Request.CAUSE_NO_CHANGE: StageRule(Request.STAGE_UNCHANGED, UNSUBMITTED),
    Request.CAUSE_CONVERGED: StageRule(Request.STAGE_SERVED, _OPEN_OR_FAILED),  # crashing tasks may recover
    Request.CAUSE_REFUSED: StageRule(Request.STAGE_FAILED, UNSUBMITTED),
    Request.CAUSE_BUILD_FAILED: StageRule(Request.STAGE_FAILED, UNSUBMITTED, attempts=9),  # CI may still push its image
    Request.CAUSE_INTERRUPTED: StageRule(
        Request.STAGE_QUEUED, UNSUBMITTED, attempts=3
    ),  # it may be what stops the leader
    Request.CAUSE_REHEARSAL_FAILED: StageRule(Request.STAGE_FAILED),
    Request.CAUSE_NO_VERDICT: StageRule(
        Request.STAGE_FAILED, _OPEN_OR_FAILED, attempts=3
    ),  # each one clones production
    Request.CAUSE_RELEASE_FAILED: StageRule(Request.STAGE_FAILED, (*OPEN_STAGES, Request.STAGE_SERVED)),
    Request.CAUSE_UNDONE: StageRule(Request.STAGE_ROLLED_BACK),
    Request.CAUSE_OVERTAKEN: StageRule(Request.STAGE_SUPERSEDED, _OPEN_OR_FAILED),
}


def move_to_next_stage(request: Request, cause: Cause, detail: str = "", at: float = 0.0) -> None:
    """Moves the request to the stage that `RULES` gives for `cause`, and schedules a retry if the rule allows one.

    It edits the request in place. The retry's delay starts at the wall-clock time `at`. If the request already has this
    cause, only its `detail` changes. Any other cause is ignored unless its rule lists the current stage in `after`."""
    rule = RULES[cause]
    if cause != request.cause and request.stage in rule.after:
        request.stage, request.cause = rule.stage, cause
        request.ClearField("retry_at")
        if cause == Request.CAUSE_ATTEMPT_BEGAN:
            request.attempts, request.rehearsal_id = request.attempts + 1, ""
        elif request.trigger in UNATTENDED and request.attempts < rule.attempts:
            request.retry_at.CopyFrom(timestamp(at + FIRST_RETRY * 2 ** (request.attempts - 1)))
        elif rule.attempts:
            request.stage = Request.STAGE_FAILED
    if cause == request.cause:
        request.detail = detail[:MAX_ERROR]


def is_waiting_to_be_submitted(request: Request) -> bool:
    """Whether the request is queued, building, or waiting for a retry.

    In these cases the managers have not yet received the services that it will deploy."""
    return request.stage in UNSUBMITTED or request.HasField("retry_at")


def release_or_rehearsal_of(snapshot: Snapshot, name: str, request: Request) -> Release | None:
    """Returns the request's release, or its rehearsal if it has no release yet."""
    if request.release:
        return snapshot.releases.with_number(name, request.release)
    return snapshot.releases.get(request.rehearsal_id)


def update_stage_from_outcome(snapshot: Snapshot, name: str, request: Request) -> None:
    """Updates the request's stage from the current state of its rehearsal or release."""
    if (rehearsal := snapshot.releases.get(request.rehearsal_id)) and has_served(rehearsal):
        request.release = rehearsal.rehearsal.released_as
    if record := release_or_rehearsal_of(snapshot, name, request):
        move_to_next_stage(
            request, _cause_from_record(snapshot, record), record.error, seconds_of(record.meta.updated_at)
        )
    elif request.stage in OPEN_STAGES and request.stage not in UNSUBMITTED:
        move_to_next_stage(
            request, Request.CAUSE_OVERTAKEN, "its release or rehearsal is no longer in the stack's history"
        )


def with_outcome_of_identical_release(snapshot: Snapshot, name: str, request: Request) -> Request:
    """Returns a copy of the request, in which the stage UNCHANGED is replaced with the stage of the existing release.

    A request is UNCHANGED if it repeats the last release. It then waits for that release, and succeeds or fails with it."""
    found = deepcopy(request)
    if found.stage == Request.STAGE_UNCHANGED:
        found.stage = Request.STAGE_RELEASING
        update_stage_from_outcome(snapshot, name, found)
    return found


def _cause_from_record(snapshot: Snapshot, record: Release) -> Cause:
    """Returns the cause for the request's next stage, from the state of its release or rehearsal `record`.

    The cause is NO_VERDICT if a rehearsal failed with Unavailable or InternalError, or while a node went down or came up.
    Such a failure does not show that the release is faulty."""
    if not has_outcome(record):
        return Request.CAUSE_REHEARSAL_BEGAN if record.HasField("rehearsal") else Request.CAUSE_RELEASE_BEGAN
    if record.state in _OUTCOMES or not record.HasField("rehearsal"):
        return _OUTCOMES.get(record.state, Request.CAUSE_RELEASE_FAILED)
    began, ended = seconds_of(record.meta.created_at), seconds_of(record.meta.updated_at)
    was_disturbed = any(
        began < seconds_of(node.status.since) < ended + HOST_LOSS_DETECTION_TIME for node in snapshot.nodes
    )
    if record.error_kind in (Unavailable.__name__, InternalError.__name__) or (
        record.rehearsal.stage and was_disturbed
    ):
        return Request.CAUSE_NO_VERDICT
    return Request.CAUSE_REHEARSAL_FAILED
