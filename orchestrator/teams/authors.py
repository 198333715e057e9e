"""A stored check runs in the rehearsals of other users, but never with more rights than its author has."""

from __future__ import annotations

from swarm.errors import PermissionDenied
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.stacks_pb2 import ReleaseCheck
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.store import Snapshot, kinds
from orchestrator.teams.admission import check_spec
from orchestrator.teams.sources import check_pushed_settings


def check_author(snapshot: Snapshot, stack: str, check: ReleaseCheck, job: ServiceSpec) -> None:
    """Raises PermissionDenied if the author of the check could not deploy the job that runs it."""
    author = check.author
    try:
        if author.team:
            check_spec(snapshot, [author.team], kinds.SERVICE, job)
        elif author.is_push:
            source = snapshot.table(kinds.SOURCE).by_name(stack) or Source()
            check_pushed_settings(Source(spec=SourceSpec(name=stack, allowed=source.spec.allowed)), [job.task])
    except PermissionDenied as error:
        whose = f"team {author.team}" if author.team else "a push"
        raise PermissionDenied(
            f"the check of {check.service} has only the rights of {whose}, which stored it: {error}; "
            "or deploy files with an `x-release` of your own"
        ) from error
