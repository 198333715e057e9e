"""`swarmctl swarm notify`: where the swarm reports its problems."""

from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
from swarm.v1 import overview_pb2 as overview

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
lazy from orchestrator.cli.flags.text_files import read_text

TIMEOUT = 30.0  # seconds; the manager gives the receiver 15


def notify(
    context: typer.Context,
    url: Annotated[
        str, typer.Argument(metavar="[URL]", help="Webhook that accepts JSON, or @FILE (default: test the current one)")
    ] = "",
    off: Annotated[bool, typer.Option("--off", help="Turn notifications off")] = False,
    team: Annotated[
        str,
        typer.Option("--team", metavar="TEAM", help="The team's own webhook, for the problems that its members see"),
    ] = "",
) -> None:
    """Report problems of the swarm to a webhook: when they appear, and when they are resolved.

    Sends a test message first. The URL is only stored if it accepts that message.
    """
    if off and url:
        raise InvalidArgument("--off takes no URL")
    if url.startswith("@"):
        url = read_text(url[1:]).strip()  # a file keeps the secret out of the list of processes
    request = overview.NotifyRequest(url=url, off=off, team=team)
    response = session(context).overview().call(lambda stub: stub.Notify, request, timeout=TIMEOUT)
    whose = f"the problems of team {team}" if team else "its problems"
    if off:
        output.line(f"Team {team} gets no notifications." if team else "The swarm sends no notifications.")
    elif url:
        output.line(f"{response.receiver} got a test message. The swarm reports {whose} there from now on.")
    else:
        output.line(f"{response.receiver} got a test message.")
