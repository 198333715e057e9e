"""`swarmctl route ls`."""

import time

import typer
from swarm.specs.https.closed import is_closed
from swarm.specs.https.routes import show_route
from swarm.v1.control_pb2 import RouteSummary

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import SwarmListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import FilterFlag, filters, reading
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.calls import listed
from orchestrator.wording.routes import certificate_problem, expiry

COLUMNS = ("NAME", "SERVICE", "TARGET", "CERTIFICATE", "STATE", "EXPIRES")
_STYLES = {"valid": "green", "pending": "yellow", "expiring": "yellow"}


@takes(SwarmListOptions)
def ls(context: typer.Context, filter_: FilterFlag = None, *, options: SwarmListOptions) -> None:
    """List the domains of services, and the state of their certificates.

    To add a domain, run `service update --domain-add DOMAIN SERVICE`.

    Filters: name, service. `service inspect --pretty` shows the options of a route.
    """
    pages = listed(reading(context, options.stale), lambda stub: stub.ListRoutes, filters(filter_))
    found = [summary for page in pages for summary in page.routes]
    troubled = any(summary.problem for summary in found)
    output.print_list(
        options,
        (*COLUMNS, "ERROR") if troubled else COLUMNS,
        found,
        row=lambda summary: [*_row(summary), *([Cell(certificate_problem(summary), "red")] if troubled else ())],
        identity=lambda summary: summary.name,
        document=as_json,
        fields=lambda summary: {"Route": show_route(summary.route), "Error": certificate_problem(summary)},
    )


def _target(summary: RouteSummary) -> str:
    if summary.route.redirect:
        return f"-> {summary.route.redirect}"
    if is_closed(summary.route):
        return "closed"
    return f":{summary.port}" if summary.service_id else ""


def _row(summary: RouteSummary) -> list[str | Cell]:
    expires = expiry(summary, time.time())
    return [
        Cell(summary.name, "bold"),
        summary.service_name,
        _target(summary),
        Cell(summary.issuer, short=None if " " in summary.issuer else ".".join(summary.issuer.split(".")[-2:])),
        Cell(summary.state, _STYLES.get(summary.state, "red")),
        Cell(expires, value=summary.expires_at.ToJsonString() if summary.HasField("expires_at") else ""),
    ]
