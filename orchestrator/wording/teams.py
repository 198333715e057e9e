"""The quotas and limits of a team in words."""

from collections.abc import Iterator

from swarm.specs.teams.egress import METADATA
from swarm.specs.teams.limits import LIMITS
from swarm.specs.teams.quotas import MEASURES
from swarm.v1.teams_pb2 import TeamUsage

_NONE = "none"


def usage_rows(team: TeamUsage) -> Iterator[tuple[str, str, str]]:
    """The resource, its use and its limit. Only quotas have a use."""
    for field, measure in MEASURES.items():
        quota = getattr(team.quota, field)
        yield measure.noun, measure.show(getattr(team.used, field)), measure.show(quota) if quota else _NONE
    for field, limit in LIMITS.items():
        amount = getattr(team.limits, field)
        yield limit.noun, "", limit.show(amount) if amount else _NONE
    yield "private networks", "", "closed" if team.egress.closes_private else "open"
    for subnet in team.egress.denied:
        if subnet not in METADATA:
            yield f"egress to {subnet}", "", "denied"
    for destination in team.egress.allowed:
        yield f"egress to {destination}", "", "allowed"
