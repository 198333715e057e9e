"""The routes of services, and the rate, errors and latency of their requests."""

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from swarm.basics.errors import Unavailable
from swarm.basics.names import and_more
from swarm.rules.traffic import count, errors, summary, total
from swarm.specs.https.routes import route_name
from swarm.v1 import types_pb2 as types
from swarm.v1.traffic_pb2 import Responses, ServiceTraffic, Traffic, TrafficRequest

from orchestrator.client import lab_ports
from orchestrator.console.markup import Markup, breakable, tag

if TYPE_CHECKING:
    from swarm.v1.overview_pb2_grpc import OverviewStub

    from orchestrator.client.caller import Caller

PERIOD = 5.0  # seconds between two readings while a page is open
NAMED = 2  # routes that `routes_line` names
MANY_ERRORS = 0.05  # share of the requests


def read_traffic(managers: Caller[OverviewStub]) -> Traffic | None:
    """The last minute. None without a leader."""
    with suppress(Unavailable):
        return managers.call(lambda stub: stub.GetTraffic, TrafficRequest())
    return None


def routes_line(service: types.Service, traffic: Traffic | None) -> Markup | None:
    """The routes of a service in one line, with the figures of all together."""
    names = [route_name(route) for route in service.spec.routes]
    if not names:
        return None
    figures = figures_of(total(traffic_of(service.id, traffic).routes.values()), traffic)
    return tag("p", ", ".join(names[:NAMED]), and_more(names, NAMED), figures, class_="routes")


def route_rows(service: types.Service, traffic: Traffic | None) -> Iterator[tuple[str, Markup]]:
    """The rows for the routes on a service's page, by the ids of the elements."""
    counted = traffic_of(service.id, traffic).routes
    for number, route in enumerate(service.spec.routes):
        name = route_name(route)
        link = route_link(name)
        redirect = f" redirects to {route.redirect}" if route.redirect else None
        figures = figures_of(counted.get(name) or Responses(), traffic)
        yield f"route-{number}", tag("li", tag("strong", "Route "), link, redirect, figures, id=f"route-{number}")
    if service.spec.routes and traffic is not None:
        text = "; ".join(("Requests of the last minute", *traffic.missing))
        yield "counted", tag("li", f"{text}.", class_="note", id="counted")


def route_link(name: str) -> Markup:
    return (
        breakable(name)
        if name.startswith("*")
        else tag("a", breakable(name), href=f"https://{lab_ports.with_port(name)}")
    )


def traffic_of(service_id: str, traffic: Traffic | None) -> ServiceTraffic:
    return (traffic and traffic.services.get(service_id)) or ServiceTraffic()


def figures_of(responses: Responses, traffic: Traffic | None, lead: str = " · ") -> Markup | None:
    if traffic is None or not traffic.seconds:  # no proxy has answered
        return None
    is_bad = errors(responses) > count(responses) * MANY_ERRORS
    return tag("span", lead, summary(responses, traffic.seconds), class_="use errors" if is_bad else "use")
