"""Adds and ends the records of rehearsals. Pure.

A *rehearsal* tries a release on a clone of the stack. Its *record* is a `Release` that keeps the deployment's specs,
secrets and configs until the real release begins. A deployment that waits for approval gets the same kind of record.
"""

from swarm.basics.errors import Conflict, SwarmError
from swarm.basics.ids import IdSource
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release

from orchestrator.core.store import Change, Create, Remove, Snapshot, kinds
from orchestrator.features.delivery.releases.history import end_release
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.stacks.states import has_outcome, is_waiting, shrink

KEPT_REHEARSALS = 5  # finished rehearsals of each stack, besides the last scheduled one


def new_rehearsal_record(snapshot: Snapshot, name: str, options: ReleaseOptions, ids: IdSource) -> Release:
    made = options.new_release()
    made.id, made.stack, made.state = ids(), name, stacks.RELEASE_STATE_PENDING
    made.source = stacks.RELEASE_SOURCE_DEPLOY
    made.number = 1 + max((each.number for each in snapshot.releases.rehearsals_of(name)), default=0)
    return made


def add_rehearsal_record_and_prune_old(snapshot: Snapshot, rehearsal: Release) -> list[Change]:
    """Returns the changes that store the record, and remove the oldest finished ones of its stack."""
    earlier = snapshot.releases.rehearsals_of(rehearsal.stack)
    finished = [each for each in earlier if has_outcome(each) and not is_waiting(each)]
    scheduled = [each for each in finished if each.rehearsal.is_scheduled][-1:]
    return [
        Create(rehearsal),
        *(Remove(kinds.RELEASE, each.id) for each in finished[:-KEPT_REHEARSALS] if each not in scheduled),
    ]


def release_options_of(rehearsal: Release) -> ReleaseOptions:
    """Returns the options for the real release that follows the rehearsal, as the user gave them."""
    return ReleaseOptions(
        commit=rehearsal.commit,
        logins=rehearsal.logins,
        pruning=rehearsal.pruning,
        team=rehearsal.team,
        actor=rehearsal.actor,
        request=rehearsal.request,
        uncounted=rehearsal.uncounted,
        policy=rehearsal.policy if rehearsal.HasField("policy") else None,
    )


def end_rehearsal_with_error(rehearsal: Release, error: SwarmError) -> None:
    """Ends the rehearsal as failed, or as superseded if `error` is a Conflict.

    The record keeps its report lines, but loses its specs and secrets."""
    is_superseded = isinstance(error, Conflict)
    end_release(rehearsal, stacks.RELEASE_STATE_SUPERSEDED if is_superseded else stacks.RELEASE_STATE_FAILED, error)
    shrink(rehearsal)
