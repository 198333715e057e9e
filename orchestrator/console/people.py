"""Reads teams and users."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarm.specs.teams.ownership import owns_name
from swarm.v1.control_pb2 import ServiceSummary
from swarm.v1.teams_pb2 import ListTeamUsageRequest, TeamSpec, TeamUsage
from swarm.v1.users_pb2 import Access, Credential, ListCredentialsRequest, User

from orchestrator.client.objects import get_object, list_objects
from orchestrator.client.teams import list_teams
from orchestrator.client.users import list_access
from orchestrator.console.curve import Curves
from orchestrator.console.health import Health
from orchestrator.console.reading import CurveReader, Managers, has_leader, read_health, read_services


@dataclass(frozen=True)
class Users:
    users: Sequence[User]
    access: Mapping[str, Access] | None  # by user id; None: unknown
    teams: Sequence[TeamSpec]
    now: float


@dataclass(frozen=True)
class Teams:
    teams: Sequence[TeamSpec]
    services: Sequence[ServiceSummary]
    health: Health


@dataclass(frozen=True)
class TeamDetails:
    spec: TeamSpec
    services: Sequence[ServiceSummary]
    health: Health
    curves: Curves
    usage: TeamUsage | None  # None: the managers have no leader
    users: Users | None  # only administrators see users


def read_teams(connections: Managers) -> Teams:
    managers = connections.control
    return Teams(list_teams(managers), read_services(managers), read_health(connections))


def read_team(connections: Managers, reference: str, curves: CurveReader, now: float) -> TeamDetails:
    """Reads what a team's page shows. Raises NotFound."""
    managers = connections.control
    spec = get_object(managers, "team", reference).spec
    services = [each for each in read_services(managers) if owns_name(spec, each.service.spec.name)]
    users = read_users(connections, now) if connections.rights.may_open("users") else None
    health, usage = read_health(connections), _read_usage(connections, spec.name)
    return TeamDetails(spec, services, health, curves.read(managers, now), usage, users)


def _read_usage(connections: Managers, team: str) -> TeamUsage | None:
    if not has_leader(connections):
        return None
    request = ListTeamUsageRequest(references=[team])
    return connections.overview.call(lambda stub: stub.ListTeamUsage, request).teams[0]


def read_users(connections: Managers, now: float) -> Users:
    access = list_access(connections.users) if has_leader(connections) else None
    return Users(list_objects(connections.control, "user"), access, list_teams(connections.control), now)


def read_user(connections: Managers, reference: str) -> tuple[User, Sequence[Credential]]:
    """Reads a user and the user's credentials. Raises NotFound."""
    user = get_object(connections.control, "user", reference)
    request = ListCredentialsRequest(user=user.id)
    return user, connections.users.call(lambda stub: stub.ListCredentials, request).credentials
