"""Describes why a team member may not write something (an *obstacle*), and builds the error for it.

The error first says what the member can do. It names a command for administrators only if that command would help.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from swarm.basics.errors import PermissionDenied
from swarm.specs.teams.ownership import who_can
from swarm.v1.teams_pb2 import TeamSpec

MAX_NAMED = 15  # obstacles in one refusal


class Obstacle(NamedTuple):
    problem: str
    advice_for_member: str = ""  # what the member can do
    flags: str = ""  # of `team update`, if an administrator can allow it
    subject: str = ""  # where the problem is, as in `service "web"`
    name: str = ""  # set if the problem is that the team does not own this name

    def __str__(self) -> str:
        where = f"{self.subject}: " if self.subject else ""
        return f"{where}{self.problem}; {self.advice_for_member}" if self.advice_for_member else where + self.problem


def with_subject(subject: str, obstacles: Iterable[Obstacle]) -> Iterator[Obstacle]:
    """Yields the obstacles with `subject`, such as `service "web"`, before their own subject."""
    for each in obstacles:
        yield each._replace(subject=f"{subject}: {each.subject}" if each.subject else subject)


def describe_with_advice(team: TeamSpec, obstacle: Obstacle) -> str:
    """One obstacle as a sentence, with the command for administrators."""
    if not obstacle.flags:
        return str(obstacle)
    separator = ", or " if obstacle.advice_for_member else "; "
    return f"{obstacle}{separator}{who_can(team.name, obstacle.flags)}"


def raise_if_obstacles(team: TeamSpec, obstacles: Iterable[Obstacle]) -> None:
    """Raises PermissionDenied with the obstacles, if there are any."""
    if found := list(obstacles):
        raise error_for_obstacles(team, found)


def error_for_obstacles(team: TeamSpec, obstacles: Sequence[Obstacle]) -> PermissionDenied:
    """The error that lists the obstacles, and names each problem once."""
    distinct: dict[str, Obstacle] = {}
    for each in obstacles:
        distinct.setdefault(each.problem, each)
    named = list(distinct.values())[:MAX_NAMED]
    if len(named) == 1:
        return PermissionDenied(describe_with_advice(team, named[0]))
    lines = [f"team {team.name} cannot deploy this, for {len(distinct)} reasons:", *(f"- {each}" for each in named)]
    if len(distinct) > len(named):
        lines.append(f"- and {len(distinct) - len(named)} more")
    if flags := " ".join(dict.fromkeys(each.flags for each in named if each.flags)):
        which = "it" if all(each.flags for each in distinct.values()) else "some of it"
        lines.append(f"Or an administrator can allow {which}: swarmctl team update {flags} {team.name}")
    return PermissionDenied("\n".join(lines))
