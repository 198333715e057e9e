"""`swarmctl service ls | ps | inspect | rm`."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

import typer
from swarm.errors import NotFound
from swarm.specs import ports
from swarm.specs.modes import is_job, mode_name
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output, words
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import Cell, InspectOptions, SwarmListOptions
from orchestrator.cli.invocation import (
    PAGE_SIZE,
    FilterFlag,
    Services,
    filters,
    for_each,
    inspect_each,
    listed,
    reading,
    session,
)
from orchestrator.cli.lazy import takes
from orchestrator.cli.task_table import MAX_ERROR, TaskListOptions, print_tasks

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

COLUMNS = ("ID", "NAME", "MODE", "REPLICAS", "IMAGE", "PORTS")
_PAUSED = {types.UPDATE_STATE_PAUSED: "update", types.UPDATE_STATE_ROLLBACK_PAUSED: "rollback"}


@takes(SwarmListOptions)
def ls(context: typer.Context, filter_: FilterFlag = None, *, options: SwarmListOptions) -> None:
    """List services."""
    print_services(reading(context, options.stale), filters(filter_), options)


def print_services(managers: Caller[ControlStub], wanted: list[control.Filter], options: SwarmListOptions) -> None:
    """The table of `service ls`."""
    pages = listed(managers, lambda stub: stub.ListServices, wanted)
    found = [summary for page in pages for summary in page.services]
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
    )


def service_row(summary: control.ServiceSummary, whole: bool) -> list[str | Cell]:
    """A line of `service ls`."""
    service = summary.service
    all_run = summary.running + summary.completed >= summary.desired and summary.healthy >= summary.running
    style = "green" if all_run else "yellow" if summary.running else "red"
    return [
        words.short_id(service.id, whole),
        Cell(service.spec.name, "bold"),
        mode_name(service.spec),
        Cell(replicas_of(summary), style if summary.desired else ""),
        Cell(service.spec.task.container.image, short=words.short_image(service.spec.task.container.image)),
        ports.describe(ports_of(service)),
    ]


def replicas_of(summary: control.ServiceSummary) -> str:
    """`3/3`; `3/3 (2 healthy)` while a running task's health is not certain; `1/2 (3/5 completed)` for a job that runs two
    tasks at a time."""
    spec, desired = summary.service.spec, summary.desired
    if is_job(spec):
        at_once = min(spec.mode.replicated_job.max_concurrent or desired, desired - summary.completed)
        text = f"{summary.running}/{at_once} ({summary.completed}/{desired} completed)"
    else:
        text = f"{summary.running}/{desired}" + (f" ({summary.completed} completed)" if summary.completed else "")
    if summary.healthy < summary.running:
        text += f" ({summary.healthy} healthy)"
    most = summary.service.spec.task.placement.max_replicas_per_node
    if most:
        text += f" (max {most} per node)"
    if summary.service.removing:
        text += " (removing)"
    elif summary.service.stopped:
        text += " (stopped)"
    elif summary.service.waiting:
        text += " (waiting for other services)"
    elif summary.service.update_status.state in _PAUSED:
        text += f" ({_PAUSED[summary.service.update_status.state]} paused)"
    return text


def ports_of(service: types.Service) -> list[types.PortConfig]:
    """With the numbers that the swarm chose, once it has; ports in host mode are shown with the tasks."""
    found = service.published_ports or service.spec.ports
    return [port for port in found if port.mode != types.PUBLISH_MODE_HOST]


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
            answer = managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference))
            ids.append(answer.summary.service.id)
            notices.extend(answer.notices)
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
    from orchestrator.cli.formatting.pretty import service_lines

    managers = reading(context, options.stale)

    def get(reference: str) -> control.ServiceSummary:
        return managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference)).summary

    names = network_names(managers) if options.pretty else {}
    pretty = (lambda one: service_lines(one, names)) if options.pretty else None
    inspect_each(services, get, document=as_json, pretty=pretty, form=options.format)


def network_names(managers: Caller[ControlStub]) -> dict[str, str]:
    """The networks' names by their ids."""
    answer = managers.call(lambda stub: stub.ListNetworks, control.ListRequest(page_size=PAGE_SIZE))
    return {network.id: network.spec.name for network in answer.networks}


def rm(
    context: typer.Context,
    services: Services,
    volumes: Annotated[bool, typer.Option("--volumes", help="Also their volumes, with all that is in them")] = False,
) -> None:
    """Remove services and their tasks."""
    managers = session(context).control()
    left: list[str] = []  # volumes to remove after their services

    def remove(reference: str) -> None:
        if volumes:
            from orchestrator.cli.commands.volume.volumes import of_service

            found = managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference))
            left.extend(of_service(managers, found.summary.service.spec.name))
        answer = managers.call(lambda stub: stub.RemoveService, control.RemoveRequest(reference=reference))
        output.line(reference)
        if volumes:
            wait_until_gone(managers, answer.id)

    def remove_volume(name: str) -> None:
        from orchestrator.cli.commands.volume.volumes import remove_everywhere

        remove_everywhere(managers, name)
        output.line(name)

    try:
        for_each(services, remove)
    finally:
        for_each(dict.fromkeys(left), remove_volume)


def wait_until_gone(managers: Caller[ControlStub], service_id: str) -> None:
    """Returns when a service that is being removed has no tasks any more."""
    request = control.WatchServiceRequest(reference=service_id)
    with suppress(NotFound):
        for _ in managers.stream(lambda stub: stub.WatchService, lambda: request):
            pass  # the stream ends when the service is gone
