"""The rights and the access of users in words. A membership is `shop` or `shop:deploy`, or `shop:view`."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.v1.users_pb2 import Access, Credential, Membership, Rights, User

from orchestrator.wording import words

TEAM = "TEAM[:view]"


def change_teams(rights: Rights, added: Iterable[str], flag: str, removed: Iterable[str] = ()) -> None:
    """Adds teams to a user's rights, and removes others. Raises InvalidArgument."""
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
    teams = [f"{each.team}:{'deploy' if each.deploy else 'view'}" for each in rights.teams]
    roles = [role for role, is_held in (("admin", rights.admin), ("viewer", rights.viewer)) if is_held]
    return [*roles, *teams]


def existing_user_warning(name: str) -> str:
    """For a request that gives rights, and so looks as if it were meant to create the user."""
    return f'user "{name}" exists already, so this gives access to that account; for somebody else, choose another name'


def rights_of(user: User) -> str:
    return ", ".join([*described(user.spec.rights), *(f"group {group}" for group in user.account.groups)]) or "none"


def type_word(type_: Credential.Type.ValueType) -> str:
    return Credential.Type.Name(type_).lower()


class LoginStatus(NamedTuple):
    """How a user can get in now. Both texts are empty if that is unknown."""

    ways: str = ""
    last_login: str = ""
    is_locked_out: bool = False


def login_status_of(user: User, by_id: Mapping[str, Access] | None, now: float) -> LoginStatus:
    if by_id is None:
        return LoginStatus()
    access = by_id.get(user.id, Access())
    last_login = words.ago(now - seconds_of(access.last_login_at)) if access.HasField("last_login_at") else "-"
    if user.spec.disabled:
        return LoginStatus("disabled", last_login, is_locked_out=True)
    ways = [type_word(each) for each in access.valid if each != Credential.JOB]
    if user.HasField("account"):
        ways.append("provider")
    if user.spec.jobs.issuer:
        ways.append("CI jobs")
    if ways:
        return LoginStatus(", ".join(ways), last_login)
    return LoginStatus(
        f"{type_word(access.expired)} expired" if access.expired else "none", last_login, is_locked_out=True
    )


def when(moment: Timestamp) -> str:
    return f"{moment.ToDatetime():%Y-%m-%d %H:%M} UTC"
