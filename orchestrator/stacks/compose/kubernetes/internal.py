"""Recognizes the fields by which manifests say that a load balancer or a route is not for everybody.

Kubernetes has no field for that. Each cloud and each controller has its own annotations, and users name their classes.
"""

import json
import re
from collections.abc import Iterator

from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import Object, Objects

_INTERNAL = "internal|private|intranet"
_TRUE = "^(?!(false|no|0)$)."  # some take a subnet in place of true
_PRIVATE_ADDRESS = r"(^|, *)(10|172\.(1[6-9]|2\d|3[01])|192\.168)\."
# Patterns for the name of an annotation, and for the values that keep outside clients away.
_OF_BALANCERS = {
    r"[/.-]internal(-load-?balancer|-subnetid|-vpc)?$|loadbalancer-private$|disable-public-network$": _TRUE,
    r"(load-?balancer|metallb|lb).*[/.-](scheme|type|network|pool|class)$": _INTERNAL,
    r"/(loadbalancerips|lb-ipam-ips)$": _PRIVATE_ADDRESS,
}
_OF_INGRESSES = {
    r"ingress\.class$|/scheme$|router\.entrypoints$": _INTERNAL,
    r"appgw.*/use-private-ip$": _TRUE,
}
_GUARDING = {
    r"-snippets?$": r"\b(deny|auth_\w+|internal *;|return +40[134])",
    r"^konghq\.com/plugins$": "auth|acl|jwt|oidc|openid|restrict",
}


def internal_balancer(service: Object) -> Iterator[Field]:
    if service.spec["type"].peek() == "LoadBalancer":
        yield from _matching(service.annotations, _OF_BALANCERS)
        yield from _having(_INTERNAL, service.spec["loadBalancerClass"])
        yield from _having(_PRIVATE_ADDRESS, service.spec["loadBalancerIP"])


def internal_ingress(ingress: Object) -> Iterator[Field]:
    yield from _having(_INTERNAL, ingress.spec["ingressClassName"])
    yield from _matching(ingress.annotations, _OF_INGRESSES | _GUARDING)


def internal_gateways(route: Object, objects: Objects) -> list[Field]:
    """The route's references to internal gateways. Empty if one of the route's gateways is public."""
    parents = route.spec["parentRefs"].entries()
    for parent in parents:
        gateways = (each for each in objects.ignored("Gateway") if each.name == parent["name"].peek())
        classes = (each.spec["gatewayClassName"] for each in gateways)
        if not _having(f"{_INTERNAL}|-rilb", parent["name"], parent["sectionName"], *classes):
            return []
    return parents[:1]


def guarding_backends(service: Object, port: Field, objects: Objects) -> list[Field]:
    """GKE's objects that put a login (IAP) or a firewall (Cloud Armor) before this port of a Service."""
    names = list(_backend_configs(service, port))
    found = [(each, each.spec) for each in objects.ignored("BackendConfig") if each.name in names]
    policies = objects.ignored("GCPBackendPolicy")
    found += [
        (each, each.spec["default"]) for each in policies if each.spec["targetRef"]["name"].peek() == service.name
    ]
    return [each.root for each, settings in found if _guards_backend(settings)]


def _guards_backend(settings: Field) -> bool:
    return settings["iap"]["enabled"].flag() or settings["securityPolicy"].peek() not in (None, "", {}, {"name": ""})


def _backend_configs(service: Object, port: Field) -> Iterator[str]:
    for annotation in (service.annotations[f"{prefix}cloud.google.com/backend-config"] for prefix in ("", "beta.")):
        try:
            chosen = json.loads(str(annotation.peek() or "{}"))
            by_port = chosen.get("ports", {})
            yield by_port.get(port["name"].peek()) or by_port.get(port["port"].peek()) or chosen.get("default", "")
        except ValueError, AttributeError, TypeError, RecursionError:
            annotation.refuse('must be JSON, as in {"default": "NAME"}')


def _having(pattern: str, *fields: Field) -> list[Field]:
    return [field for field in fields if field and re.search(pattern, str(field.peek()).lower())]


def _matching(annotations: Field, patterns: dict[str, str]) -> Iterator[Field]:
    for name, field in annotations.pairs().items():
        for pattern, values in patterns.items():
            if re.search(pattern, name.lower()):
                yield from _having(values, field)
