"""Checks the specs of users and identity providers. Each check raises a SwarmError. Pure."""

import re
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import urlsplit

from swarm.basics.errors import InUse, InvalidArgument, NotFound
from swarm.basics.names import some_of
from swarm.identity.keys import ders_of
from swarm.specs.syntax.checks import check_count, check_duration, check_text, in_field
from swarm.text.advice import swarmctl
from swarm.v1.teams_pb2 import Team
from swarm.v1.users_pb2 import IdentityProviderSpec, Rights, UserSpec

from orchestrator.core.identity.authority import MAX_CA_BYTES
from orchestrator.core.identity.users.credentials import IDLE_TIMEOUT
from orchestrator.core.store import Snapshot, kinds
from orchestrator.validation.users import check_rights

MAX_ENTRIES = 500  # teams, groups, scopes or claims
_SAME_FOR_ALL_JOBS = ("iss", "aud")


def check_user_spec(spec: UserSpec) -> None:
    check_rights(spec.rights)
    if not spec.HasField("jobs"):
        return
    _check_issuer_url_and_ca("--job-issuer", spec.jobs.issuer, spec.jobs.ca_pem)
    check_count("--job-claim", len(spec.jobs.claims), MAX_ENTRIES)
    for text in (*spec.jobs.claims, *spec.jobs.claims.values()):
        check_text("--job-claim", text, empty=False)
    if not any(value.strip("*") for name, value in spec.jobs.claims.items() if name not in _SAME_FOR_ALL_JOBS):
        raise InvalidArgument(
            "--job-claim: with these claims, every job of this issuer could log in as this user; add a claim that "
            "identifies your repository, as in repository_id=1234"
        )


def check_provider_spec(spec: IdentityProviderSpec) -> None:
    _check_issuer_url_and_ca("--issuer", spec.issuer, spec.ca_pem)
    check_text("--client-id", spec.client_id, empty=False)
    check_text("--device-client-id", spec.device_client_id)
    if spec.device_client_secret and not spec.device_client_id:
        raise InvalidArgument("--device-client-secret-file: name its client with --device-client-id")
    if spec.callback_host not in ("", "127.0.0.1", "localhost"):
        raise InvalidArgument("--callback-host: write 127.0.0.1 or localhost")
    for flag, texts in (("--scope", spec.scopes), ("--group", spec.groups)):
        check_count(flag, len(texts), MAX_ENTRIES)
        for text in texts:
            check_text(flag, text, empty=False)
    if spec.HasField("session_duration"):
        check_duration("--session-duration", spec.session_duration, minimum=60.0, maximum=IDLE_TIMEOUT)


def is_secure_url(url: str) -> bool:
    """Whether the URL is well-formed, has no user name or password, and uses HTTPS, or HTTP to localhost."""
    with suppress(ValueError):
        parts = urlsplit(url)
        is_local = parts.scheme == "http" and parts.hostname in ("127.0.0.1", "::1", "localhost")
        is_plain = (
            re.fullmatch(r"[!-~]{1,2000}", url) and parts.hostname and "@" not in parts.netloc and parts.port != 0
        )
        return bool(is_plain) and (parts.scheme == "https" or is_local)
    return False


def _check_issuer_url_and_ca(flag: str, issuer: str, ca_pem: str) -> None:
    if not is_secure_url(issuer) or "?" in issuer or "#" in issuer:
        raise InvalidArgument(
            f"{flag}: write the issuer's URL with HTTPS and without @, ? or #, as in https://login.example.com"
        )
    if len(ca_pem) > MAX_CA_BYTES:
        raise InvalidArgument(f"{flag}-ca: the file has more than {MAX_CA_BYTES} bytes; give only the issuer's CA")
    if ca_pem:
        with in_field(f"{flag}-ca"):
            ders_of(ca_pem.encode())


def check_provider_update(snapshot: Snapshot, old: IdentityProviderSpec, new: IdentityProviderSpec) -> None:
    if old.issuer != new.issuer:
        raise InvalidArgument("--issuer: the issuer of an existing provider cannot change; create another provider")
    check_teams_exist(snapshot, new)


def check_teams_exist(snapshot: Snapshot, spec: UserSpec | IdentityProviderSpec) -> None:
    for team in sorted(_granted_teams(spec)):
        if snapshot.table(kinds.TEAM).by_name(team) is None:
            raise NotFound(f"team {team[:80]!r} was not found; `swarmctl team ls` lists the teams")


def check_team_has_no_users_or_groups(snapshot: Snapshot, team: Team) -> None:
    """Raises InUse if users or groups belong to the team, because a later team of the same name would inherit them."""
    name = team.spec.name
    if users := sorted(each.spec.name for each in snapshot.table(kinds.USER) if name in _granted_teams(each.spec)):
        raise InUse(
            f'team "{name}" has members ({some_of(users)}); run `swarmctl user update --team-rm {name} USER` first'
        )
    for provider in snapshot.table(kinds.PROVIDER):
        if name in _granted_teams(provider.spec):
            raise InUse(
                f'a group of identity provider "{provider.spec.name}" is mapped to team "{name}"; '
                f"run `{_command_to_unmap_team(provider.spec, name)}` first"
            )


def _command_to_unmap_team(spec: IdentityProviderSpec, team: str) -> str:
    """The command that removes the team from the groups of a provider.

    `--group-rm` removes all rights of a group, so the command grants the other ones again."""
    groups = sorted(group for group, rights in spec.groups.items() if any(each.team == team for each in rights.teams))
    kept = [
        f"{group}={each.team}{'' if each.deploy else ':view'}"
        for group in groups
        for each in spec.groups[group].teams
        if each.team != team
    ]
    admins = [group for group in groups if spec.groups[group].admin]
    return swarmctl("provider update --group-rm {} --group {} --admin-group {} {}", groups, kept, admins, spec.name)


def _granted_teams(spec: UserSpec | IdentityProviderSpec) -> set[str]:
    rights: Iterable[Rights] = [spec.rights] if isinstance(spec, UserSpec) else spec.groups.values()
    return {membership.team for each in rights for membership in each.teams}
