"""All that proxies serve: the routes of services, and that of the console."""

from __future__ import annotations

from swarm.specs.console import CONSOLE_ID, console_spec
from swarm.specs.routes import route_secrets
from swarm.v1.types_pb2 import Service

from orchestrator.store import kinds
from orchestrator.store.snapshot import Snapshot


def console_service(snapshot: Snapshot) -> Service | None:
    """The console as a service that has only a route, with the newest version of its secret. None while it is off."""
    if snapshot.cluster is None or not snapshot.cluster.spec.console.domain:
        return None
    service = Service(id=CONSOLE_ID, spec=console_spec(snapshot.cluster.spec))
    for named in route_secrets(service.spec.routes):
        newest = snapshot.table(kinds.SECRET).by_name(named.name)
        named.id = newest.id if newest else ""
    return service


def all_routed(snapshot: Snapshot) -> tuple[Service, ...]:
    """The services that have routes, and the console."""
    console = console_service(snapshot)
    return (*snapshot.services.routed(), console) if console else snapshot.services.routed()
