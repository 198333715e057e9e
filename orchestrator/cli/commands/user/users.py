"""`swarmctl user create | ls | inspect | update | rm`."""

import time
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.fields import assignments
from swarm.v1.control_pb2 import RemoveRequest
from swarm.v1.users_pb2 import User, UserSpec
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.cli import completion
from orchestrator.cli.commands.user.objects import AcceptsLockout, LoginChanges, LoginCommands, confirm_lockout
from orchestrator.cli.flags.text_files import read_text
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import FilterFlag, filters, for_each, reading, session
from orchestrator.cli.objects.generic import NewFlags
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.lockout import lockout_warnings
from orchestrator.client.objects import list_objects
from orchestrator.client.users import list_access
from orchestrator.wording.users import TEAM, change_teams, login_status_of, rights_of

_TEAMS = completion.names_of("team")


def _rights(user: User) -> str | Cell:
    return Cell("disabled", "red") if user.spec.disabled else rights_of(user)


USERS = LoginCommands("user", {"RIGHTS": _rights})


@dataclass
class RightsFlags(NewFlags):
    team: Annotated[
        list[str] | None,
        typer.Option("--team", metavar=TEAM, help="Let the user deploy in a team, or only view", autocompletion=_TEAMS),
    ] = None
    admin: Annotated[bool, typer.Option("--admin", help="Make the user an administrator: root on all hosts")] = False
    viewer: Annotated[bool, typer.Option("--viewer", help="Let the user view the whole swarm, and change nothing")] = (
        False
    )

    def spec(self) -> UserSpec:
        if not (self.team or self.admin or self.viewer):
            raise InvalidArgument("a new user needs rights; add --team TEAM, --viewer or --admin")
        spec = UserSpec()
        spec.rights.admin, spec.rights.viewer = self.admin, self.viewer
        change_teams(spec.rights, self.team or (), "--team")
        return spec


@dataclass
class JobFlags:
    job_issuer: Annotated[
        str | None,
        typer.Option(
            "--job-issuer", metavar="URL", help="Let CI jobs log in with this issuer's OIDC tokens; '' for none"
        ),
    ] = None
    job_claim: Annotated[
        list[str] | None,
        typer.Option("--job-claim", metavar="NAME=VALUE", help="The claims that a job must have; * matches any text"),
    ] = None
    job_issuer_ca: Annotated[
        str, typer.Option("--job-issuer-ca", metavar="FILE", help="CA of the issuer's HTTPS server")
    ] = ""

    def apply_jobs(self, spec: UserSpec) -> None:
        if self.job_issuer == "":
            spec.ClearField("jobs")
        elif self.job_issuer:
            spec.jobs.issuer = self.job_issuer
        if self.job_claim:
            spec.jobs.claims.clear()
            spec.jobs.claims.update(assignments(self.job_claim, "--job-claim"))
        if self.job_issuer_ca:
            spec.jobs.ca_pem = read_text(self.job_issuer_ca)


@dataclass
class CreateFlags(JobFlags, RightsFlags):
    def spec(self) -> UserSpec:
        spec = super().spec()
        self.apply_jobs(spec)
        return spec


@dataclass
class UpdateFlags(JobFlags, LoginChanges):
    team_add: Annotated[
        list[str] | None,
        typer.Option("--team-add", metavar=TEAM, help="Add or change a membership", autocompletion=_TEAMS),
    ] = None
    team_rm: Annotated[
        list[str] | None, typer.Option("--team-rm", metavar="TEAM", help="Remove a membership", autocompletion=_TEAMS)
    ] = None
    admin: Annotated[bool | None, typer.Option("--admin/--no-admin", help="Whether the user is an administrator")] = (
        None
    )
    viewer: Annotated[
        bool | None, typer.Option("--viewer/--no-viewer", help="Whether the user views the whole swarm")
    ] = None
    disable: Annotated[
        bool | None, typer.Option("--disable/--enable", help="Refuse all logins and calls of the user")
    ] = None


def _change(spec: UserSpec, flags: UpdateFlags) -> None:
    change_teams(spec.rights, flags.team_add or (), "--team-add", flags.team_rm or ())
    flags.apply_jobs(spec)
    if flags.admin is not None:
        spec.rights.admin = flags.admin
    if flags.viewer is not None:
        spec.rights.viewer = flags.viewer
    if flags.disable is not None:
        spec.disabled = flags.disable


@takes(output.SwarmListOptions)
def ls(context: typer.Context, filter_: FilterFlag = None, *, options: output.SwarmListOptions) -> None:
    """List users, with how they can log in now and when they last did."""
    wanted = filters(filter_)
    users = list_objects(reading(context, options.stale), "user", wanted)
    by_id = None if options.stale else list_access(session(context).managers(UsersStub))  # only the leader answers
    now = time.time()

    def access(user: User) -> Cell:
        standing = login_status_of(user, by_id, now)
        return Cell(standing.ways, "red" if standing.is_locked_out else "")

    columns = {
        "RIGHTS": _rights,
        "ACCESS": access,
        "LAST LOGIN": lambda user: login_status_of(user, by_id, now).last_login,
    }
    LoginCommands("user", columns).print_list(users, options)


def rm(
    context: typer.Context,
    users: Annotated[
        list[str], typer.Argument(metavar="USER…", help="Names or ids", autocompletion=completion.names_of("user"))
    ],
    *,
    force: Annotated[
        bool, typer.Option("--force", "-f", help="Forget users of an identity provider, so that they can log in anew")
    ] = False,
    yes: AcceptsLockout = False,
) -> None:
    """Remove users. Their sessions, tokens and open streams end.

    A user of an identity provider stays as a disabled user, because the provider could log them in again.
    """
    managers = session(context).control()

    def remove(reference: str) -> None:
        user = USERS.get(managers, reference)
        confirm_lockout(lockout_warnings(session(context), "user", user.spec.name, None), yes=yes)
        managers.call(lambda stub: stub.RemoveObject, RemoveRequest(kind="user", reference=user.id, force=force))
        output.line(reference)
        if user.HasField("account") and not force:
            output.note(
                f"{reference} stays as a disabled user, so that the identity provider cannot log them in again."
            )

    for_each(users, remove)


create, update = USERS.create(CreateFlags, CreateFlags.spec), USERS.update(UpdateFlags, _change)
inspect = USERS.inspect()
