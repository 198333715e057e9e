"""`swarmctl audit`: prints who did what."""

import time
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated

import typer
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.overview_pb2 import ListAuditRequest

from orchestrator.cli.flags.times import moment
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import filters, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.wording import audit as wording

COLUMNS = ("TIME", "USER", "ACTION", "NAME", "DETAILS")
DEFAULT_TAIL = 100


@dataclass
class AuditFlags(output.ListOptions):
    filter: Annotated[
        list[str] | None,
        typer.Option("--filter", "-f", metavar="KEY=VALUE", help="Filter by user, type, action, name or node"),
    ] = None
    since: Annotated[
        str | None, typer.Option("--since", metavar="TIME", help="Since a time (2026-01-31T12:00:00) or age (10m)")
    ] = None
    until: Annotated[str | None, typer.Option("--until", metavar="TIME", help="Up to a time or age")] = None
    tail: Annotated[
        int | None,
        typer.Option(
            "--tail", "-n", metavar="N", min=1, max=10**9, help="Only the last records (default: 100 without --since)"
        ),
    ] = None


@takes(AuditFlags)
def audit(context: typer.Context, *, options: AuditFlags) -> None:
    """Show who changed what, who entered containers, who logged in and who was refused.

    The types are change, access, login and refusal."""
    now, most = time.time(), options.tail or (0 if options.since else DEFAULT_TAIL)
    request = ListAuditRequest(
        filters=filters(options.filter),
        since=moment(options.since, "--since", now),
        until=moment(options.until, "--until", now),
    )
    managers = session(context).overview()
    records: list[AuditRecord] = []
    while True:
        request.limit = most and most - len(records)
        page = managers.call(lambda stub: stub.ListAudit, request)
        records += page.records
        if not page.has_more or len(records) == most:
            break
        request.before = records[-1].number
    output.print_list(
        options,
        COLUMNS,
        sorted(records, key=lambda record: (record.at.ToNanoseconds(), record.number)),
        row=_row,
        identity=lambda record: str(record.number),
        document=as_json,
        fields=lambda record: {
            "Number": record.number,
            "Type": record.type,
            "Role": record.actor.role,
            "Origin": record.actor.origin,
            "Node": record.node,
            "Count": record.count,
        },
    )
    if page.has_more and not options.tail:
        output.note("There are older records; --since or --tail shows them.")


def _row(record: AuditRecord) -> list[str | Cell]:
    at = datetime.fromtimestamp(record.at.seconds).astimezone()
    return [
        Cell(f"{at:%Y-%m-%d %H:%M:%S}", short=f"{at:%b %d %H:%M}", value=at.isoformat()),
        Cell(wording.who(record), short=wording.who(record).partition(" as ")[0], value=record.actor.user),
        Cell(wording.action(record), "red" if wording.is_refusal(record) else "", value=record.action),
        record.target,
        Cell(wording.details(record), value=record.detail),
    ]
