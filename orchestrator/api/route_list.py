"""Lists the routes of all services, with the state of their certificates. Pure."""

from collections.abc import Iterator, Mapping
from functools import cache

from swarm.basics.clock import timestamp
from swarm.identity.peers import Peer
from swarm.specs.https.closed import is_closed
from swarm.specs.https.console import CONSOLE_ID
from swarm.specs.https.routes import default_port, route_name
from swarm.v1.control_pb2 import ListRequest, ListRoutesResponse, RouteSummary

from orchestrator.api.listing import Predicate, matching, ordered_page
from orchestrator.core.queries.clone_guards import spec_with_effective_routes
from orchestrator.core.store import Snapshot
from orchestrator.core.teams.visibility import visible_routed_services
from orchestrator.features.https.state import CertificateState, certificate_state
from orchestrator.features.https.upkeep import certificate_route_by_domain

_FILTERS: Mapping[str, Predicate[RouteSummary]] = {
    "name": lambda summary, value: summary.name.startswith(value),
    "service": lambda summary, value: value in (summary.service_name, summary.service_id),
}


def list_routes(snapshot: Snapshot, request: ListRequest, caller: Peer, now: float) -> ListRoutesResponse:
    routes = (
        RouteSummary(
            name=route_name(route),
            route=route,
            service_id="" if service.id == CONSOLE_ID else service.id,
            service_name=service.spec.name,
            port=0 if route.redirect or is_closed(route) else route.port or default_port(service.spec),
        )
        for service in visible_routed_services(snapshot, caller)
        for route in spec_with_effective_routes(snapshot, service.spec).routes
    )
    found = sorted(matching(routes, request.filters, _FILTERS), key=_key)
    choosing = certificate_route_by_domain(snapshot)

    @cache
    def state_of(domain: str) -> CertificateState:
        return certificate_state(snapshot, choosing[domain], now)

    def following(after: tuple[str, str]) -> Iterator[RouteSummary]:
        for summary in found:
            if _key(summary) <= after:
                continue
            state = state_of(summary.route.domain)
            summary.issuer, summary.state = state.issuer, state.state
            summary.problem, summary.advice = state.problem, state.advice
            if state.expires_at:
                summary.expires_at.CopyFrom(timestamp(state.expires_at))
            yield summary

    shown, token = ordered_page(following, _key, request.page_size, request.page_token)
    return ListRoutesResponse(routes=shown, next_page_token=token)


def _key(summary: RouteSummary) -> tuple[str, str]:
    return summary.route.domain, summary.route.path
