"""`swarmctl events`: prints what happened in the swarm, and streams new events with `--follow`."""

import sys
import time
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated, Any

import typer
from swarm.v1 import overview_pb2 as overview
from swarm.v1 import types_pb2 as types

from orchestrator.cli.flags.times import moment
from orchestrator.cli.formatting import docker_objects, output
from orchestrator.cli.invocation import filters, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.wording.objects import short_line


@dataclass
class EventFlags:
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Stream new events; add --since for past ones too")] = (
        False
    )
    since: Annotated[
        str | None, typer.Option("--since", metavar="TIME", help="Since a time (2026-01-31T12:00:00) or age (10m)")
    ] = None
    until: Annotated[str | None, typer.Option("--until", metavar="TIME", help="Up to a time or age")] = None
    filter: Annotated[
        list[str] | None,
        typer.Option("--filter", metavar="KEY=VALUE", help="Show only what matches, as in type=node or service=web"),
    ] = None
    format: Annotated[str, typer.Option("--format", metavar="json|TEMPLATE", help="Output format")] = "text"
    no_trunc: Annotated[bool, typer.Option("--no-trunc", help="Show ids and exact times")] = False

    def __post_init__(self) -> None:
        output.check_format(self.format, ("text", "json"), templates=True)


@takes(EventFlags)
def events(context: typer.Context, *, options: EventFlags) -> None:
    """Show what happened to services, tasks, nodes and other objects of the swarm.

    The managers keep the last 2000 events of each kind."""
    now = time.time()
    request = overview.ListEventsRequest(
        filters=filters(options.filter),
        since=moment(options.since, "--since", now),
        until=moment(options.until, "--until", now),
        follow=options.follow,
        only_new=options.follow and options.since is None,
    )
    managers = session(context).overview()
    line_of = docker_line if options.no_trunc or not output.is_terminal() else short_line
    responses: Any = managers.stream(lambda stub: stub.ListEvents, lambda: request)
    for response in responses:
        request.after = response.index  # after a lost connection, continue from here
        for event in response.events:
            if options.format == "text":
                output.line(line_of(event))
            else:
                output.print_records(options.format, [docker_objects.event(event)], {})
        sys.stdout.flush()


def docker_line(event: types.Event) -> str:
    """As `docker events` prints it: `2026-12-17T12:00:00.000000000+01:00 service update ID (image=web, name=web)`."""
    local = datetime.fromtimestamp(event.at.seconds).astimezone()
    offset = local.isoformat()[19:]
    attributes = ", ".join(f"{key}={value}" for key, value in sorted(event.attributes.items()))
    return (
        f"{local:%Y-%m-%dT%H:%M:%S}.{event.at.nanos:09d}{offset} {event.type} {event.action} {event.id} ({attributes})"
    )
