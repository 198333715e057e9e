"""The entry point of `swarmctl`, with its global options and error handling. `command_table` lists the commands.

To start quickly, this module imports only what every command needs. gRPC is imported for the first call, and rich only for
output to a terminal.

Every error results in one sentence on stderr and an exit code from `swarm.basics.errors` (docs/reference/scripts.md).
`SWARMCTL_DEBUG=1` adds the traceback.
"""

import io
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Annotated, Any

import typer
lazy from swarm.version import VERSION

from orchestrator.cli import completion
from orchestrator.cli.command_table import COMMANDS, GROUPS, INSTEAD, SECTIONS
from orchestrator.cli.startup import shells, streams, values
from orchestrator.cli.startup.lazy import CONTEXT_SETTINGS, LazyGroup, lazy_group
from orchestrator.client.target import Target
from orchestrator.wording.words import visible
lazy from orchestrator.cli.formatting import output

# Keeps gRPC from writing its own messages to stderr. gRPC reads this variable when it is imported.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
values.set_up()

EXIT_INTERNAL, EXIT_USAGE, EXIT_INTERRUPTED = 1, 2, 130


class Root(LazyGroup):
    """The top-level group of commands."""

    def __init__(self, **attributes: Any) -> None:
        super().__init__(**attributes)
        self.subcommand_metavar = "COMMAND [ARGS]…"
        self.fill(COMMANDS)
        self.commands = {**{name: lazy_group(name, group) for name, group in GROUPS.items()}, **self.commands}

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] in INSTEAD and args[0] not in self.commands:
            ctx.fail(f"No such command '{args[0]}'. Try `swarmctl {INSTEAD[args[0]]}`")
        return super().resolve_command(ctx, args)

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """Writes the help's lists: first the commands, as in Docker, and then the options."""
        sections = {title: names.split(", ") for title, names in SECTIONS.items()}
        width = max(len(name) for names in sections.values() for name in names)
        for title, names in sections.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), _summary(name)) for name in names])
        with formatter.section("Options"):
            formatter.write_dl([record for each in self.get_params(ctx) if (record := each.get_help_record(ctx))])


def _summary(command: str) -> str:
    """The first line of help for a command such as `logs` or `swarm notify`."""
    group, _, name = command.rpartition(" ")
    entry = GROUPS[group].commands[name] if group else GROUPS.get(name) or COMMANDS[name]
    return entry.help.partition("\n")[0]


app = typer.Typer(
    cls=Root,
    name="swarmctl",
    help="Manage a swarm: stacks, services, nodes, networks and images.",
    epilog="The Debian package installs this help as man pages: `man swarmctl`.",
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
    no_args_is_help=True,
    add_completion=False,  # `shells` has it
    context_settings=CONTEXT_SETTINGS,
)


def _print_version(value: bool) -> None:
    if value:
        typer.echo(f"swarmctl version {VERSION}")
        raise typer.Exit


@app.callback()
def _program(
    context: typer.Context,
    *,
    host: Annotated[
        str | None,
        typer.Option(
            "--host", "-H", envvar="SWARM_HOST", metavar="ADDRESS",
            help="Manager to talk to: ssh://[USER@]HOST, unix:///PATH/control.sock or HOST:PORT[,HOST:PORT…]",
        ),
    ] = None,
    tls: Annotated[
        str | None,
        typer.Option("--tls", envvar="SWARM_TLS", metavar="DIR", help="Directory with node.key, node.pem and ca.pem"),
    ] = None,
    lab: Annotated[
        str | None,
        typer.Option(
            "--lab", envvar="SWARM_LAB", metavar="NAME", autocompletion=completion.labs,
            help="Talk to this lab on this machine",
        ),
    ] = None,
    node: Annotated[
        str | None,
        typer.Option(
            "--node", envvar="SWARM_NODE", metavar="NAME", autocompletion=completion.hosts,
            help="Talk only to this host of the lab",
        ),
    ] = None,
    named: Annotated[
        str | None,
        typer.Option(
            "--context", "-c", metavar="NAME", autocompletion=completion.contexts,
            help="Talk to the swarm of this context; overrides SWARM_CONTEXT and `context use`",
        ),
    ] = None,
    _install_completion: shells.Install = None,
    _show_completion: shells.Show = None,
    _version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version and exit")
    ] = False,
) -> None:  # fmt: skip
    # Options on the command line override environment variables, even if these set other options.
    if named is not None:
        if not named or any(_is_option(context, name) for name in ("host", "tls", "lab")):
            raise typer.BadParameter("give a name, and none of --host, --tls and --lab", param_hint="--context")
        host, lab, node = None, None, (node if _is_option(context, "node") else None)
    elif _is_option(context, "host"):
        lab, node = (lab if _is_option(context, "lab") else None), (node if _is_option(context, "node") else None)
    elif _is_option(context, "lab") or _is_option(context, "node"):
        host = None
    elif _is_option(context, "tls"):
        lab = node = None
    if _is_option(context, "tls") and not host:
        raise typer.BadParameter(
            "the certificate is for a manager's network port; give that with --host HOST:PORT", param_hint="--tls"
        )
    context.obj = context.obj or Target(host=host, tls=tls, lab=lab, node=node, context=named)


def _is_option(context: typer.Context, name: str) -> bool:
    source = context.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


@cache
def root_command() -> Any:
    """The tree of commands. Building it takes longer than most commands, so a process does that once."""
    return typer.main.get_command(app)


def run(arguments: Sequence[str], target: Target | None = None, fail: Callable[[str, int], int] | None = None) -> int:
    """Runs one command line and returns its exit code. `target` replaces the global options.

    `fail` gets the sentence and the exit code of an error, instead of the terminal."""
    try:
        if shells.COMPLETION_VARIABLE in os.environ:
            shells.prepare()
        words = shells.with_login_shell(arguments)
        result = root_command().main(words, prog_name=shells.PROGRAM, standalone_mode=False, obj=target)
        sys.stdout.flush()
        return result if isinstance(result, int) else 0
    except (KeyboardInterrupt, typer.Abort, BrokenPipeError, SystemExit) as end:
        return _exit_code(end)
    except Exception as error:
        if os.environ.get("SWARMCTL_DEBUG", "") not in ("", "0"):
            raise
        return _report(error, fail or _fail)


def _exit_code(end: BaseException) -> int:
    """The exit code after typer or a signal stopped the command."""
    reason = end.__cause__ or end.__context__
    if isinstance(end, KeyboardInterrupt) or (isinstance(end, typer.Abort) and isinstance(reason, KeyboardInterrupt)):
        return EXIT_INTERRUPTED
    if isinstance(end, BrokenPipeError):
        # The reader closed the pipe. Discard the rest of the buffer, so that the interpreter's exit does not fail too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    if isinstance(end, SystemExit):
        if isinstance(reason, BrokenPipeError):  # typer converted it to SystemExit
            return 0
        return end.code if isinstance(end.code, int) else EXIT_INTERNAL
    return _fail("aborted", EXIT_INTERNAL)


def _report(error: Exception, fail: Callable[[str, int], int]) -> int:
    """Prints an error as a sentence and returns its exit code."""
    show = getattr(error, "show", None)
    if show is not None:  # a usage error from typer, which also prints the command's usage
        text = io.StringIO()
        show(text)
        sys.stderr.write(visible(text.getvalue()))
        return int(getattr(error, "exit_code", EXIT_USAGE))
    # No import is necessary: if the error is a SwarmError, its module is loaded already.
    errors = sys.modules.get("swarm.basics.errors")
    if errors is not None and isinstance(error, errors.SwarmError):
        exit_code = fail(str(error), error.exit_code)
        for hint in getattr(error, "__notes__", ()):
            output.note(hint)
        return exit_code
    if isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8":  # an argument contains invalid UTF-8
        return fail(f"{error.object!r} is not text in UTF-8", EXIT_USAGE)
    if isinstance(error, OSError) and error.strerror:
        where = f"{error.filename}: " if error.filename else ""
        return fail(f"{where}{error.strerror.lower()}", EXIT_INTERNAL)
    return fail(
        f"swarmctl failed unexpectedly ({type(error).__name__}: {error}); SWARMCTL_DEBUG=1 shows where", EXIT_INTERNAL
    )


def _fail(sentence: str, exit_code: int) -> int:
    output.alert("Error", sentence)
    return exit_code


def main() -> None:
    """The entry point."""
    try:
        streams.set_up()
        code = run(sys.argv[1:])
    except KeyboardInterrupt:  # during a lazy import, before the command or for its error
        code = EXIT_INTERRUPTED
    with suppress(BrokenPipeError):
        sys.stdout.flush()
        sys.stderr.flush()
    # Exit without the slow shutdown of gRPC's threads and the interpreter. All output is written already.
    os._exit(code)
