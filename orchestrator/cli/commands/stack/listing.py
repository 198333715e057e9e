"""`swarmctl stack config | logs | ls | ps | services`."""

from __future__ import annotations

import itertools
import os
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from swarm.errors import InvalidArgument, NotFound
from swarm.names import STACK_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.files import read_content
from orchestrator.cli.commands.service.listing import print_services
from orchestrator.cli.commands.service.logs import LogFlags, show_logs
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.output import SwarmListOptions
from orchestrator.cli.invocation import FilterFlag, filters, listed, reading
from orchestrator.cli.lazy import takes
from orchestrator.cli.task_table import TaskListOptions, print_tasks
from orchestrator.cli.text_files import read_text_if_there
from orchestrator.stacks.compose.loading import Place, Project, load
from orchestrator.stacks.compose.nodes import Problems, plain
from orchestrator.stacks.compose.project_files import MAX_FILES, Files

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

StackName = Annotated[str, typer.Argument(metavar="STACK", help="Name of the stack")]


@dataclass
class FileFlags:
    """Which files describe a stack."""

    compose_file: Annotated[
        list[str] | None,
        typer.Option("--compose-file", "-c", metavar="FILE", help="Compose file, - for standard input; later ones win"),
    ] = None
    profile: Annotated[
        list[str] | None, typer.Option("--profile", metavar="NAME", help="Also the services of this profile; * for all")
    ] = None


@dataclass
class ConfigFlags(FileFlags):
    """The flags of `config`."""

    format: Annotated[str, typer.Option("--format", metavar="yaml|json", help="How to print")] = "yaml"

    def __post_init__(self) -> None:
        output.check_format(self.format, ("yaml", "json"))


@takes(ConfigFlags)
def config(context: typer.Context, *, options: ConfigFlags) -> None:
    """Print what the Compose files say together, with variables filled in and every key in its long form."""
    problems = Problems()
    try:
        project = read_project(options, problems)
        problems.check()
    finally:
        tell(problems)
    document = plain(project.model)
    if options.format == "json":
        output.print_json(_escaped(document))
    else:
        sys.stdout.write(as_compose_file(document))


@takes(SwarmListOptions)
def ls(context: typer.Context, *, options: SwarmListOptions) -> None:
    """List stacks."""
    pages = listed(reading(context, options.stale), lambda stub: stub.ListServices)
    names = [summary.service.spec.labels.get(STACK_LABEL, "") for page in pages for summary in page.services]
    output.print_list(
        options,
        ("NAME", "SERVICES"),
        sorted(set(filter(None, names))),
        row=lambda name: [name, str(names.count(name))],
        identity=str,
        document=lambda name: {"name": name, "services": names.count(name)},
    )


@takes(SwarmListOptions)
def services(context: typer.Context, name: StackName, filter_: FilterFlag = None, *, options: SwarmListOptions) -> None:
    """List the services of a stack."""
    managers = reading(context, options.stale)
    _present_services(managers, name)
    print_services(managers, [of_stack(name), *filters(filter_)], options)


@takes(TaskListOptions)
def ps(context: typer.Context, name: StackName, filter_: FilterFlag = None, *, options: TaskListOptions) -> None:
    """List the tasks of a stack, with their history."""
    wanted = filters(filter_)
    managers = reading(context, options.stale)
    found = _present_services(managers, name)
    print_tasks(managers, [*(control.Filter(key="service", value=service.id) for service in found), *wanted], options)


@takes(LogFlags)
def logs(context: typer.Context, name: StackName, *, options: LogFlags) -> None:
    """Show the output of all services of a stack."""
    try:
        show_logs(context, control.ServiceLogsRequest(filters=[of_stack(name)]), options)
    except NotFound as error:
        raise NotFound(f"nothing found in stack: {name}") from error


def of_stack(name: str) -> control.Filter:
    """The filter for the objects of a stack."""
    return control.Filter(key="label", value=f"{STACK_LABEL}={name}")


def services_of(managers: Caller[ControlStub], name: str) -> list[types.Service]:
    """The services of a stack, without those that are being removed."""
    pages = listed(managers, lambda stub: stub.ListServices, [of_stack(name)])
    return [summary.service for page in pages for summary in page.services if not summary.service.removing]


def _present_services(managers: Caller[ControlStub], name: str) -> list[types.Service]:
    """Raises NotFound if the stack has no services."""
    found = services_of(managers, name)
    if not found:
        raise NotFound(f"nothing found in stack: {name}")
    return found


def as_compose_file(document: Any) -> str:
    """A Compose file that says what the model says."""
    import yaml

    dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
    return yaml.dump(_escaped(document), Dumper=dumper, sort_keys=False, allow_unicode=True, width=120)


def read_project(options: FileFlags, problems: Problems, name: str = "") -> Project:
    """The model of the files that the flags name; see `load` for what is wrong with them."""
    place = Place(Path.cwd(), os.environ, read_text_if_there)
    return load(options.compose_file or (), place, problems, name=name, profiles=options.profile or ())


def tell(problems: Problems) -> None:
    """Shows the warnings."""
    for warning in problems.warnings:
        output.note(f"Warning: {warning}")


def find_files(path: str) -> dict[str, int]:
    """The user's files below a directory, for `Files.find`."""
    here = Path(path)
    try:
        if here.is_dir():
            return dict(itertools.islice(_files_below(path), MAX_FILES + 1))
        if here.exists() and not here.is_file():
            raise InvalidArgument(f"{path} is neither a file nor a directory")
        return {"": here.stat().st_mode} if here.exists() else {}
    except OSError as error:
        raise InvalidArgument(f"{error.filename} cannot be read: {(error.strerror or str(error)).lower()}") from error


def _files_below(top: str) -> Iterator[tuple[str, int]]:
    """Path and permissions. Other users can read a file only if they can also enter its directories."""
    closed: set[str] = set()
    for directory, below, names in os.walk(top, onerror=_raised, followlinks=True):
        if str(Path(directory).parent) in closed or not Path(directory).stat().st_mode & 0o001:
            closed.add(directory)
        here = Path(directory).resolve()
        below[:] = [name for name in below if not here.is_relative_to((here / name).resolve())]  # links to a parent
        for file in (Path(directory) / name for name in names if name not in (".gitkeep", ".gitignore")):
            if file.is_file():
                yield str(file.relative_to(top)), file.stat().st_mode & (~0o007 if directory in closed else ~0)


def _raised(error: OSError) -> None:
    raise error


LOCAL_FILES = Files(read_content, find_files)


def _escaped(value: Any) -> Any:
    """With `$$` for each dollar sign, so that the output is a Compose file that says the same."""
    if isinstance(value, dict):
        return {key: _escaped(child) for key, child in value.items()}
    if isinstance(value, list):
        return [_escaped(child) for child in value]
    return value.replace("$", "$$") if isinstance(value, str) else value
