"""Reads what Cilium's network policies say about clients from outside the cluster."""

from collections.abc import Iterator

from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import Object
from orchestrator.stacks.compose.kubernetes.pods import Pod

CLUSTERWIDE = "CiliumClusterwideNetworkPolicy"
KINDS = ("CiliumNetworkPolicy", CLUSTERWIDE)
_OUTSIDE = {"all", "world", "world-ipv4"}
_EVERYBODY = "0.0.0.0/0"


def specs_of(policy: Object) -> list[Field]:
    return [policy.spec, *policy.root["specs"].entries()]


def labels_of(pod: Pod) -> dict[str, str]:
    """The pod's labels, in each spelling that a selector may use."""
    labels = {**pod.labels, "io.kubernetes.pod.namespace": pod.objects.namespace_of(pod.workload)}
    return {f"{source}{key}": value for key, value in labels.items() for source in ("", "k8s:", "any:")}


def isolates(spec: Field) -> bool:
    """Whether the selected pods then accept only what some policy admits."""
    return bool(spec["ingress"] or spec["ingressDeny"]) and spec["enableDefaultDeny"]["ingress"].flag(default=True)


def admitted_ports(spec: Field) -> Iterator[list[Field]]:
    """The ports that are open to everybody, for any request. An empty list stands for all."""
    for rule in spec["ingress"].entries():
        blocks = [each["cidr"].peek() for each in rule["fromCIDRSet"].entries() if not each["except"]]
        if _is_for_the_outside(rule) or _EVERYBODY in (*rule["fromCIDR"].texts(), *blocks):
            yield from _port_lists(rule)


def denied_ports(spec: Field) -> Iterator[list[Field]]:
    """The ports that some outside clients may not reach, whatever other rules admit. An empty list stands for all."""
    for rule in spec["ingressDeny"].entries():
        if _is_for_the_outside(rule) or rule["fromCIDR"] or rule["fromCIDRSet"]:
            yield from _port_lists(rule)


def _is_for_the_outside(rule: Field) -> bool:
    """Whether the rule applies to clients outside the cluster.

    A rule with ports and no source applies to all sources. An empty rule applies to none."""
    has_source = any(name.startswith("from") for name in rule.pairs())
    return not _OUTSIDE.isdisjoint(rule["fromEntities"].texts()) if has_source else bool(rule["toPorts"])


def _port_lists(rule: Field) -> list[list[Field]]:
    """The lists of ports that a rule covers. It leaves out the ports at which the rule covers only some requests."""
    if not (rule["toPorts"] or rule["icmps"]):
        return [[]]
    return [each["ports"].entries() for each in rule["toPorts"].entries() if not each["rules"]]
