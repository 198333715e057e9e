"""Finds the teams that a user can see, and which one owns a name."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from swarm.specs.teams.ownership import owns_name
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.client.objects import list_objects

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller


def list_teams(managers: Caller[ControlStub]) -> list[TeamSpec]:
    return [team.spec for team in list_objects(managers, "team")]


def owner_of(teams: Iterable[TeamSpec], name: str) -> str:
    """The name of the team. Empty if none owns the name."""
    return next((team.name for team in teams if owns_name(team, name)), "")
