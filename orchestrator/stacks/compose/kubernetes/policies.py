"""Finds the ignored objects whose loss would be a gap: backups, and rules that keep clients from a route or a port."""

from collections.abc import Mapping, Sequence
from functools import partial

from orchestrator.stacks.compose.kubernetes import cilium
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import Object, Objects
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.nodes import Entrance


def check_ignored(objects: Objects, pods: Sequence[Pod]) -> None:
    for pod in pods:
        _check_network_policies(objects, pod)
        for policy in objects.ignored("AuthorizationPolicy"):
            if policy.spec["action"].peek() != "AUDIT" and _selects(policy, policy.spec["selector"], pod):
                policy.root.gap(_unguarded(pod), {pod.key}, lambda entrance: True)
    for backup in objects.ignored("Schedule", "ReplicationSource"):
        backup.root.gap("nothing would be backed up; leave it out, and write x-backups in a Compose file", None)


def _check_network_policies(objects: Objects, pod: Pod) -> None:
    """Reports a gap for each policy that would close an entrance of the pod.

    Policies add up, so one rule that admits all sources is enough. Only Cilium's can also deny."""
    isolating = [each for each in objects.ignored("NetworkPolicy") if _isolates(each, pod)]
    rules = (rule for each in isolating for rule in each.spec["ingress"].entries())
    admitted = [rule["ports"].entries() for rule in rules if _has_any_source(rule)]
    for policy in objects.ignored(*cilium.KINDS):
        specs = [spec for spec in cilium.specs_of(policy) if _cilium_selects(policy, spec["endpointSelector"], pod)]
        admitted += [ports for spec in specs for ports in cilium.admitted_ports(spec)]
        denied = [ports for spec in specs for ports in cilium.denied_ports(spec)]
        policy.root.gap(_unguarded(pod), {pod.key}, partial(_is_among, denied, pod))
        if any(map(cilium.isolates, specs)):
            isolating.append(policy)
    for policy in isolating:
        policy.root.gap(_unguarded(pod), {pod.key}, lambda entrance: not _is_among(admitted, pod, entrance))


def _unguarded(pod: Pod) -> str:
    return (
        f"it would not keep any client from the routes and published ports of {pod.workload.name}; "
        "leave it out if they may be public, or else remove them, or guard the routes in a Compose file (x-domains)"
    )


def _isolates(policy: Object, pod: Pod) -> bool:
    directions = policy.spec["policyTypes"].texts() or ["Ingress"]
    return "Ingress" in directions and _selects(policy, policy.spec["podSelector"], pod)


def _selects(policy: Object, selector: Field, pod: Pod) -> bool:
    """Whether the policy selects the pod. An empty selector selects all pods of the namespace."""
    return _shares_namespace(policy, pod) and _matches(selector, pod.labels)


def _cilium_selects(policy: Object, selector: Field, pod: Pod) -> bool:
    """Whether a policy of Cilium selects the pod. A policy without this selector is about nodes."""
    is_in_scope = policy.kind == cilium.CLUSTERWIDE or _shares_namespace(policy, pod)
    return selector.exists and is_in_scope and _matches(selector, cilium.labels_of(pod))


def _shares_namespace(policy: Object, pod: Pod) -> bool:
    return pod.objects.namespace_of(policy) == pod.objects.namespace_of(pod.workload)


def _matches(selector: Field, labels: Mapping[str, str]) -> bool:
    has_labels = selector["matchLabels"].labels().items() <= labels.items()
    return has_labels and all(_holds(each, labels) for each in selector["matchExpressions"].entries())


def _holds(expression: Field, labels: Mapping[str, str]) -> bool:
    value = labels.get(expression["key"].text())
    is_listed, exists = value in expression["values"].texts(), value is not None
    return expression["operator"].choice(
        {"In": is_listed, "NotIn": not is_listed, "Exists": exists, "DoesNotExist": not exists}
    )


def _has_any_source(rule: Field) -> bool:
    blocks = [peer["ipBlock"] for peer in rule["from"].entries()]
    return not blocks or any(block["cidr"].peek() == "0.0.0.0/0" and not block["except"] for block in blocks)


def _is_among(port_lists: Sequence[Sequence[Field]], pod: Pod, entrance: Entrance) -> bool:
    """An empty list stands for all ports."""
    return any(not ports or any(_covers(port, pod, entrance) for port in ports) for ports in port_lists)


def _covers(port: Field, pod: Pod, entrance: Entrance) -> bool:
    if port["protocol"].text("TCP").lower() not in (entrance.protocol, "any"):
        return False
    if not port["port"] or port["port"].peek() == "0":
        return True
    return (first := pod.port(port["port"])) <= entrance.target <= port["endPort"].number(first)
