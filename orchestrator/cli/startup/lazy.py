"""Command groups that import a command only when it runs.

For each command, a group has the name, one line of help and the location (`module:attribute`). This is enough to show help and
to complete command names. Only running a command, or completing its arguments, imports its module.

A command is a function with typer annotations. It may also be a whole `typer.Typer` application, like the lab's.
"""

import importlib
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import MISSING, Field, dataclass, fields
from functools import cache, partial
from typing import Annotated, Any, get_type_hints

import typer
from typer.core import TyperCommand, TyperGroup
lazy from swarm.specs.syntax.quantities import truth
lazy from swarm.specs.syntax.setting import Flag

from orchestrator.cli import completion
from orchestrator.cli.startup.help import format_options
lazy from orchestrator.cli.hints import invoke_with_hints

CONTEXT_SETTINGS: dict[str, Any] = {"help_option_names": ["-h", "--help"]}
# Docker's aliases.
ALIASES = {"list": "ls", "remove": "rm", "up": "deploy", "down": "rm"}
OPTIONAL_FILE = "[FILE]"
# All words after IMAGE belong to the container's command, even flags: `service create alpine ls -l`.
REST_IS_COMMAND: dict[str, Any] = {"allow_interspersed_args": False}


@dataclass(frozen=True, eq=False)
class CommandEntry:
    """The location of a command. `settings` are click's context settings."""

    target: str  # module:attribute; a module without a dot is in orchestrator.cli.commands
    help: str
    settings: Mapping[str, Any] | None = None
    hidden: bool = False
    has_hints: bool = False  # its errors name the right command for a service or stack


@dataclass(frozen=True)
class CommandGroup:
    """A group of commands below the top-level group."""

    help: str
    commands: Mapping[str, CommandEntry]


def object_group(help_: str, module: str, noun: str, *, prefix: str = "") -> CommandGroup:
    """The usual commands for objects that are called `noun` (see `objects.generic`). If their module has commands for several
    kinds, their names begin with `prefix`."""
    commands = {
        "create": CommandEntry(f"{module}:{prefix}create", f"Create a {noun}"),
        "ls": CommandEntry(f"{module}:{prefix}ls", f"List {noun}s"),
        "inspect": CommandEntry(f"{module}:{prefix}inspect", f"Show details of {noun}s"),
        "update": CommandEntry(f"{module}:{prefix}update", f"Change {noun}s"),
        "rm": CommandEntry(f"{module}:{prefix}rm", f"Remove {noun}s"),
    }
    return CommandGroup(help_, commands)


def load(name: str, entry: CommandEntry) -> Any:
    """Imports a command and prepares it to run."""
    module, _, attribute = entry.target.partition(":")
    found = getattr(importlib.import_module(module, "orchestrator.cli.commands"), attribute)
    return _build(name, entry, found)


@cache
def _build(name: str, entry: CommandEntry, found: Any) -> Any:
    if isinstance(found, typer.Typer):
        group = typer.main.get_group(found)  # get_command would add flags to install completion
        group.name = name
        for command in group.commands.values():
            _customize(command)
        return group
    app = typer.Typer(add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None)
    settings = {**CONTEXT_SETTINGS, **(entry.settings or {})}
    app.command(name, help=inspect.getdoc(found) or entry.help, context_settings=settings)(found)
    command = _customize(typer.main.get_command(app))
    if entry.has_hints:
        command.invoke = partial(invoke_with_hints, command.invoke)
    return command


def walk(command: Any, parent: typer.Context | None = None) -> Iterator[typer.Context]:
    """A context for the command, and one for each command below it that help lists. Imports them all."""
    context = typer.Context(command, info_name=command.name, parent=parent)
    yield context
    entries = getattr(command, "entries", {})
    for name, placeholder in getattr(command, "commands", {}).items():
        if not placeholder.hidden:
            yield from walk(load(name, entries[name]) if name in entries else placeholder, context)


def _customize(command: Any) -> Any:
    """Changes typer's `{SERVICE…}` to `SERVICE…` in usage lines, and marks optional arguments as `[NODE]…`. Keeps
    Python's types out of the help, and completes the words that a metavar lists."""
    for parameter in command.params:
        if parameter.param_type_name == "argument" and parameter.metavar:
            word = parameter.metavar
            shown = word if parameter.required or word.startswith("[") else f"[{word}]"
            parameter.get_usage_pieces = lambda _, shown=shown: [shown]
            parameter.display_type_rich = lambda **_: None
        _complete_words(parameter)
    if not isinstance(command, TyperGroup):
        command.format_options = format_options
    make_parser = command.make_parser
    command.make_parser = lambda context: _with_boolean_values(make_parser(context))
    return command


def _with_boolean_values(parser: Any) -> Any:
    """Lets flags without a value also accept one, as Docker does: `--read-only=false`.

    A flag with the metavar OPTIONAL_FILE gets "" if no value follows."""
    match = parser._match_long_opt

    def match_with_value(name: str, value: str | None, state: Any) -> None:
        option = parser._long_opt.get(name) or parser._short_opt.get(name)
        is_optional = option is not None and option.obj.metavar == OPTIONAL_FILE
        if is_optional and value is None and (not state.rargs or state.rargs[0].startswith("-")):
            value = ""
        if value is None or option is None or option.takes_value or option.action != "store_const":
            match(name, value, state)
            return
        state.opts[option.dest] = truth(value, name) is option.const
        state.order.append(option.obj)

    parser._match_long_opt = match_with_value
    return parser


def _complete_words(parameter: Any) -> None:
    """Completes an option like `--availability active|pause|drain` to one of the words in its metavar."""
    choices = (parameter.metavar or "").split("|")
    words = [word for word in choices if word.replace("-", "").isalpha() and word.islower()]
    if len(choices) > 1 and words:
        parameter._custom_shell_complete = lambda _context, _parameter, incomplete: [
            word for word in words if word.startswith(incomplete)
        ]


class LazyGroup(TyperGroup):
    """A group that is built from a table of entries. See the module."""

    entries: Mapping[str, CommandEntry]

    def fill(self, entries: Mapping[str, CommandEntry]) -> LazyGroup:
        """Sets the group's commands. Until a command runs, its placeholder has only a name and a line of help."""
        self.entries = entries
        for name, entry in entries.items():
            self.commands[name] = TyperCommand(name, help=entry.help, hidden=entry.hidden, rich_markup_mode=None)
        return self

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        alias = ALIASES.get(args[0], "")
        if alias in self.commands and args[0] not in self.commands:
            args = [alias, *args[1:]]
        name, command, rest = super().resolve_command(ctx, args)
        if name is not None and name in self.entries:
            command = load(name, self.entries[name])
        return name, command, rest


def lazy_group(name: str, group: CommandGroup) -> LazyGroup:
    """Builds a group that is a command of the group above it."""
    built = LazyGroup(
        name=name,
        help=group.help,
        short_help=group.help.partition("\n")[0],
        context_settings=dict(CONTEXT_SETTINGS),
        no_args_is_help=True,
        rich_markup_mode=None,
        subcommand_metavar="COMMAND [ARGS]…",
    )
    return built.fill(group.commands)


def takes(options: type[Any], settings: Sequence[Flag] = ()) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Turns `def command(context, …, options: Options)` into a function that typer understands.

    `Options` is a dataclass whose fields are annotated as typer parameters. So commands can share flags by inheritance.
    Help lists the flags by name.

    `settings` are further flags, declared in `swarm.specs`. The command gets their values as `given`: a mapping from
    the flag's name to what the user wrote.
    """

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        hints = get_type_hints(function, include_extras=True)
        own = [
            parameter.replace(annotation=hints[parameter.name], kind=inspect.Parameter.KEYWORD_ONLY)
            for parameter in inspect.signature(function).parameters.values()
            if parameter.name not in ("options", "given")
        ]
        option_hints = get_type_hints(options, include_extras=True)
        flags = [_field_parameter(field, option_hints[field.name]) for field in fields(options)]
        flags += [_setting_parameter(flag) for flag in settings]
        parameters = [*own, *sorted(flags, key=lambda parameter: parameter.name)]
        names = [field.name for field in fields(options)]

        def run(**values: Any) -> None:
            # typer passes None for a flag that was not given and has no default.
            chosen = {name: value for name in names if (value := values.pop(name)) is not None}
            if settings:
                words = {flag.name: values.pop(_parameter_name(flag)) for flag in settings}
                values["given"] = {name: word for name, word in words.items() if word is not None}
            function(**values, options=options(**chosen))

        run.__name__, run.__doc__ = function.__name__, function.__doc__
        run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
        return run

    return decorate


def _field_parameter(field: Field[Any], annotation: Any) -> inspect.Parameter:
    default = None if field.default_factory is not MISSING else field.default
    if default is MISSING:
        default = inspect.Parameter.empty
    return inspect.Parameter(field.name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)


def _setting_parameter(flag: Flag) -> inspect.Parameter:
    option = typer.Option(
        f"--{flag.name}/--no-{flag.name}" if flag.negated else f"--{flag.name}",
        *([f"-{flag.short}"] if flag.short else []),
        metavar=flag.metavar or None,
        help=flag.help,
        autocompletion=completion.names_of(flag.completes) if flag.completes else None,
    )
    kind: Any = list[str] if flag.repeated else str if flag.metavar else bool
    return inspect.Parameter(
        _parameter_name(flag), inspect.Parameter.KEYWORD_ONLY, default=None, annotation=Annotated[kind | None, option]
    )


def _parameter_name(flag: Flag) -> str:
    return flag.name.replace("-", "_")
