"""`swarmctl service ls | ps | inspect | rm`."""

from typing import Annotated

import typer
from swarm.basics.errors import NotFound
from swarm.rules.earlier_roles import describe_record
from swarm.specs.storage.anonymous import owner_of_anonymous
from swarm.specs.storage.roles import record_in_force
from swarm.v1 import control_pb2 as control

from orchestrator.cli.formatting import docker_objects, docker_rows, output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import InspectOptions, SwarmListOptions
from orchestrator.cli.formatting.rows import service_row
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import (
    FilterFlag,
    Managers,
    Services,
    filters,
    for_each,
    inspect_each,
    reading,
    session,
)
from orchestrator.cli.objects.like_docker import inspect_like_docker
from orchestrator.cli.objects.task_table import MAX_ERROR, TaskListOptions, print_tasks
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.calls import listed
from orchestrator.client.objects import get_service, network_names, networks_by_id, wait_until_gone
from orchestrator.wording import words
lazy from orchestrator.cli.formatting.pretty import service_lines
lazy from orchestrator.cli.objects.volumes import of_service, remove_everywhere

COLUMNS = ("ID", "NAME", "MODE", "REPLICAS", "IMAGE", "PORTS")


@takes(SwarmListOptions)
def ls(context: typer.Context, filter_: FilterFlag = None, *, options: SwarmListOptions) -> None:
    """List services."""
    print_services(reading(context, options.stale), filters(filter_), options)


def print_services(managers: Managers, wanted: list[control.Filter], options: SwarmListOptions) -> None:
    """The table of `service ls`."""
    pages = listed(managers, lambda stub: stub.ListServices, wanted)
    found = [summary for page in pages for summary in page.services]
    networks = networks_by_id(managers) if ".Endpoint" in options.format else {}  # for the prefixes of virtual IPs
    troubled = any(summary.problem for summary in found)
    output.print_list(
        options,
        (*COLUMNS, "ERROR") if troubled else COLUMNS,
        sorted(found, key=lambda summary: summary.service.spec.name),
        row=lambda summary: [
            *service_row(summary, options.no_trunc),
            *([Cell(words.shorten(summary.problem, MAX_ERROR, options.no_trunc), "red")] if troubled else ()),
        ],
        identity=lambda summary: words.short_id(summary.service.id, options.no_trunc),
        document=as_json,
        fields=lambda summary: docker_rows.service(
            docker_objects.service(summary, networks), summary.service.published_ports
        ),
    )


@takes(TaskListOptions)
def ps(context: typer.Context, services: Services, filter_: FilterFlag = None, *, options: TaskListOptions) -> None:
    """List the tasks of services, with their history."""
    wanted = filters(filter_)
    managers = reading(context, options.stale)
    ids: list[str] = []
    notices: list[str] = []
    missing: list[NotFound] = []
    for reference in services:
        try:
            response = managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference))
            ids.append(response.summary.service.id)
            notices.extend(response.notices)
        except NotFound as error:
            missing.append(error)
    if ids:
        print_tasks(managers, [*(control.Filter(key="service", value=one) for one in ids), *wanted], options)
    for notice in notices:
        output.note(f"Note: {notice}.")
    if missing:
        raise missing[0]


@takes(InspectOptions)
def inspect(context: typer.Context, services: Services, *, options: InspectOptions) -> None:
    """Show services in full."""
    if options.is_dockers:
        inspect_like_docker(context, "service", services, options.format, stale=options.stale)
        return
    managers = reading(context, options.stale)

    def get(reference: str) -> control.ServiceSummary:
        summary = managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference)).summary
        service = summary.service
        if not describe_record(record_in_force(service.earlier_role, service.spec)):
            service.ClearField("earlier_role")
        return summary

    names = network_names(managers) if options.pretty else {}
    pretty = (lambda one: service_lines(one, names)) if options.pretty else None
    inspect_each(services, get, document=as_json, pretty=pretty)


def rm(
    context: typer.Context,
    services: Services,
    volumes: Annotated[bool, typer.Option("--volumes", help="Also remove their volumes and all data in them")] = False,
) -> None:
    """Remove services and their tasks."""
    managers = session(context).control()
    left: list[str] = []  # volumes to remove after their services

    def remove(reference: str) -> None:
        if volumes:
            left.extend(of_service(managers, get_service(managers, reference)))
        response = managers.call(lambda stub: stub.RemoveService, control.RemoveRequest(reference=reference))
        output.line(reference)
        show_warnings(response.warnings)
        if volumes:
            wait_until_gone(managers, response.id)

    def remove_volume(name: str) -> None:
        try:
            remove_everywhere(managers, name)
        except NotFound:
            if not owner_of_anonymous(name):  # nodes remove some of those by themselves
                raise
        output.line(name)

    try:
        for_each(services, remove)
    finally:
        for_each(dict.fromkeys(left), remove_volume)
