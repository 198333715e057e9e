"""Checks a snapshot, and chooses the tasks of each route and the certificate of each domain. Pure.

The managers validate what users write, but all text is checked again here before it reaches HAProxy. One line that
HAProxy refuses would stop all routes. So a bad part is left out, and named in `Sites.problems`.
"""

import ipaddress
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache

from swarm.basics.errors import InvalidArgument
from swarm.rules.routing import task_port
from swarm.specs.https.console import CONSOLE_ID, SITE_LOGIN_PATH
from swarm.specs.https.proxies import INTERNAL_ISSUER
from swarm.specs.https.routes import check_route, route_name
from swarm.specs.https.secrets import page_of, users_of
from swarm.specs.networking.domains import WILDCARD, check_stored, parse_domain, parse_subnet
from swarm.v1.dispatcher_pb2 import Endpoint
from swarm.v1.proxy_pb2 import RoutedService
from swarm.v1.routes_pb2 import Route, RouteSecret

from agent.proxy.logins import entries_of
from agent.proxy.snapshot import ProxySnapshot, backend_name

MAX_WEIGHT = 256  # HAProxy's limit
_WORD = re.compile(r"[A-Za-z0-9_-]{1,64}")  # ids, and the thumbprint


@dataclass(frozen=True)
class RouteTarget:
    """A serving task of a route."""

    task_id: str
    address: str  # with the port
    weight: int
    canary: bool


@dataclass(frozen=True)
class Site:
    """A route that HAProxy can load."""

    service_id: str
    route: Route
    targets: Sequence[RouteTarget] = ()
    users: Mapping[str, str] = field(default_factory=dict)  # hashes of passwords, by name
    has_tasks: bool = False  # also if they only start or stop. With `hold`: also if it only should have some
    has_canary: bool = False
    in_maintenance: bool = False
    page: str = ""
    original_domains: Sequence[str] = ()
    closed: bool = False  # its options are unusable. It stays, so that its requests do not reach a shorter path

    @property
    def is_guarded(self) -> bool:
        """Whether it refuses some requests."""
        route = self.route
        limits = route.allow or route.rate or route.max_body_bytes
        return bool(self.closed or self.users or route.login or route.maintenance or limits)

    @property
    def is_console(self) -> bool:
        return self.service_id == CONSOLE_ID

    @cached_property
    def backend(self) -> str:
        return backend_name(self.service_id, self.route)


@dataclass
class Sites:
    routes: dict[str, Site] = field(default_factory=dict)  # by domain and path
    certificates: dict[str, str] = field(default_factory=dict, repr=False)  # chain and key as PEM, by domain
    trusted: list[str] = field(default_factory=list)
    thumbprint: str = ""
    unchallenged: set[str] = field(default_factory=set)  # domains for which the swarm never uses HTTP-01
    logins: dict[str, str] = field(default_factory=dict)  # the entries of HAProxy's map
    problems: list[str] = field(default_factory=list)

    @contextmanager
    def checking(self, what: str) -> Iterator[None]:
        """Skips the rest of the block after InvalidArgument, and records it."""
        try:
            yield
        except InvalidArgument as error:
            self.problems.append(f"{what}: {error}")


def sites_of(snapshot: ProxySnapshot, usable_pem: Callable[[bytes], str]) -> Sites:  # noqa: C901
    """Checks the snapshot, and keeps what HAProxy can load.

    `usable_pem` returns a chain and its key as HAProxy needs them, or raises InvalidArgument."""
    sites = Sites()
    for subnet in snapshot.settings.spec.trusted:
        with sites.checking("a trusted source"):
            sites.trusted.append(parse_subnet(subnet))
    if snapshot.settings.acme_thumbprint:
        with sites.checking("the ACME account"):
            sites.thumbprint = _word(snapshot.settings.acme_thumbprint)
    for certificate in snapshot.certificates:
        domain = certificate.spec.name
        with sites.checking(f"the certificate of {domain!r}"):
            check_stored(domain, parse_domain(domain))
            if certificate.wanted_issuer == INTERNAL_ISSUER:
                sites.unchallenged.add(domain)
            if certificate.chain_pem:
                sites.certificates[domain] = usable_pem(certificate.chain_pem + b"\n" + certificate.private_key_pem)
    endpoints = defaultdict(list)
    for endpoint in sorted(snapshot.endpoints, key=lambda one: one.task_id):
        endpoints[endpoint.service_id].append(endpoint)
    for service in sorted(snapshot.services, key=lambda one: one.id):
        for route in service.routes:
            name = route_name(route)
            with sites.checking(f"the route {name!r}"):
                bare = Route(domain=route.domain, path=route.path)
                _check(bare.SerializeToString())
                sites.routes[name] = Site(_word(service.id), bare, closed=True)
                if route.certificate.name or route.domain.startswith(WILDCARD):
                    sites.unchallenged.add(route.domain)
                _check(route.SerializeToString())
                users = users_of(_data(snapshot, route.basic_auth)) if route.basic_auth.name else {}
                sites.routes[name] = _site(service, route, endpoints[service.id], users)
                if route.page.name:  # last, because the route works without it
                    sites.routes[name] = replace(sites.routes[name], page=page_of(_data(snapshot, route.page)))
            if route.certificate.name and name in sites.routes:  # also of a closed route: the whole domain needs it
                with sites.checking(f"the certificate of {route.domain!r}"):
                    sites.certificates[route.domain] = usable_pem(_data(snapshot, route.certificate))
    _add_logins(sites, snapshot)
    return sites


def _site(service: RoutedService, route: Route, tasks: Sequence[Endpoint], users: Mapping[str, str]) -> Site:
    """The site for one route of a service.

    With `hold`, even the last task gets no requests while it stops, because its stop signal could lose one."""
    holds = route.HasField("hold")
    return Site(
        service.id,
        route,
        _targets(service, route, [task for task in tasks if not (holds and task.leaving)]),
        users,
        has_tasks=bool(tasks) or (holds and service.expects_tasks),
        has_canary=service.HasField("canary"),
        in_maintenance=not route.redirect and (route.maintenance or service.maintenance),
        original_domains=[parse_domain(each) for each in service.original_domains],
    )


def _add_logins(sites: Sites, snapshot: ProxySnapshot) -> None:
    """Leads the login path of each domain with `login` to the console. Without a console, closes these routes."""
    console = snapshot.console_domain
    for name, site in list(sites.routes.items()):
        if site.route.domain == console and not site.is_console:  # its tasks would get the console's cookie
            del sites.routes[name]
            sites.problems.append(f"the route {name!r}: the console has this domain")
        elif site.route.login and console:
            route = Route(domain=site.route.domain, path=SITE_LOGIN_PATH)
            sites.routes[route_name(route)] = Site(CONSOLE_ID, route)
        elif site.route.login:
            sites.routes[name] = replace(site, closed=True, targets=(), has_tasks=False, has_canary=False)
    if not console:
        return
    for login in snapshot.logins:
        with sites.checking(f"a login of {login.user!r}"):
            sites.logins.update(entries_of(login))


@lru_cache(maxsize=8192)
def _check(route: bytes) -> None:
    """Checks a serialized route. The result is cached, because each change of a task brings all routes again."""
    check_route("route", Route.FromString(route))


def _word(text: str) -> str:
    if not _WORD.fullmatch(text):
        raise InvalidArgument(f"{text[:80]!r} is not an id")
    return text


def _data(snapshot: ProxySnapshot, secret: RouteSecret) -> bytes:
    if secret.id not in snapshot.secrets:
        raise InvalidArgument(f"the secret {secret.name!r} has not arrived")
    return snapshot.secrets[secret.id]


def _targets(service: RoutedService, route: Route, endpoints: Sequence[Endpoint]) -> list[RouteTarget]:
    found = []
    for endpoint in endpoints:
        port = task_port(service, route, endpoint.revision_id)
        if endpoint.serving and 0 < port < 1 << 16 and not route.redirect:
            canary = service.HasField("canary") and endpoint.revision_id == service.canary.revision_id
            found.append((_word(endpoint.task_id), f"{_address(endpoint.address)}:{port}", canary))
    canaries = sum(canary for _, _, canary in found)
    weights = _weights(len(found) - canaries, canaries, min(service.canary.percent, 100))
    return [RouteTarget(task_id, address, weights[canary], canary) for task_id, address, canary in found]


def _address(text: str) -> ipaddress.IPv4Address:
    try:
        return ipaddress.IPv4Address(text)
    except ValueError:
        raise InvalidArgument(f"{text[:80]!r} is not the address of a task") from None


def _weights(others: int, canaries: int, percent: int) -> tuple[int, int]:
    """The weight of each other task and of each canary. If only one kind serves, it gets all requests."""
    if not others or not canaries:
        return MAX_WEIGHT, MAX_WEIGHT
    shares = (100 - percent) / others, percent / canaries
    other, canary = (max(1, round(MAX_WEIGHT * share / max(shares))) if share else 0 for share in shares)
    return other, canary
