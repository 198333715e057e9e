"""Finds everything that the proxies serve: the routes of services, and the route of the console (the swarm's web pages)."""

from swarm.basics.names import some_of
from swarm.specs.https.closed import open_routes
from swarm.specs.https.console import CONSOLE_ID, console_spec
from swarm.specs.https.routes import route_name, route_secrets
from swarm.v1.types_pb2 import Service, ServiceSpec

from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import Snapshot


def console_service(snapshot: Snapshot) -> Service | None:
    """The swarm's web console in the form of a service that has only a route. None while the console is off.

    If the route needs a secret, it gets the newest version of that secret.
    """
    if snapshot.cluster is None or not snapshot.cluster.spec.console.domain:
        return None
    service = Service(id=CONSOLE_ID, spec=console_spec(snapshot.cluster.spec))
    for named in route_secrets(service.spec.routes):
        newest = snapshot.table(kinds.SECRET).by_name(named.name)
        named.id = newest.id if newest else ""
    return service


def services_with_routes(snapshot: Snapshot) -> tuple[Service, ...]:
    """The services that have routes, and the console."""
    console = console_service(snapshot)
    return (*snapshot.services.routed(), console) if console else snapshot.services.routed()


def login_without_console_message(snapshot: Snapshot, spec: ServiceSpec) -> str:
    """The message for a service whose routes have the option `login` while the console, which logs visitors in, is off.

    Such routes let nobody in. Empty if the console is on, or if no route has that option."""
    names = [route_name(route) for route in open_routes(spec) if route.login]
    if not names or console_service(snapshot):
        return ""
    return f"lets no visitor in at {some_of(names)}, because the option `login` needs the web console, which is off"
