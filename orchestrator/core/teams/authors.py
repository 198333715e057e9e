"""Limits a stored release check to the rights of its author, even if another user starts the rehearsal. Pure.

A *rehearsal* tries a release on a clone of the stack. A *release check* is a command that tests that clone.

An administrator's check has an empty `author`, and is not limited. A check without the field `author` was stored by an
earlier version of the orchestrator, perhaps for the least privileged user who may deploy the stack. So it gets the rights of
the stack's team, or those of a Git push if the stack has no team and is deployed from Git.
"""

from swarm.basics.errors import PermissionDenied
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.stacks_pb2 import Author, Release, ReleaseCheck
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.teams.admission import check_spec
from orchestrator.core.teams.sources import check_settings_of_teamless_push


def check_author_may_run_job(snapshot: Snapshot, rehearsal: Release, check: ReleaseCheck, job: ServiceSpec) -> None:
    """Raises PermissionDenied if the author of the check could not deploy the job that runs it."""
    source = (snapshot.table(kinds.SOURCE).by_name(rehearsal.stack) or Source()).spec
    if check.HasField("author"):
        author, why = check.author, "which stored it"
    elif check in rehearsal.policy.checks:
        return  # it came with the rehearsal's own files, and those were checked against the rights of their deployer
    else:
        team = snapshot.teams.owner_of(rehearsal.stack)
        author = Author(team=team.spec.name) if team else Author(is_push=bool(source.url))
        why = "because an earlier version stored it without its author"
    try:
        if author.team:
            check_spec(snapshot, [author.team], kinds.SERVICE, job)
        elif author.is_push:
            check_settings_of_teamless_push(
                Source(spec=SourceSpec(name=rehearsal.stack, allowed=source.allowed)), [job.task]
            )
    except PermissionDenied as error:
        whose = f"team {author.team}" if author.team else "a Git push"
        raise PermissionDenied(
            f"the release check of service {check.service} has only the rights of {whose}, {why}: {error}; "
            "or replace the stored check, by deploying files with an `x-release` of your own"
        ) from error
