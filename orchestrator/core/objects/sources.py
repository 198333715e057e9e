"""Checks a source against the state of the swarm.

A *source* names the Git repository or the image tags that a stack *follows*: the swarm deploys their new versions by
itself."""

from swarm.basics.errors import FailedPrecondition, InvalidArgument, ResourceExhausted
from swarm.v1.sources_pb2 import Source, SourceSpec

from orchestrator.core.images.tags import services_by_followed_tag
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.teams.builds import checked_build_memory_limit
from orchestrator.core.teams.sources import owning_team_id
from orchestrator.validation.capacity import MAX_SOURCES


def set_owning_team(snapshot: Snapshot, source: Source) -> None:
    source.team_id = owning_team_id(snapshot, source.spec.name)


def check_new(snapshot: Snapshot, spec: SourceSpec) -> None:
    """Checks a new source: the limit on sources, its team's permissions, and that the services with followed tags exist."""
    team_id = owning_team_id(snapshot, spec.name)
    if sum(each.team_id == team_id for each in snapshot.table(kinds.SOURCE)) >= MAX_SOURCES:
        raise ResourceExhausted(f"the limit of {MAX_SOURCES} sources is reached; remove one with `swarmctl source rm`")
    _check_team_allows_source(snapshot, spec)
    _check_has_tags_to_follow(snapshot, spec)


def check_update(snapshot: Snapshot, stored: SourceSpec, spec: SourceSpec) -> None:
    """Checks a changed source: its URL must stay, its team must allow it, and the services with followed tags must exist."""
    if stored.url not in ("", spec.url):
        raise FailedPrecondition(
            f'stack "{spec.name}" already follows {stored.url}; remove that source first: swarmctl source rm {spec.name}'
        )
    if (spec.allowed, spec.build_memory_bytes) != (stored.allowed, stored.build_memory_bytes):
        _check_team_allows_source(snapshot, spec)
    if spec.images.services != stored.images.services or not stored.HasField("images"):
        _check_has_tags_to_follow(snapshot, spec)


def _check_has_tags_to_follow(snapshot: Snapshot, spec: SourceSpec) -> None:
    if not spec.HasField("images"):
        return
    names = {
        service.spec.name for services in services_by_followed_tag(snapshot, spec).values() for service in services
    }
    for name in spec.images.services:
        if f"{spec.name}_{name}" not in names:
            raise FailedPrecondition(
                f'stack "{spec.name}" has no service "{name}" whose image is a tag in a registry; '
                "deploy that service first, or name another service"
            )
    if not names:
        raise FailedPrecondition(
            f'stack "{spec.name}" has no service whose image is a tag in a registry; deploy one first'
        )


def _check_team_allows_source(snapshot: Snapshot, spec: SourceSpec) -> None:
    if (team := snapshot.teams.owner_of(spec.name)) is None:
        return
    if spec.allowed:
        raise InvalidArgument(
            f'allowed: stack "{spec.name}" belongs to a team, so it gets its rights from the team and not from its source; '
            "grant them with `swarmctl team update --allow-add`"
        )
    checked_build_memory_limit(snapshot, team.spec, spec.build_memory_bytes, "--build-memory")
