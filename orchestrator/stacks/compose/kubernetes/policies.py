"""Finds the ignored objects whose loss would be a gap: backups, and rules that keep clients from a route or a port."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import Object, Objects
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.nodes import Entrance


def check_ignored(objects: Objects, pods: Sequence[Pod]) -> None:
    for pod in pods:
        policies = [each for each in objects.ignored("NetworkPolicy") if _isolates(each, pod)]
        rules = [rule for each in policies for rule in each.spec["ingress"].entries() if _has_any_source(rule)]
        for policy in policies:
            policy.root.gap(_unguarded(pod), {pod.key}, partial(_is_limited, rules, pod))
        for policy in objects.ignored("AuthorizationPolicy"):
            if policy.spec["action"].peek() != "AUDIT" and _selects(policy, policy.spec["selector"], pod):
                policy.root.gap(_unguarded(pod), {pod.key}, lambda entrance: True)
    for backup in objects.ignored("Schedule", "ReplicationSource"):
        backup.root.gap("nothing would be backed up; leave it out, and write x-backups in a Compose file", None)


def _unguarded(pod: Pod) -> str:
    return (
        f"it would not keep any client from the routes and published ports of {pod.workload.name}; "
        "leave it out if they may be public, or else remove them, or guard the routes in a Compose file (x-domains)"
    )


def _isolates(policy: Object, pod: Pod) -> bool:
    directions = policy.spec["policyTypes"].texts() or ["Ingress"]
    return "Ingress" in directions and _selects(policy, policy.spec["podSelector"], pod)


def _selects(policy: Object, selector: Field, pod: Pod) -> bool:
    """An empty selector selects all pods of the namespace."""
    return (
        pod.objects.namespace_of(policy) == pod.objects.namespace_of(pod.workload)
        and selector["matchLabels"].labels().items() <= pod.labels.items()
        and all(_holds(each, pod) for each in selector["matchExpressions"].entries())
    )


def _holds(expression: Field, pod: Pod) -> bool:
    value = pod.labels.get(expression["key"].text())
    is_listed, exists = value in expression["values"].texts(), value is not None
    return expression["operator"].choice(
        {"In": is_listed, "NotIn": not is_listed, "Exists": exists, "DoesNotExist": not exists}
    )


def _has_any_source(rule: Field) -> bool:
    blocks = [peer["ipBlock"] for peer in rule["from"].entries()]
    return not blocks or any(block["cidr"].peek() == "0.0.0.0/0" and not block["except"] for block in blocks)


def _is_limited(open_rules: Sequence[Field], pod: Pod, entrance: Entrance) -> bool:
    """Policies add up, so one rule that admits all sources is enough."""
    return not any(
        not rule["ports"] or any(_covers(port, pod, entrance) for port in rule["ports"].entries())
        for rule in open_rules
    )


def _covers(port: Field, pod: Pod, entrance: Entrance) -> bool:
    if port["protocol"].text("TCP").lower() != entrance.protocol:
        return False
    return not port["port"] or (first := pod.port(port["port"])) <= entrance.target <= port["endPort"].number(first)
