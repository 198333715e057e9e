"""The page of the routes, with their certificates and requests."""

from collections.abc import Sequence

from swarm.specs.https.closed import is_closed
from swarm.v1.control_pb2 import RouteSummary
from swarm.v1.traffic_pb2 import Responses, Traffic

from orchestrator.console.health import BAD, GOOD, WAIT
from orchestrator.console.markup import Page, breakable, tag, titled
from orchestrator.console.pages.parts import Row, form, pill, table
from orchestrator.console.paths import service_path
from orchestrator.console.rights import Rights
from orchestrator.console.traffic import figures_of, route_link, traffic_of
from orchestrator.wording.routes import certificate_problem, expiry

COLUMNS = ("Domain", "Service", "Certificate", "Issuer", "Expires", "Last minute", "")
_KINDS = {"valid": GOOD, "pending": WAIT, "expiring": WAIT}
_NONE = "No service has a domain. `swarmctl service update --domain-add NAME SERVICE` adds one."


def domains_page(routes: Sequence[RouteSummary], traffic: Traffic | None, rights: Rights, now: float) -> Page:
    rows = {summary.name: _row(summary, traffic, rights, now) for summary in routes}
    return titled("Domains", table("domains", COLUMNS, rows, _NONE))


def _row(summary: RouteSummary, traffic: Traffic | None, rights: Rights, now: float) -> Row:
    route, service = summary.route, summary.service_name
    can_renew = rights.is_admin and not summary.issuer.startswith("secret ")
    responses = traffic_of(summary.service_id, traffic).routes.get(summary.name) or Responses()
    cells = (
        (
            tag("strong", route_link(summary.name)),
            " (closed)" if is_closed(route) else route.redirect and f" → {route.redirect}",
        ),
        tag("a", breakable(service), href=service_path(service)) if summary.service_id else service,
        pill(_KINDS.get(summary.state, BAD), summary.state),
        breakable(summary.issuer),
        expiry(summary, now),
        figures_of(responses, traffic, lead="") if summary.service_id else None,
        form("renew", route.domain, "Renew…") if can_renew else None,
    )
    return Row(cells, certificate_problem(summary))
