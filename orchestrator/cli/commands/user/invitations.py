"""`swarmctl user invite | token | address | sessions | revoke`: administrators let users in, and end their sessions."""

import shlex
from dataclasses import dataclass, replace
from typing import Annotated

import typer
from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import AlreadyExists
from swarm.specs.https.console import login_link
from swarm.specs.syntax.checks import check_duration
from swarm.specs.syntax.quantities import duration
from swarm.v1 import users_pb2 as users
from swarm.v1.types_pb2 import Cluster
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.cli import completion
from orchestrator.cli.commands.user.objects import AcceptsLockout, confirm_lockout
from orchestrator.cli.commands.user.users import USERS, RightsFlags
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.invocation import session
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import lab_ports
from orchestrator.client.lockout import revocation_warnings
from orchestrator.client.login.addresses import LoginAddress
from orchestrator.client.session import Session
from orchestrator.client.users import find_user, login_address
from orchestrator.wording import words
from orchestrator.wording.users import existing_user_warning, type_word, when

UserName = Annotated[str, typer.Argument(metavar="USER", help="Name", autocompletion=completion.names_of("user"))]
Addresses = Annotated[
    list[str] | None,
    typer.Option("--address", metavar="HOST", help="Where users reach a manager (default: all known addresses)"),
]


@dataclass
class InviteFlags(RightsFlags):
    expires: Annotated[
        str, typer.Option("--expires", metavar="DURATION", help="How long it is valid, as in 12h or 30d")
    ] = ""
    address: Addresses = None
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print only the word for `user login`")] = False


@takes(InviteFlags)
def invite(context: typer.Context, name: UserName, *, options: InviteFlags) -> None:
    """Create a user, and print an invitation. It works once, within 3 days.

    For a user that exists, give only the name. Example: swarmctl user invite ann --team shop"""
    invitation, expires_at, cluster = _invite(context, name, options, reusable=False)
    if options.quiet:
        output.line(str(invitation))
        return
    output.line(f"Send this command to {name}. It works once, and expires {when(expires_at)}:\n")
    output.line(f"    swarmctl user login {shlex.quote(str(invitation))}\n")
    if domain := cluster.spec.console.domain:
        output.line("Or use it for the console instead, with this link:\n")
        output.line(f"    {login_link(lab_ports.with_port(domain), invitation.token)}\n")


@takes(InviteFlags)
def token(context: typer.Context, name: UserName, *, options: InviteFlags) -> None:
    """Create a user, and print a token for CI. It works any number of times, for 90 days.

    For a user that exists, give only the name. Example: swarmctl user token shop-ci --team shop"""
    invitation, expires_at, _ = _invite(context, name, options, reusable=True)
    output.line(str(invitation))
    if not options.quiet:
        output.note(f"Store it as a secret in CI. It expires {when(expires_at)}. A job runs:")
        output.note('  echo "$SWARM_TOKEN" | swarmctl user login -')


def address(context: typer.Context, address: Addresses = None) -> None:
    """Print the address for logins with OIDC. It is no secret."""
    found, cluster = login_address(session(context), address)
    output.line(str(found))
    output.note("Users of an identity provider run: swarmctl user login ADDRESS")
    output.note(f"CI jobs add --job-token, with a token for the audience {cluster.id}")


def _invite(
    context: typer.Context, name: str, options: InviteFlags, *, reusable: bool
) -> tuple[LoginAddress, Timestamp, Cluster]:
    request = users.InviteRequest(user=name, reusable=reusable)
    if options.expires:
        request.validity.CopyFrom(duration(options.expires, "--expires"))
        check_duration("--expires", request.validity, minimum=1.0)  # before the user is created
    client = session(context)
    found, cluster = login_address(client, options.address)
    _ensure_user(context, client, name, options)
    response = client.managers(UsersStub).call(lambda stub: stub.Invite, request)
    return replace(found, token=response.token), response.expires_at, cluster


def _ensure_user(context: typer.Context, client: Session, name: str, options: InviteFlags) -> None:
    user, has_rights = find_user(client, name), options.team or options.admin or options.viewer
    if user is None:
        USERS.new(context, name, options, options.spec())
    elif options.label or (has_rights and options.spec().rights != user.spec.rights):
        raise AlreadyExists(
            f'user "{name}" exists with other settings; give only the name, or run `swarmctl user update`'
        )
    elif has_rights:
        output.alert("Warning", existing_user_warning(name))


@takes(output.ListOptions)
def sessions(context: typer.Context, name: UserName, *, options: output.ListOptions) -> None:
    """List a user's sessions, invitations and tokens."""
    request = users.ListCredentialsRequest(user=name)
    output.print_list(
        options,
        ("ID", "TYPE", "CREATED", "EXPIRES"),
        session(context).managers(UsersStub).call(lambda stub: stub.ListCredentials, request).credentials,
        row=lambda each: (
            words.short_id(each.id, options.no_trunc),
            type_word(each.type),
            words.ago(output.since(each.meta.created_at)),
            when(each.expires_at),
        ),
        identity=lambda each: words.short_id(each.id, options.no_trunc),
        document=as_json,
    )


def revoke(
    context: typer.Context,
    name: UserName,
    identity: Annotated[str, typer.Argument(metavar="[ID]", help="From `user sessions`; default: all")] = "",
    *,
    yes: AcceptsLockout = False,
) -> None:
    """End a user's sessions, invitations and tokens."""
    user = USERS.get(session(context).control(), name)
    confirm_lockout(revocation_warnings(session(context), user, identity), yes=yes)
    request = users.RevokeCredentialsRequest(user=name, id=identity)
    session(context).managers(UsersStub).call(lambda stub: stub.RevokeCredentials, request)
    output.line(identity or name)
