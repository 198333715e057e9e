"""Rights as users write and read them: `shop` or `shop:deploy`, and `shop:view`."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.errors import InvalidArgument
from swarm.v1.users_pb2 import Membership, Rights

TEAM = "TEAM[:view]"


def change_teams(rights: Rights, added: Iterable[str], flag: str, removed: Iterable[str] = ()) -> None:
    """Raises InvalidArgument."""
    teams = {each.team: each.deploy for each in rights.teams}
    for team in dict.fromkeys(removed):
        if teams.pop(team, None) is None:  # a mistyped name would leave the right in place
            raise InvalidArgument(f"--team-rm {team!r}: the user's own teams are: {', '.join(teams) or 'none'}")
    for word in added:
        team, colon, right = word.partition(":")
        if not team or (colon and right not in ("view", "deploy")):
            raise InvalidArgument(f"{flag} {word!r} is no membership; write TEAM to deploy, or TEAM:view")
        teams[team] = right != "view"
    del rights.teams[:]
    rights.teams.extend(Membership(team=team, deploy=deploy) for team, deploy in sorted(teams.items()))


def described(rights: Rights) -> list[str]:
    return ["admin"] * rights.admin + [f"{each.team}:{'deploy' if each.deploy else 'view'}" for each in rights.teams]
