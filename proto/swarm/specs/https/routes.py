"""The routes of a service: `shop.example.com`, `shop.example.com/api,port=8080`, `name=shop.example.com,sticky`. Pure.

Proxies write these values into their configuration, so `check_route` accepts only the stored form of each.

Labels are another way to write routes. They become routes when a spec is read, so a stored spec has no such labels.
"""

import graphlib
import re
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from copy import deepcopy
from typing import Any, NamedTuple

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import PREDEFINED_NETWORKS, some_of
from swarm.specs.https.closed import is_closed
from swarm.specs.https.conflicts import certificate_choice
from swarm.specs.https.guards import Prefix, RouteTable, guards_of, prefix_of
from swarm.specs.https.keeping import GUARDS, Stated, closed_by_flags, kept_guards, with_kept_guards
from swarm.specs.networking.domains import MAX_SUBNETS, WILDCARD, check_stored, parse_domain, parse_subnet
from swarm.specs.networking.networks import SHARED, target_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.syntax import quantities
from swarm.specs.syntax.checks import check_count, check_labels, check_name, in_field, refuse
from swarm.specs.syntax.fields import pairs
from swarm.specs.syntax.setting import Flag, Given, Many, SettingContext, Switch, exclude, unique, value_at
from swarm.specs.syntax.values import Count, Number, Span, Text
from swarm.v1 import routes_pb2
from swarm.v1.routes_pb2 import Route, RouteSecret
from swarm.v1.types_pb2 import ServiceSpec

LABEL = "swarm.domain"
ADMINS = "@admins"  # in the option `login`, in place of a team
MAX_TEXT = 16 << 10  # characters of one route
MAX_PATH = 255  # characters
MAX_RATE = 1_000_000  # requests a second
MAX_TIMEOUT = 24 * 3600.0  # seconds
MIN_HOLD, MAX_HOLD = 10.0, 300.0  # seconds
MAX_HELD = 1000  # requests of one route at one proxy
MAX_ORIGINS = 32
MAX_SECRET_NAME = 64  # characters
_MAX_QUOTED = 100  # characters of the user's text in an error
_NO_DOMAIN = (
    "the domain is missing; write it first, as in shop.example.com,port=8080; "
    "in a YAML list, put the whole route in quotes"
)
_SEGMENT = re.compile(r"[A-Za-z0-9._~@+-]+")


def route_name(route: Route) -> str:
    """The route's name, such as `shop.example.com/api`. It is unique in the swarm."""
    return route.domain + route.path


def route_secrets(routes: Iterable[Route]) -> Iterator[RouteSecret]:
    """The references of these routes to secrets. A closed route uses none."""
    used = (route for route in routes if not is_closed(route))
    return (secret for route in used for secret in (route.certificate, route.basic_auth, route.page) if secret.name)


def default_port(spec: ServiceSpec) -> int:
    """The port of the routes that name none. 0 if the image does not expose exactly one."""
    return spec.image_ports[0] if len(spec.image_ports) == 1 else 0


def needs_default_port(spec: ServiceSpec) -> bool:
    return any(not route.port and not route.redirect for route in spec.routes)


def _parse_path(text: str) -> str:
    segments = text.removeprefix("/").removesuffix("/").split("/") if text not in ("", "/") else []
    path = "".join(f"/{segment}" for segment in segments)
    if len(path) > MAX_PATH:
        raise InvalidArgument(f"the path has {len(path)} characters; at most {MAX_PATH} are allowed")
    if not all(_SEGMENT.fullmatch(segment) and segment.strip(".") for segment in segments):
        raise InvalidArgument(f"{text!r} is not a path prefix; write it as /api/v1, with letters, digits and ._~@+-")
    return path


def _parse_target(text: str) -> str:
    domain, path = _parse_name(text)
    if path or domain.startswith(WILDCARD):
        raise InvalidArgument(f"a redirect leads to one domain and keeps the path, so it cannot lead to {text!r}")
    return domain


def _parse_team(text: str) -> str:
    if text != ADMINS and not re.fullmatch(r"[a-z0-9][a-z0-9-]{0,62}", text):
        raise InvalidArgument(f"login takes the name of a team, or {ADMINS} for administrators only")
    return text


def _parse_origin(text: str) -> str:
    """Parses a site into the form that browsers send in the header `Origin`."""
    found = re.fullmatch(r"(?i)(?:https://)?([^:/*]+)(?::([0-9]{1,5}))?/?", text.strip())
    if not found or not 0 < (port := int(found[2] or 443)) <= 65535:
        raise InvalidArgument(f"allow-origin takes one site with HTTPS, as in https://app.example.com, not {text!r}")
    return f"https://{parse_domain(found[1])}{'' if port == 443 else f':{port}'}"


def _parse_name(text: str) -> tuple[str, str]:
    """The domain and the path of `shop.example.com/api`, also if it was copied from a browser."""
    if text.lower().startswith("http://"):
        raise InvalidArgument("routes serve HTTPS and redirect HTTP there; leave out http://")
    domain, slash, path = re.sub(r"(?i)^https://", "", text).partition("/")
    return parse_domain(domain), _parse_path(slash + path)


class _Stored(Text):
    """Text that has one stored form."""

    def __init__(self, stored: Callable[[str], str]) -> None:
        self._stored = stored

    def parse(self, text: str, where: str) -> str:
        return self._stored(text)

    def check(self, field: str, value: str) -> None:
        check_stored(value, self._stored(value))


class _Word(Text):
    """One of two words. The first is the default."""

    def __init__(self, default: str, other: str, number: int) -> None:
        self._numbers = {default: 0, other: number}

    def parse(self, text: str, where: str) -> int:
        if text not in self._numbers:
            raise InvalidArgument(f"{where} {text!r} is not known; write {' or '.join(self._numbers)}")
        return self._numbers[text]

    def check(self, field: str, value: int) -> None:
        self.parse(self.show(value), field)

    def show(self, value: int) -> str:
        return next((word for word, number in self._numbers.items() if number == value), str(value))


class _Truth(Text):
    def parse(self, text: str, where: str) -> bool:
        return quantities.truth(text, where)

    def check(self, field: str, value: bool) -> None:
        pass

    def show(self, value: bool) -> str:
        return "true"


class _Size(Count):
    def parse(self, text: str, where: str) -> int:
        return quantities.byte_count(text, where)

    def show(self, value: int) -> str:
        """Writes the size with the largest unit that keeps it exact, because Docker's clients send it back."""
        units = (("g", 1 << 30), ("m", 1 << 20), ("k", 1 << 10), ("", 1))
        return next(f"{value // size}{unit}" for unit, size in units if value % size == 0)


class _Secret(Text):
    def parse(self, text: str, where: str) -> RouteSecret:
        if re.search("[/:]", text):
            raise InvalidArgument(
                f"{where} takes the name of a secret; make one with `swarmctl secret create NAME FILE`"
            )
        check_name(where, text, dots=True, maximum=MAX_SECRET_NAME)
        return RouteSecret(name=text)

    def check(self, field: str, value: RouteSecret) -> None:
        self.parse(value.name, field)

    def show(self, value: RouteSecret) -> str:
        return value.name


class _Option(NamedTuple):
    field: str  # of `Route`
    type: Text
    needs_tasks: bool = True  # a redirect cannot have it


_OPTIONS = {
    "port": _Option("port", Number(1, 65535)),
    "strip-path": _Option("strip_path", _Truth("")),
    "protocol": _Option("protocol", _Word("http", "h2c", routes_pb2.ROUTE_PROTOCOL_H2C)),
    "redirect": _Option("redirect", _Stored(_parse_target), needs_tasks=False),
    "issuer": _Option("issuer", _Word("auto", "internal", routes_pb2.ROUTE_ISSUER_INTERNAL), needs_tasks=False),
    "certificate": _Option("certificate", _Secret(""), needs_tasks=False),
    "basic-auth": _Option("basic_auth", _Secret("")),
    "strip-auth": _Option("strip_auth", _Truth("")),
    "login": _Option("login", _Stored(_parse_team)),
    "allow-origin": _Option("allow_origins", _Stored(_parse_origin)),
    "allow": _Option("allow", _Stored(parse_subnet)),
    "sticky": _Option("sticky", _Truth("")),
    "max-body": _Option("max_body_bytes", _Size()),
    "timeout": _Option("timeout", Span(1, MAX_TIMEOUT)),
    "rate": _Option("rate", Count(MAX_RATE)),
    "hold": _Option("hold", Span(MIN_HOLD, MAX_HOLD)),
    "maintenance": _Option("maintenance", _Truth("")),
    "page": _Option("page", _Secret("")),
}
_SWITCHES = ("strip-path", "strip-auth", "sticky", "maintenance")
_REPEATED = ("allow", "allow-origin")


def parse_route(text: str, where: str = "--domain") -> Route:
    """Parses and checks one route. Raises InvalidArgument."""
    with _quoting(text, where):
        route = _parsed(text.strip()).route
        _check_options(route)
    return route


def parse_change(
    text: str, where: str, earlier: Callable[[Route], Route], warn: Callable[[str], object] = str
) -> Route:
    """Like `parse_route`, but keeps the guards of the `earlier` route that the text does not name. An empty value removes one.

    Only `--domain-add` may remove a guard that is not there. Elsewhere, an unset variable is the likelier cause."""
    with _quoting(text, where):
        stated = _parsed(text.strip(), removes=True)
        old = earlier(stated.route)
        route = with_kept_guards(stated, old)
        _check_options(route)
        for guard in () if where.endswith("-add") else GUARDS:
            if guard in stated.named and guard not in {*guards_of(route), *guards_of(old)}:
                raise InvalidArgument(f"{guard} is empty, but there is no such guard to remove; give it a value")
    if prefix_of(old) != prefix_of(route) or is_closed(old):
        for guard in kept_guards(stated, old):
            warn(f"{route_name(route)} keeps the guard {guard} of {route_name(old)}; the option {guard}= removes it")
    return route


@contextmanager
def _quoting(text: str, where: str) -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        text = text.strip()
        quoted = text if len(text) <= _MAX_QUOTED else f"{text[:_MAX_QUOTED]}…"
        raise InvalidArgument(f"{where} {quoted!r}: {error}") from None


def _parsed(text: str, *, removes: bool = False) -> Stated:  # noqa: C901
    """Parses the text of a route. With `removes`, a guard may have an empty value."""
    if len(text) > MAX_TEXT or re.search("[0-9]{300}", text):  # Python refuses to convert very long numbers
        raise InvalidArgument(f"it is too long; at most {MAX_TEXT} characters and 300 digits in a row are allowed")
    if re.search(r",\s*[\w*-]+\.[^=,]+(,|$)", text):
        raise InvalidArgument(
            "a comma begins an option; write one flag or label for each domain, and allow= for each address"
        )
    lists: dict[str, list[str]] = {key: [] for key in _REPEATED}
    named = text if re.match(r'"?[\w -]+=', text) else f"name={text}"
    try:
        given = pairs(named, "", ("name", "path", *_OPTIONS), {"domain": "name"}, _SWITCHES, lists=lists, once=True)
    except InvalidArgument as error:  # the caller quotes the text
        raise InvalidArgument(str(error).removeprefix(f" {named!r}").lstrip(": ")) from None
    given = {key: value.strip() for key, value in given.items()}
    if not given.get("name"):
        raise InvalidArgument(_NO_DOMAIN)
    domain, path = _parse_name(given.pop("name"))
    if path and "path" in given:
        raise InvalidArgument("it has two paths; write one route for each")
    path = path or _parse_path(given.pop("path", ""))
    options = set(given)
    for key in (*GUARDS, "allow-origin") if removes else ():
        if given.get(key) == "" and len(lists.get(key, ())) <= 1:
            del given[key]
            lists.pop(key, None)
    values = {_OPTIONS[key].field: _OPTIONS[key].type.parse(value, key) for key, value in given.items()}
    for key, texts in lists.items():
        values[_OPTIONS[key].field] = list(dict.fromkeys(_OPTIONS[key].type.parse(each, key) for each in texts))
    if "timeout" in values:
        values["timeout"].nanos -= values["timeout"].nanos % 1_000_000  # proxies count milliseconds
        if not values["timeout"].ByteSize():
            raise InvalidArgument("a timeout cannot be 0; write up to 24h, or leave it out for the default")
    return Stated(Route(domain=domain, path=path, **values), options)


def _options(route: Route) -> Iterator[tuple[str, Any]]:
    """The options that the route has, with their values."""
    for key, option in _OPTIONS.items():
        value = value_at(route, option.field)
        if value is not None:
            yield from ((key, each) for each in (value if key in _REPEATED else [value]))


def show_route(route: Route) -> str:
    """The text that `parse_route` turns into this route."""
    return ",".join([route_name(route), *(f"{key}={_OPTIONS[key].type.show(value)}" for key, value in _options(route))])


def check_route(field: str, route: Route) -> None:
    """Raises InvalidArgument unless every field has a value that proxies can use as it is."""
    with in_field(field):
        check_stored(route.domain, parse_domain(route.domain))
        check_stored(route.path, _parse_path(route.path))
    with in_field(f"{field}[{route_name(route)}]"):
        _check_options(route)
        if route.label and not (is_route_label(route.label) and matches_label(route)):
            raise InvalidArgument(f"it differs from its label {route.label[:80]!r}; change the label, or clear it")


def matches_label(route: Route) -> bool:
    """Whether the text of the route's label describes it. Raises InvalidArgument."""
    return show_route(parse_route(route.label_text, "label")) == show_route(route)


def _check_options(route: Route) -> None:
    check_count("allow", len(route.allow), MAX_SUBNETS)
    check_count("allow-origin", len(route.allow_origins), MAX_ORIGINS)
    for key, value in _options(route):
        _OPTIONS[key].type.check(key, value)
        if route.redirect and _OPTIONS[key].needs_tasks:
            raise InvalidArgument(f"a redirect reaches no task, so {key} has no effect; leave it out")
    if route.HasField("hold") and (route.hold.nanos or not route.hold.seconds):
        raise InvalidArgument(f"hold takes whole seconds from {MIN_HOLD:g} to {MAX_HOLD:g}, as in hold=30s")
    if route.redirect == route.domain:
        raise InvalidArgument("it would redirect to itself; name another domain")
    if route.strip_path and not route.path:
        raise InvalidArgument("strip-path needs a path, as in shop.example.com/api,strip-path")
    if route.strip_auth and not route.basic_auth.name:
        raise InvalidArgument("strip-auth needs basic-auth, as in shop.example.com,basic-auth=SECRET,strip-auth")
    if route.allow_origins and not route.login:
        raise InvalidArgument("allow-origin needs login; without that, the tasks decide about origins")
    if route.issuer and route.certificate.name:
        raise InvalidArgument("issuer and certificate exclude each other; leave one out")


def _check_redirects(field: str, routes: Iterable[Route]) -> None:
    targets = {route_name(route): route.redirect + route.path for route in routes if route.redirect}
    try:
        graphlib.TopologicalSorter({name: [target] for name, target in targets.items()}).prepare()
    except graphlib.CycleError as error:
        raise refuse(field, f"{error.args[1][0]} would redirect in a circle; let one route reach the tasks") from None


def is_route_label(key: str) -> bool:
    return key == LABEL or key.startswith(f"{LABEL}.")


def take_labels(spec: ServiceSpec) -> list[Route]:
    """Turns the labels `swarm.domain` and `swarm.domain.ANY` into routes, and returns these. Raises InvalidArgument.

    Each replaces the route that has the same label or name."""
    taken = []
    for key in sorted(filter(is_route_label, spec.labels)):
        check_labels("labels", {key: spec.labels[key]})
        route = parse_route(spec.labels[key], f"label {key}")
        route.label, route.label_text = key, spec.labels.pop(key)
        taken.append(route)
    unique("labels", map(route_name, taken), "{} is named twice")
    replaced = {word for route in taken for word in (("label", route.label), ("name", route_name(route)))}
    _drop(spec, lambda route: ("label", route.label) in replaced or ("name", route_name(route)) in replaced)
    spec.routes.extend(taken)
    return taken


def _drop(spec: ServiceSpec, unwanted: Callable[[Route], bool]) -> None:
    for place in reversed(range(len(spec.routes))):
        if unwanted(spec.routes[place]):
            del spec.routes[place]


def without_routes(spec: ServiceSpec, prefixes: Container[Prefix]) -> ServiceSpec:
    made = deepcopy(spec)
    _drop(made, lambda route: prefix_of(route) in prefixes)
    if not needs_default_port(made):
        del made.image_ports[:]
    return made


def route_labels(spec: ServiceSpec) -> dict[str, str]:
    """The labels that routes were written as, for Docker's clients. `take_labels` does the reverse."""
    return {route.label: route.label_text for route in spec.routes if route.label}


class Routes(Many):
    """The routes of a service. In an update, `--domain` replaces all of them. `keeping` says which guards stay."""

    def __init__(self) -> None:
        super().__init__(
            "domain", "routes", "DOMAIN",
            "Serve it at https://DOMAIN[/PATH]. Options follow, as in shop.example.com,port=8080. They are "
            + ", ".join(_OPTIONS),
            noun="a domain", title="Domain", parse=parse_route, key=route_name, show=show_route, check=check_route,
            lines=True,
        )  # fmt: skip

    def flags(self, *, new: bool) -> Sequence[Flag]:
        replace = Flag(self.flag, self.metavar, "Replace all domains; guards stay unless you name them", repeated=True)
        return [*(() if new else (replace,)), *super().flags(new=new)]

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        if replaces := bool(given.get(self.flag)):
            exclude(given, self.flag, (self.add, self.rm))
        _drop(spec, lambda route: bool(route.label) and route.label in given.get("label-rm", ()))
        labelled = take_labels(spec)
        super().apply(spec, {self.rm: given.get(self.rm)}, context)
        flag = self.flag if replaces else self.add
        if not (texts := given.get(flag)):
            return
        others = context.other_routes(spec)
        own = [deepcopy(route) for route in spec.routes if route not in labelled]
        before = RouteTable([*others, *own])
        written = self._written(texts, f"--{flag}", before, context)
        if replaces:
            routes = [*labelled, *self.merged([route for route in own if is_closed(route)], written)]
        else:
            routes = self.merged(list(spec.routes), written)
        self.assign(
            spec, deepcopy([*routes, *closed_by_flags(before, [*others, *routes], [*labelled, *written], context.warn)])
        )

    def _written(self, texts: Sequence[str], where: str, before: RouteTable, context: SettingContext) -> list[Route]:
        for (
            text
        ) in texts:  # only here, so that a stored route that is named like an option can still be read and removed
            if text.strip().lower().replace("_", "-") in _OPTIONS:
                raise InvalidArgument(f"{where} {text!r}: this is an option, and {_NO_DOMAIN}")
        routes = [
            parse_change(text, where, lambda route: before.serving(prefix_of(route)) or Route(), context.warn)
            for text in texts
        ]
        unique(where, map(route_name, routes), "{} is named twice")
        return routes

    def without(self, items: list[Any], word: str, context: SettingContext) -> list[Any]:
        """The routes without those that `word` names.

        `shop.example.com` removes all routes of this domain, and `shop.example.com/` only the one without a path."""
        named = parse_route(word, f"--{self.rm}")
        paths = (named.path,) if named.path or word.partition(",")[0].endswith("/") else None
        left = [route for route in items if route.domain != named.domain or (paths and route.path not in paths)]
        if len(left) == len(items):
            there = f"; it has {some_of([route_name(route) for route in items], 5)}" if items else ""
            raise FailedPrecondition(f"--{self.rm} {word}: the service has no such route{there}")
        return left

    def check(self, spec: ServiceSpec) -> None:
        super().check(spec)
        if not spec.routes:
            return
        unique(self.path, map(route_name, spec.routes), "{} is named twice")
        unique(self.path, (route.label for route in spec.routes if route.label), "the label {} is used twice")
        choices = {(route.domain, certificate_choice(route)) for route in spec.routes if certificate_choice(route)}
        unique(self.path, sorted(domain for domain, _ in choices), "{} can have only one certificate; name it once")
        _check_redirects(self.path, spec.routes)
        if is_job(spec):
            raise refuse(self.path, "a job cannot have a domain, because its tasks exit; use a long-running service")
        for network in map(target_of, spec.task.networks):
            if network in PREDEFINED_NETWORKS or network.startswith(SHARED):
                raise refuse(
                    self.path,
                    f"a service with the network {network} cannot have a domain: its tasks have no address of their "
                    "own for the proxy",
                )


class Maintenance(Switch):
    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        if given.get(self.flag) and not spec.routes:
            raise InvalidArgument(f"--{self.flag} closes the domains of a service, and this one has none")
        super().apply(spec, given, context)


def match_labels(routes: Iterable[Route]) -> None:
    """Makes each label belong to one route, and state that route.

    After a rollback, a label must show the guards that its route kept.

    A route that stayed may have the label of one that returned. It gets another one, so that Docker's clients
    can still remove it."""
    used = set()
    for route in routes:
        while route.label in used:
            route.label += ".2"
        if route.label:
            used.add(route.label)
            if not matches_label(route):
                route.label_text = show_route(route)
