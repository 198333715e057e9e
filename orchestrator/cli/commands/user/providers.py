"""`swarmctl provider`: the OpenID Connect providers at which users log in."""

from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Annotated, Any

import typer
from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.specs.syntax.quantities import duration
from swarm.v1.control_pb2 import RemoveRequest
from swarm.v1.users_pb2 import CheckProviderRequest, IdentityProviderSpec
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.cli import completion
from orchestrator.cli.commands.user.objects import AcceptsLockout, LoginChanges, LoginCommands, confirm_lockout
from orchestrator.cli.flags.text_files import read_text
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import for_each, session
from orchestrator.cli.objects.generic import NewFlags
from orchestrator.client.lockout import lockout_warnings
from orchestrator.wording.users import TEAM, change_teams


class ProviderCommands(LoginCommands):
    def new(self, context: typer.Context, name: str, options: NewFlags, spec: Any) -> Any:
        """Creates a provider, and checks it.

        A failed check only warns, because the provider may be a service that is not deployed yet."""
        made = super().new(context, name, options, spec)
        with suppress(SwarmError):  # the provider is stored, so the command has done its work
            request = CheckProviderRequest(reference=made.id)
            if problem := session(context).managers(UsersStub).call(lambda stub: stub.CheckProvider, request).problem:
                output.note(f"Warning: nobody can log in yet: {problem}")
        return made


PROVIDERS = ProviderCommands("provider", {"ISSUER": lambda provider: provider.spec.issuer})


def _secret(flag: str, file: str) -> str:
    secret = read_text(file).strip() if file else ""
    if file and not secret:
        raise InvalidArgument(f"{flag} {file} is empty; put the secret into it")
    return secret


@dataclass
class ProviderFlags:
    client_id: Annotated[str, typer.Option("--client-id", metavar="ID", help="The swarm's client at the provider")] = ""
    client_secret_file: Annotated[
        str, typer.Option("--client-secret-file", metavar="FILE|-", help="The client's secret, if it has one")
    ] = ""
    device_client_id: Annotated[
        str,
        typer.Option("--device-client-id", metavar="ID", help="The client for `user login --device`, if it differs"),
    ] = ""
    device_client_secret_file: Annotated[
        str, typer.Option("--device-client-secret-file", metavar="FILE|-", help="That client's secret, if it has one")
    ] = ""
    callback_host: Annotated[
        str,
        typer.Option("--callback-host", metavar="HOST", help="In the redirect URI: 127.0.0.1 (default) or localhost"),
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
    def _secrets(self) -> IdentityProviderSpec:
        """The client secrets from their files. Standard input can be read only once."""
        return IdentityProviderSpec(
            client_secret=_secret("--client-secret-file", self.client_secret_file),
            device_client_secret=_secret("--device-client-secret-file", self.device_client_secret_file),
        )

    def apply(self, spec: IdentityProviderSpec) -> None:
        spec.MergeFrom(
            IdentityProviderSpec(client_id=self.client_id, groups_claim=self.groups_claim, name_claim=self.name_claim)
        )
        spec.MergeFrom(IdentityProviderSpec(device_client_id=self.device_client_id, callback_host=self.callback_host))
        spec.MergeFrom(self._secrets)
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
class UpdateFlags(ProviderFlags, LoginChanges):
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


def rm(
    context: typer.Context,
    references: Annotated[
        list[str],
        typer.Argument(metavar="PROVIDER…", help="Names or ids", autocompletion=completion.names_of("provider")),
    ],
    *,
    yes: AcceptsLockout = False,
) -> None:
    managers = session(context).control()

    def remove(reference: str) -> None:
        provider = PROVIDERS.get(managers, reference)
        confirm_lockout(lockout_warnings(session(context), "provider", provider.spec.name, None), yes=yes)
        managers.call(lambda stub: stub.RemoveObject, RemoveRequest(kind="provider", reference=provider.id))
        output.line(reference)

    for_each(references, remove)


create, update = PROVIDERS.create(CreateFlags, _spec), PROVIDERS.update(UpdateFlags, _change)
ls, inspect = PROVIDERS.ls(), PROVIDERS.inspect()
