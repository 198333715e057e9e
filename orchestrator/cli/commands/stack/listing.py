"""`swarmctl stack config | logs | ls | ps | services`."""

import sys
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import NotFound
from swarm.basics.names import STACK_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.service.listing import print_services
from orchestrator.cli.commands.service.logs import LogFlags, show_logs
from orchestrator.cli.commands.stack.files import (
    FileFlags,
    ProjectName,
    StackName,
    as_compose_file,
    read_without_swarm,
)
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.output import SwarmListOptions
from orchestrator.cli.invocation import FilterFlag, Managers, filters, reading, session
from orchestrator.cli.objects.task_table import TaskListOptions, print_tasks
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import list_services
from orchestrator.client.stacks.current import of_stack
from orchestrator.stacks.compose.printing import escaped
from orchestrator.stacks.compose.schema import compose_schema


@dataclass
class ConfigFlags(FileFlags):
    format: Annotated[str, typer.Option("--format", metavar="yaml|json", help="Output format")] = "yaml"

    def __post_init__(self) -> None:
        output.check_format(self.format, ("yaml", "json"))


@takes(ConfigFlags)
def config(name: ProjectName = "", *, options: ConfigFlags) -> None:
    """Print the merged Compose files, with variables filled in and every key in its long form."""
    document = read_without_swarm(options, name)
    if options.format == "json":
        output.print_json(escaped(document))
    else:
        sys.stdout.write(as_compose_file(document))


def schema() -> None:
    """Print the JSON schema of Compose files, for editors."""
    output.print_json(compose_schema())


@takes(SwarmListOptions)
def ls(context: typer.Context, *, options: SwarmListOptions) -> None:
    """List stacks."""
    names = [service.spec.labels.get(STACK_LABEL, "") for service in list_services(reading(context, options.stale))]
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
    _current_services(managers, name)
    print_services(managers, [of_stack(name), *filters(filter_)], options)


@takes(TaskListOptions)
def ps(context: typer.Context, name: StackName, filter_: FilterFlag = None, *, options: TaskListOptions) -> None:
    """List the tasks of a stack, with their history."""
    wanted = filters(filter_)
    managers = reading(context, options.stale)
    found = _current_services(managers, name)
    print_tasks(managers, [*(control.Filter(key="service", value=service.id) for service in found), *wanted], options)


@takes(LogFlags)
def logs(context: typer.Context, name: StackName, *, options: LogFlags) -> None:
    """Show the output of all services of a stack."""
    try:
        show_logs(session(context), control.ServiceLogsRequest(filters=[of_stack(name)]), options)
    except NotFound as error:
        raise NotFound(f"nothing found in stack: {name}") from error


def _current_services(managers: Managers, name: str) -> list[types.Service]:
    """Raises NotFound if the stack has no services."""
    found = [service for service in list_services(managers, [of_stack(name)]) if not service.removing]
    if not found:
        raise NotFound(f"nothing found in stack: {name}")
    return found
