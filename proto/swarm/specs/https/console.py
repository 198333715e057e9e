"""What managers, proxies and the console agree on: its route, its links, and the cookie of the route option `login`. Pure."""

import hashlib
from collections.abc import Sequence
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.specs.networking.domains import WILDCARD
from swarm.text.advice import swarmctl
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import ClusterSpec, ServiceSpec

# The console's route travels as that of a service. No service can have this id or this name.
CONSOLE_ID, CONSOLE_NAME = "console", "(console)"
ENABLE = swarmctl("console enable --domain NAME")

SITE_COOKIE = "__Host-swarm-site"
SITE_COOKIE_SECONDS = 12 * 3600
WEBHOOKS_PATH = "/hooks/"  # followed by STACK/TOKEN
SITE_LOGIN_PATH = "/.well-known/swarm/login"  # the console answers it on each domain that has a route with `login`
USER_HEADER = "x-forwarded-user"


class ConsoleSettings(NamedTuple):
    """What `swarmd` tells the console's process. It holds no secret."""

    domain: str
    managers: Sequence[str]  # HOST:PORT of their cluster ports, in the order in which to try them
    enrolment_port: int
    ca_pem: str


def console_spec(cluster: ClusterSpec) -> ServiceSpec:
    """The spec of a service that has only the console's route, if there is one."""
    return ServiceSpec(name=CONSOLE_NAME, routes=[cluster.console] if cluster.console.domain else [])


def check_console_route(where: str, route: Route) -> None:
    """Raises InvalidArgument unless a valid route also suits the console."""
    if route.path or route.domain.startswith(WILDCARD):
        raise InvalidArgument(f"{where}: the console needs one whole domain, as in console.example.com")
    if {field.name for field, _ in route.ListFields()} - {"domain", "issuer", "certificate", "allow"}:
        raise InvalidArgument(f"{where}: the console takes only the options issuer, certificate and allow")


def login_link(domain: str, token: str) -> str:
    return f"https://{domain}/login?token={token}"


def cookie_digest(cookie: str) -> str:
    """The digest of a cookie, as HAProxy's `sha2,hex` computes it."""
    return hashlib.sha256(cookie.encode()).hexdigest().upper()
