"""`swarmctl login | logout | registry ls`: the swarm's registry credentials, one set for each registry.

All nodes use them to pull, push and build. No command shows a password.
"""

import sys
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import AlreadyExists, InvalidArgument, NotFound
from swarm.basics.packing import packed, unpacked
from swarm.specs.images.registries import PUBLIC_REGISTRY, registry_name
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.cli import completion
from orchestrator.cli.flags.text_files import read_password
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import SwarmListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import FilterFlag, Managers, filters, for_each, reading, session
from orchestrator.cli.objects.generic import ObjectCommands
from orchestrator.cli.progress.flags import CHECK_TIMEOUT
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.calls import listed, retry_conflicts
from orchestrator.wording import words

LOGINS = ObjectCommands("login")


@dataclass
class LoginFlags:
    username: Annotated[str | None, typer.Option("--username", "-u", metavar="USER", help="User name")] = None
    password: Annotated[
        str | None,
        typer.Option(
            "--password",
            "-p",
            help="Password or token; other users of this host can see it, so prefer --password-stdin",
        ),
    ] = None
    password_stdin: Annotated[bool, typer.Option("--password-stdin", help="Read the password from stdin")] = False
    no_check: Annotated[
        bool, typer.Option("--no-check", help="Store the credentials even if the managers cannot reach the registry")
    ] = False


@takes(LoginFlags)
def login(
    context: typer.Context,
    registry: Annotated[str, typer.Argument(metavar="[REGISTRY]", help="HOST[:PORT]")] = PUBLIC_REGISTRY,
    *,
    options: LoginFlags,
) -> None:
    """Log the whole swarm in to a registry.

    All nodes then use these credentials for images of the registry. The default REGISTRY is Docker Hub. Members of teams
    may then use only those of its images that their team owns or is allowed, and Docker Hub's official ones.
    """
    if registry.startswith("swarm://"):
        raise InvalidArgument("this address is that of a swarm, not of a registry; give it to `swarmctl user login`")
    username, password = credentials(options)
    wanted = LoginSpec(name=registry_name(registry), username=username, password=password)
    managers = session(context).control()
    if not options.no_check:
        managers.call(lambda stub: stub.CheckLogin, wanted, timeout=CHECK_TIMEOUT)
    retry_conflicts(lambda: store(managers, wanted), AlreadyExists, NotFound)
    output.line("Login Succeeded")


def credentials(options: LoginFlags) -> tuple[str, str]:
    """User name and password, from the flags, stdin or the user. Raises InvalidArgument."""
    username, password = options.username, options.password
    if options.password_stdin:
        if password is not None:
            raise InvalidArgument("--password and --password-stdin exclude each other")
        if username is None:
            raise InvalidArgument("--password-stdin needs the user name as well; give it with --username")
        password = read_password()
    elif password is not None:
        output.note("Warning: a password in a command line is not safe; use --password-stdin.")
    elif not sys.stdin.isatty():
        raise InvalidArgument("there is no terminal to ask for the password; give it with --password-stdin")
    if username is None:
        username = ask("Username")
    if password is None:
        password = ask("Password", hidden=True)
    if not password:
        raise InvalidArgument("the password is empty")
    return username.strip(), password


def ask(what: str, *, hidden: bool = False) -> str:
    return str(typer.prompt(what, hide_input=hidden, err=True))


def store(managers: Managers, wanted: LoginSpec) -> None:
    """Creates or replaces the credentials for a registry."""

    def replace(spec: LoginSpec) -> None:
        spec.username, spec.password = wanted.username, wanted.password

    try:
        LOGINS.change(managers, wanted.name, replace)
    except NotFound:
        managers.call(lambda stub: stub.CreateObject, control.CreateObjectRequest(kind="login", spec=packed(wanted)))


def logout(
    context: typer.Context,
    registries: Annotated[
        list[str] | None,
        typer.Argument(metavar="[REGISTRY…]", help="HOST[:PORT]", autocompletion=completion.names_of("login")),
    ] = None,
) -> None:
    """Remove the swarm's credentials for registries.

    Nodes stop using them with the next pull. The default REGISTRY is Docker Hub.
    """
    managers = session(context).control()

    def remove(registry: str) -> None:
        name = registry_name(registry)
        try:
            managers.call(lambda stub: stub.RemoveObject, control.RemoveRequest(kind="login", reference=name))
        except NotFound:
            output.line(f"Not logged in to {name}")
        else:
            output.line(f"Removing login credentials for {name}")

    for_each(registries or [PUBLIC_REGISTRY], remove)


@takes(SwarmListOptions)
def ls(context: typer.Context, filter_: FilterFlag = None, *, options: SwarmListOptions) -> None:
    """List the registries that the swarm is logged in to."""
    pages = listed(reading(context, options.stale), lambda stub: stub.ListObjects, filters(filter_), kind="login")
    output.print_list(
        options,
        ("REGISTRY", "USER", "UPDATED"),
        [unpacked(one) for page in pages for one in page.objects],
        row=lambda one: (
            Cell(one.spec.name, "bold"),
            one.spec.username,
            words.ago(output.since(one.meta.updated_at)),
        ),
        identity=lambda one: one.spec.name,
        document=as_json,
    )
