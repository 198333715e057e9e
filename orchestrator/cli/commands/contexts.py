"""`swarmctl context`: names for several swarms."""

import os
from pathlib import Path
from typing import Annotated, Any

import typer
from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument
lazy from swarm.identity.peers import TlsFiles

from orchestrator.cli import completion
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.output import ListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import InspectFormat, for_each, inspect_each
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import contexts
from orchestrator.client.contexts import Context
from orchestrator.client.target import Target
lazy from orchestrator.client import ssh

Name = Annotated[str, typer.Argument(metavar="CONTEXT", help="Context name", autocompletion=completion.contexts)]
Host = Annotated[
    str, typer.Option("--host", "-H", metavar="ADDRESS", help="ssh://[USER@]HOST, HOST:PORT[,…] or unix:///PATH")
]
Tls = Annotated[str, typer.Option("--tls", metavar="DIR", help="For HOST:PORT: the output of `swarmctl cert issue`")]
Lab = Annotated[str, typer.Option("--lab", metavar="NAME", help="A lab on this machine, instead of --host")]
Docker = Annotated[str, typer.Option("--docker", metavar="host=ADDRESS", help="Docker's syntax for --host")]
Description = Annotated[str | None, typer.Option("--description", metavar="TEXT", help="Shown in the list")]


def create(
    name: Name, *, host: Host = "", tls: Tls = "", lab: Lab = "", docker: Docker = "", description: Description = None
) -> None:
    """Create a context: a name for the connection to a swarm.

    Example: swarmctl context create shop --host ssh://ann@shop.example.com"""
    if name in contexts.names():
        raise AlreadyExists(f'context "{name}" exists already; choose another name, or use `swarmctl context update`')
    contexts.write(name, _checked(Context(description or "", _host(host, docker), tls, lab)))
    output.line(name)


def update(
    name: Name, *, host: Host = "", tls: Tls = "", lab: Lab = "", docker: Docker = "", description: Description = None
) -> None:
    """Change a context."""
    old, host = contexts.read(name), _host(host, docker)
    if not host and not lab:
        host, lab = old.host, old.lab
    tls = tls or (old.tls if _needs_certificate(host) else "")
    description = old.description if description is None else description
    contexts.write(name, _checked(old._replace(description=description, host=host, tls=tls, lab=lab)))
    output.line(name)


def _host(host: str, docker: str) -> str:
    if docker and (host or not docker.startswith("host=ssh://") or "," in docker):
        raise InvalidArgument(
            f"--docker {docker}: only host=ssh://… works, in place of --host; else use --host and --tls"
        )
    return host or docker.removeprefix("host=")


def _needs_certificate(host: str) -> bool:
    return bool(host) and not host.startswith(("ssh://", "unix://", "/"))


def _checked(context: Context) -> Context:
    """Validates the context and makes its path absolute. Opens no connection. Raises SwarmError."""
    if bool(context.host) == bool(context.lab):
        raise InvalidArgument("a context needs either --host or --lab, as in --host ssh://ann@shop.example.com")
    if context.host.startswith("ssh://"):
        for address in context.host.split(","):
            ssh.parse(address)
    else:
        Target(context.host, context.tls, context.lab).find()
    if not context.tls:
        return context
    if not _needs_certificate(context.host):
        raise InvalidArgument("--tls is for a manager's network port; leave it out, or write --host HOST:PORT")
    if not TlsFiles(Path(context.tls)).are_stored():
        raise InvalidArgument(
            f"--tls {context.tls} lacks node.key, node.pem or ca.pem; `swarmctl cert issue` writes them"
        )
    return context._replace(tls=str(Path(context.tls).absolute()))


def use(name: Name) -> None:
    """Send all later commands to this swarm.

    The context `default` is this host again."""
    contexts.use(name)
    output.line(name)
    warn_of_overrides()


def warn_of_overrides() -> None:
    for variable in ("SWARM_HOST", "SWARM_LAB", contexts.VARIABLE):
        if os.environ.get(variable):
            output.note(f"Warning: {variable} overrides this context; unset it.")


def show(context: typer.Context) -> None:
    """Print the name of the context in use."""
    output.line(_in_use(context))


def _in_use(context: typer.Context) -> str:
    target: Target = context.find_root().obj
    return target.context_name


def _document(name: str) -> dict[str, Any]:
    return {"name": name, **contexts.read(name)._asdict()}


@takes(ListOptions)
def ls(context: typer.Context, *, options: ListOptions) -> None:
    """List contexts; * marks the one in use."""
    current = _in_use(context)
    found: list[dict[str, Any]] = []
    try:
        for_each(contexts.names(), lambda name: found.append(_document(name)))
    finally:
        output.print_list(
            options, ("NAME", "ENDPOINT", "DESCRIPTION"), found,
            row=lambda one: (
                Cell(one["name"] + (" *" if one["name"] == current else ""), "bold", value=one["name"]),
                f"lab {one['lab']}" if one["lab"] else one["host"],
                one["description"],
            ),
            identity=lambda one: one["name"], document=dict, fields=lambda one: {"Current": one["name"] == current},
        )  # fmt: skip


def inspect(
    context: typer.Context,
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[CONTEXT]…", help="Default: the one in use", autocompletion=completion.contexts),
    ] = None,
    form: InspectFormat = "full",
) -> None:
    """Show details of contexts."""
    output.check_format(form, ("full", "json"), templates=True)
    inspect_each(names or [_in_use(context)], _document, document=dict, form=form)


def rm(
    names: Annotated[list[str], typer.Argument(metavar="CONTEXT…", help="Names", autocompletion=completion.contexts)],
    force: Annotated[bool, typer.Option("--force", "-f", help="Remove it even if it is in use")] = False,
) -> None:
    """Remove contexts. Their swarms stay as they are."""

    def remove(name: str) -> None:
        if name == contexts.chosen() != contexts.DEFAULT and not force:
            raise FailedPrecondition(f'context "{name}" is in use; use another one first, or add --force')
        contexts.remove(name)
        output.line(name)

    for_each(names, remove)
