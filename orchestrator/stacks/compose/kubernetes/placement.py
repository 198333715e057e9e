"""Translates the rules that choose the nodes of a pod."""

from collections.abc import Iterator, Sequence

from orchestrator.stacks.compose.kubernetes.document import Keys
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.nodes import Node

_HOST = "kubernetes.io/hostname"
_ATTRIBUTES = {
    _HOST: "node.hostname",
    "kubernetes.io/os": "node.platform.os",
    "kubernetes.io/arch": "node.platform.arch",
}
_MANAGERS = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
_REQUIRED, _PREFERRED = (f"{word}DuringSchedulingIgnoredDuringExecution" for word in ("required", "preferred"))


def placement(pod: Pod) -> Keys:
    keys: Keys = {"constraints": list(_constraints(pod.spec))}
    apart = pod.spec["affinity"]["podAntiAffinity"]
    for term in apart[_REQUIRED].entries():
        if _selects(term, pod, owner=pod) and pod.workload.kind != "DaemonSet":
            term.accept()
            keys["max_replicas_per_node"] = 1
    for wish in apart[_PREFERRED].entries():
        if _selects(wish["podAffinityTerm"], pod, owner=pod):
            wish.accept()  # the scheduler spreads them anyway
    return keys


def keep_apart(pod: Pod, pods: Sequence[Pod]) -> None:
    """Adds the anti-affinity to other workloads. Leaves the terms unread that select none."""
    if pod.workload.kind == "DaemonSet":
        return
    apart, avoided = pod.spec["affinity"]["podAntiAffinity"], {}
    terms = [(wish, wish["podAffinityTerm"], "preferred") for wish in apart[_PREFERRED].entries()]
    terms += [(term, term, "required") for term in apart[_REQUIRED].entries()]  # last, so that they win
    for entry, term, strength in terms:
        for other in pods:
            if other is not pod and _selects(term, other, owner=pod):
                entry.accept()
                avoided[other.key] = entry.put(f"{other.key}={strength}")
    deploy = pod.service["deploy"]
    deploy["placement"] = {**deploy["placement"], "x-avoid": list(avoided.values())}  # sidecars keep the old one


def _constraints(spec: Field) -> Iterator[Node]:
    if name := spec["nodeName"].text():
        yield spec["nodeName"].put(f"node.hostname=={name}")
    for label, value in spec["nodeSelector"].pairs().items():
        if label in _MANAGERS:
            value.accept()
            yield value.put("node.role==manager")
        else:
            yield value.put(f"{_attribute(label)}=={value.text()}")
    yield from affinity_constraints(spec["affinity"]["nodeAffinity"][_REQUIRED])


def affinity_constraints(required: Field) -> Iterator[Node]:
    """Turns a required node affinity into constraints, and leaves unread what they cannot say."""
    terms = required["nodeSelectorTerms"].entries()
    if len(terms) != 1:  # constraints know no "or"
        return
    for rule in terms[0]["matchExpressions"].entries():
        operator, values = rule["operator"].peek(), rule["values"].entries()
        if operator == "NotIn" or (operator == "In" and len(values) == 1):
            sign = rule["operator"].choice({"In": "==", "NotIn": "!="})
            yield from (rule.put(f"{_attribute(rule['key'].text())}{sign}{value.text()}") for value in values)


def _attribute(label: str) -> str:
    return _ATTRIBUTES.get(label.removeprefix("beta."), f"node.labels.{label}")


def _selects(term: Field, pod: Pod, *, owner: Pod) -> bool:
    """Whether a term of `owner` keeps it off the nodes of `pod`."""
    selector = term["labelSelector"]
    matches = [pod.labels.get(name) == value.peek() for name, value in selector["matchLabels"].pairs().items()]
    for rule in selector["matchExpressions"].entries():
        label, values = pod.labels.get(str(rule["key"].peek())), [value.peek() for value in rule["values"].entries()]
        results = {"In": label in values, "NotIn": label not in values, "Exists": label is not None}
        matches.append({**results, "DoesNotExist": label is None}.get(str(rule["operator"].peek()), False))
    own, other = (each.objects.namespace_of(each.workload) for each in (owner, pod))
    namespaces = [each.peek() for each in term["namespaces"].entries()] or [own]
    is_in_scope = pod is owner or term["namespaceSelector"].peek() == {} or other in namespaces
    return bool(matches) and all(matches) and is_in_scope and term["topologyKey"].peek() == _HOST
