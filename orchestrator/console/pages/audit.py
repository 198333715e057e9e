"""The page of the audit log."""

from collections.abc import Mapping
from urllib.parse import urlencode

from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.overview_pb2 import ListAuditResponse

from orchestrator.console.health import BAD, DONE, GOOD, WAIT
from orchestrator.console.markup import Markup, Page, breakable, moment, prose, tag
from orchestrator.console.pages.parts import Row, block, heading, link_button, pill, table
from orchestrator.wording.audit import details

TITLE = "Audit log"
COLUMNS = ("Action", "Target", "User", "From", "Time", "Detail")
_KINDS = {"change": DONE, "access": WAIT, "login": GOOD, "refusal": BAD}


def audit_page(found: ListAuditResponse, wanted: Mapping[str, str]) -> Page:
    """The page of the audit log. `wanted` has the filters."""
    rows = {str(record.number): _row(record, wanted) for record in found.records}
    older = link_button("Older", _path(wanted, before=str(found.records[-1].number))) if found.has_more else None
    return Page(
        TITLE,
        (
            heading(tag("h1", TITLE), _filters(wanted)),
            table("audit", COLUMNS, rows, "No record matches."),
            block("older", older),
        ),
    )


def _path(wanted: Mapping[str, str], **more: str) -> str:
    return f"audit?{urlencode({**wanted, **more})}"


def _filters(wanted: Mapping[str, str]) -> Markup:
    fields = (
        tag("input", type="search", name=key, value=wanted.get(key), placeholder=label, aria_label=label, size=12)
        for key, label in (("user", "User"), ("name", "Target"))
    )
    options = (
        tag("option", name or "All types", value=name, selected=name == wanted.get("type")) for name in ("", *_KINDS)
    )
    return tag(
        "form", fields, tag("select", options, name="type", aria_label="Type"), tag("button", "Filter"), role="search"
    )


def _row(record: AuditRecord, wanted: Mapping[str, str]) -> Row:
    actor = record.actor
    cells = (
        (pill(_KINDS.get(record.type, DONE), record.type), " ", tag("strong", record.action)),
        breakable(record.target),
        tag("a", breakable(actor.user), href=_path(wanted, user=actor.user)) if actor.user else actor.role,
        actor.origin,
        moment(record.at.seconds, "date"),
        prose(details(record)),
    )
    return Row(cells)
