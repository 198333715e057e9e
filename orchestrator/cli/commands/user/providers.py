"""`swarmctl provider`: the OpenID Connect providers at which users log in."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Annotated

import typer
from swarm.errors import InvalidArgument
from swarm.specs.quantities import duration
from swarm.v1.users_pb2 import IdentityProviderSpec

from orchestrator.cli.commands.user.objects import LoginCommands
from orchestrator.cli.commands.user.rights import TEAM, change_teams
from orchestrator.cli.generic import ChangeFlags, NewFlags
from orchestrator.cli.text_files import read_text

PROVIDERS = LoginCommands("provider", {"ISSUER": lambda provider: provider.spec.issuer})


@dataclass
class ProviderFlags:
    client_id: Annotated[str, typer.Option("--client-id", metavar="ID", help="The swarm's client at the provider")] = ""
    client_secret_file: Annotated[
        str, typer.Option("--client-secret-file", metavar="FILE|-", help="The client's secret, if it has one")
    ] = ""
    group: Annotated[
        list[str] | None, typer.Option("--group", metavar=f"GROUP={TEAM}", help="Add a group's users to a team")
    ] = None
    admin_group: Annotated[
        list[str] | None, typer.Option("--admin-group", metavar="GROUP", help="Make a group's users administrators")
    ] = None
    scope: Annotated[
        list[str] | None, typer.Option("--scope", metavar="SCOPE", help="The scopes besides openid, profile and email")
    ] = None
    groups_claim: Annotated[
        str, typer.Option("--groups-claim", metavar="NAME", help="Claim with a user's groups (default: groups)")
    ] = ""
    name_claim: Annotated[
        str,
        typer.Option("--name-claim", metavar="NAME", help="Claim that names new users (default: preferred_username)"),
    ] = ""
    session_duration: Annotated[
        str, typer.Option("--session-duration", metavar="DURATION", help="Time until the next login (default: 24h)")
    ] = ""
    issuer_ca: Annotated[str, typer.Option("--issuer-ca", metavar="FILE", help="CA of the provider's HTTPS server")] = (
        ""
    )

    @cached_property
    def _secret(self) -> str:
        """Standard input can be read only once."""
        secret = read_text(self.client_secret_file).strip()
        if not secret:
            raise InvalidArgument(f"--client-secret-file {self.client_secret_file} is empty; put the secret into it")
        return secret

    def apply(self, spec: IdentityProviderSpec) -> None:
        spec.MergeFrom(
            IdentityProviderSpec(client_id=self.client_id, groups_claim=self.groups_claim, name_claim=self.name_claim)
        )
        if self.client_secret_file:
            spec.client_secret = self._secret
        if self.issuer_ca:
            spec.ca_pem = read_text(self.issuer_ca)
        if self.scope:
            spec.scopes[:] = " ".join(self.scope).split()
        if self.session_duration:
            spec.session_duration.CopyFrom(duration(self.session_duration, "--session-duration"))
        for word in self.group or ():
            group, _, team = word.rpartition("=")  # the names of LDAP groups contain =
            if not group:
                raise InvalidArgument(f"--group {word!r} is not GROUP=TEAM, as in developers=shop")
            change_teams(spec.groups[group], [team], "--group")
        for group in self.admin_group or ():
            spec.groups[group].admin = True


@dataclass
class CreateFlags(ProviderFlags, NewFlags):
    issuer: Annotated[str, typer.Option("--issuer", metavar="URL", help="The provider's issuer URL")] = ""


@dataclass
class UpdateFlags(ProviderFlags, ChangeFlags):
    group_rm: Annotated[
        list[str] | None, typer.Option("--group-rm", metavar="GROUP", help="Remove all rights of a group")
    ] = None


def _spec(flags: CreateFlags) -> IdentityProviderSpec:
    spec = IdentityProviderSpec(issuer=flags.issuer)
    flags.apply(spec)
    return spec


def _change(spec: IdentityProviderSpec, flags: UpdateFlags) -> None:
    for group in dict.fromkeys(flags.group_rm or ()):
        if group not in spec.groups:
            raise InvalidArgument(
                f"--group-rm {group!r}: the mapped groups are: {', '.join(sorted(spec.groups)) or 'none'}"
            )
        del spec.groups[group]
    flags.apply(spec)


create, update = PROVIDERS.create(CreateFlags, _spec), PROVIDERS.update(UpdateFlags, _change)
ls, inspect, rm = PROVIDERS.ls(), PROVIDERS.inspect(), PROVIDERS.rm()
