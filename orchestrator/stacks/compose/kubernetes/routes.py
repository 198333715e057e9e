"""Translates Ingresses and HTTPRoutes into routes. A rule that may guard a site is never dropped: it is an error."""

import re
from collections.abc import Sequence
from itertools import product
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.specs.https.guards import prefix_of
from swarm.specs.https.routes import parse_route

from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.internal import guarding_backends, internal_gateways, internal_ingress
from orchestrator.stacks.compose.kubernetes.objects import Object, Objects
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.kubernetes.services import first_of, selected, target_port
from orchestrator.stacks.compose.kubernetes.sources import TLS_KEYS
from orchestrator.stacks.compose.nodes import Entrance
from orchestrator.stacks.compose.syntaxes import joined

_NGINX = "nginx.ingress.kubernetes.io/"
_ALLOWED = (f"{_NGINX}whitelist-source-range", f"{_NGINX}allowlist-source-range")
_GUARD = re.compile(r"[/.]o?auth\b|source-range|middlewares|(allow|deny|white|black)-?list|inbound-cidrs")
_UNGUARDED = "without it the site may be open to all; leave it out, and guard the route in a Compose file (x-domains)"
_ANY_REST = re.compile(r"(\(/\|\$\)|/\??)?(\(\.[*+]\)|\.?\*)$")  # as in /api(/|$)(.*)
_NO_HOST = "ignored: a route needs a host name"
_PUBLIC = (
    "this keeps clients out, but the route would be open to all; "
    "leave it out if the route may be public, or guard the route in a Compose file (x-domains)"
)


class _Target(NamedTuple):
    pod: Pod
    port: int
    guards: Sequence[Field]  # the ignored objects that keep clients from it


class _Rule(NamedTuple):
    pod: Pod
    entrance: Entrance
    path_type: Field

    @property
    def is_exact(self) -> bool:
        return self.path_type.text() == "Exact"

    def covers(self, other: _Rule) -> bool:
        """Whether it leads all paths below the other's to the same port."""
        is_above = f"{other.entrance.route}/".startswith(f"{self.entrance.route}/")
        return is_above and not self.is_exact and (self.pod, self.entrance.target) == (other.pod, other.entrance.target)

    def must_be_closed(self, mark: Field, message: str) -> None:
        mark.gap(message, {self.pod.key}, self.entrance.__eq__)


class RouteTranslator:
    def __init__(self, objects: Objects, pods: Sequence[Pod]) -> None:
        self._objects, self._pods = objects, pods
        self._known: dict[str, tuple[Pod, list[str]]] = {}  # by domain and path
        self._rules: list[_Rule] = []

    def add_ingress(self, ingress: Object) -> None:
        options, rewrite = _options(ingress.annotations), ingress.annotations[f"{_NGINX}rewrite-target"]
        secrets = {host: each for each in ingress.spec["tls"].entries() for host in each["hosts"].texts()}
        first = len(self._rules)
        for rule in ingress.spec["rules"].entries():
            if not (host := rule["host"].text()):
                rule.warn(_NO_HOST)
                continue
            for entry in rule["http"]["paths"].entries():
                path, backend = _ANY_REST.sub("", entry["path"].text()), entry["backend"]
                entry["pathType"].accept()
                port = (
                    backend["service"]["port"]["number"] or backend["service"]["port"]["name"] or backend["servicePort"]
                )
                if found := self._target(backend["serviceName"] or backend["service"]["name"], port):
                    own = _certificate(secrets[host], found.pod) if host in secrets else []
                    words = [*options, *own, *_stripping(rewrite, path)]
                    self._add(entry, host, path, found, words, path_type=entry["pathType"])
        self._close(first, list(internal_ingress(ingress)))

    def add_http_route(self, route: Object) -> None:
        if not (hosts := route.spec["hostnames"].texts()):
            route.root.warn(_NO_HOST)
            return
        if route.spec["parentRefs"]:
            route.spec["parentRefs"].pass_over("parentRefs")
        first = len(self._rules)
        for rule in route.spec["rules"].entries():
            backends = [each for each in rule["backendRefs"].entries() if each["weight"].peek() != "0"]
            if backends and (found := self._target(backends[0]["name"], backends[0]["port"])):
                backends[0]["kind"].accept("Service")
                backends[0]["namespace"].accept()
                backends[0]["weight"].accept()
                self._add_rule(rule, hosts, found, [*rule["filters"].entries(), *backends[0]["filters"].entries()])
        self._close(first, internal_gateways(route, self._objects))

    def check_exact_paths(self) -> None:
        """Reports exact paths that would open more than they did.

        Call this after all routes are added. A route also matches the paths below its own."""
        for rule in self._rules:
            if rule.is_exact and not any(other.covers(rule) for other in self._rules):
                rule.must_be_closed(
                    rule.path_type, "the paths below this one would be open too; write a prefix if they may be public"
                )

    def _close(self, first: int, marks: Sequence[Field]) -> None:
        """Notes that the rules from this position on must be closed, because `marks` say that they are not for everybody."""
        for rule, mark in product(self._rules[first:], marks):
            rule.must_be_closed(mark, _PUBLIC)

    def _add_rule(self, rule: Field, hosts: list[str], target: _Target, filters: list[Field]) -> None:
        strips = False
        for each in filters:
            if each["extensionRef"] or each["externalAuth"]:
                each.refuse(_UNGUARDED)
            elif each["urlRewrite"].peek() == {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}:
                each.accept()
                strips = True
        for match in rule["matches"].entries() or [rule]:
            if match["headers"] or match["queryParams"] or match["method"]:
                match.warn("ignored: a route matches only the host and the path")
                continue
            path = _ANY_REST.sub("", match["path"]["value"].text())
            for host in hosts:
                options = ["strip-path"] if strips and path.strip("/") else []
                self._add(match, host, path, target, options, path_type=match["path"]["type"])

    def _target(self, name: Field, port: Field) -> _Target | None:
        """The workload behind a port of a Service, and its own port."""
        service, wanted = self._objects.use("Service", name.name()), port.required().text()
        if service is None or not (pods := selected(service, self._pods)):
            name.warn("the route is ignored: the files have no such Service with a workload")
            return None
        pod = first_of(pods, name)
        for each in service.spec["ports"].entries():
            if wanted in (each["name"].peek(), each["port"].peek()) and (number := target_port(each, pod)):
                return _Target(pod, number, guarding_backends(service, each, self._objects))
        port.refuse(f"the Service {service.name} has no port {wanted[:80]!r}")
        return None

    def _add(self, at: Field, host: str, path: str, target: _Target, options: list[str], *, path_type: Field) -> None:
        (pod, port, guards), name = target, f"{host}/{path.strip('/')}".rstrip("/")
        words = [joined({"name": name, "port": port}).removeprefix("name="), *options]
        pod.document.count(at, sum(map(len, words)))
        try:
            route = parse_route(",".join(words), "the route")
            self._rules.append(_Rule(pod, Entrance(port, route=str(prefix_of(route))), path_type))
            self._close(len(self._rules) - 1, guards)
        except InvalidArgument as error:  # the Compose key has the routes of all rules, and the place of only one
            at.refuse(str(error))
        if name not in self._known:
            self._known[name] = pod, words
            pod.service.setdefault("x-domains", at.put([])).value.append(",".join(words))
        elif self._known[name] != (pod, words):
            at.refuse(f"another rule has {name[:80]} already; leave one out")


def _options(annotations: Field) -> list[str]:
    for name, field in annotations.pairs().items():
        if _GUARD.search(name) and name not in _ALLOWED:
            field.refuse(_UNGUARDED)
    for name in (f"{_NGINX}ssl-redirect", f"{_NGINX}force-ssl-redirect", "kubernetes.io/tls-acme"):
        annotations[name].accept("true")
    subnets = [each for name in _ALLOWED for each in annotations[name].text().replace(",", " ").split()]
    options = [
        annotations[f"{_NGINX}backend-protocol"].choice({"HTTP": "", "GRPC": "protocol=h2c"}),
        "sticky" if annotations[f"{_NGINX}affinity"].text() else "",
    ]
    return [*(joined({"allow": subnet}) for subnet in subnets), *filter(None, options)]


def _stripping(rewrite: Field, path: str) -> list[str]:
    if rewrite and rewrite.text() not in ("/", "/$1", "/$2"):
        rewrite.refuse("a route can only remove its prefix; let the application serve the original paths")
    return ["strip-path"] if rewrite and path.strip("/") else []


def _certificate(tls: Field, pod: Pod) -> list[str]:
    """The route's option for its certificate. Without a Secret in the files, the swarm gets a certificate itself."""
    name = tls["secretName"].text()
    if pod.objects.use("Secret", name) is None:
        return []
    entries = pod.sources.all("Secret", tls)
    data = b"\n".join(entries[key].data or b"" for key in TLS_KEYS if key in entries)
    return [f"certificate={pod.document.add_file('secrets', f'{name}.pem', tls, data)}"]
