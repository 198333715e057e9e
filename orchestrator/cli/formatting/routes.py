"""Tells users where a service answers after a change of its routes."""

from swarm.basics.names import some_of
from swarm.specs.https.closed import open_routes
from swarm.specs.https.routes import route_name
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.cli.formatting import output
from orchestrator.client import lab_ports, labs

MAX_NAMED = 5  # routes


def note_routes(spec: ServiceSpec, before: ServiceSpec | None = None) -> None:
    new, old = (list(map(_address, open_routes(each))) for each in (spec, before or ServiceSpec()))
    if added := [address for address in new if address not in old]:
        output.note(f"Service {spec.name} has the address {some_of(added, MAX_NAMED)}")
        if any(lab_ports.needs_forwarding(route.domain) for route in spec.routes):
            output.note(f"In a lab, that needs a port, which `{labs.command('forward', labs.in_use.get())}` opens")
    if removed := [address for address in old if address not in new]:
        output.note(f"Service {spec.name} no longer has the address {some_of(removed, MAX_NAMED)}")


def _address(route: Route) -> str:
    return f"https://{lab_ports.with_port(route_name(route))}"
