"""All that the managers assigned to the proxy of this node."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field

from swarm.specs.https.console import CONSOLE_ID
from swarm.specs.https.routes import route_name
from swarm.v1.dispatcher_pb2 import Endpoint
from swarm.v1.proxy_pb2 import ProxyLogin, ProxySettings, RoutedService
from swarm.v1.routes_pb2 import Route
from swarm.v1.site_certificates_pb2 import SiteCertificate


@dataclass(frozen=True)
class ProxySnapshot:
    """All that a node's proxy needs to know at one moment. The protobuf messages are shared: never modify them."""

    settings: ProxySettings = field(repr=False)
    services: tuple[RoutedService, ...] = ()
    endpoints: tuple[Endpoint, ...] = ()  # of the ingress network, also those that do not serve
    certificates: tuple[SiteCertificate, ...] = field(default=(), repr=False)
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)  # the data, by id
    logins: tuple[ProxyLogin, ...] = ()

    @property
    def console_domain(self) -> str:
        """The console's domain. Empty while the console is off."""
        return next((route.domain for one in self.services if one.id == CONSOLE_ID for route in one.routes), "")


def backend_name(service_id: str, route: Route) -> str:
    """HAProxy's name for a route. The servers of this backend are named by the ids of their tasks."""
    return f"{service_id}.{hashlib.sha256(route_name(route).encode()).hexdigest()[:12]}"
