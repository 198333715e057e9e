"""Translates the variables of a container, and `$(NAME)` in their values and in its command."""

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from decimal import Decimal

from swarm.specs.containers.secret_variables import SCHEME
from swarm.text.decoding import has_invalid_bytes

from orchestrator.stacks.compose.kubernetes.document import Keys, literal
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.kubernetes.sources import KeyEntry
from orchestrator.stacks.compose.nodes import Node

MILLI = Decimal("0.001")
_REFERENCE = re.compile(r"\$\$|\$\(([-.\w]+)\)")
_PLACEHOLDERS = {
    "metadata.uid": "{{.Task.ID}}",
    "spec.nodeName": "{{.Node.Hostname}}",
    **dict.fromkeys(("status.podIP", "status.podIPs"), "{{.Task.Address}}"),
    **dict.fromkeys(("status.hostIP", "status.hostIPs"), "{{.Node.Address}}"),
    "metadata.labels['apps.kubernetes.io/pod-index']": "{{.Task.Index}}",
}


@dataclass(frozen=True)
class Late:
    """A value that only the node knows. `secret`: the key of the secret that has it."""

    template: str
    secret: str = ""


Value = str | Late


def template_of(value: Value) -> str:
    return value.template if isinstance(value, Late) else literal(value)


def downward(source: Field, pod: Pod, container: Field) -> Value | None:
    """The value of the `fieldRef` or `resourceFieldRef` in `source`."""
    if reference := source["resourceFieldRef"]:
        return _resource(reference, pod, container)
    source["fieldRef"]["apiVersion"].accept("v1")
    path = source["fieldRef"]["fieldPath"].required()
    if path.text() in ("metadata.name", "metadata.labels['statefulset.kubernetes.io/pod-name']"):
        return Late(pod.name) if "{{" in pod.name else pod.name
    if path.text() in _PLACEHOLDERS:
        return Late(_PLACEHOLDERS[path.text()])
    if found := re.fullmatch(r"metadata\.(labels|annotations)(?:\['(.*)'\])?", path.text()):
        pairs = pod.metadata[found[1]]
        if found[2]:
            return pairs[found[2]].text()
        return "\n".join(f"{name}={json.dumps(value)}" for name, value in sorted(pairs.labels().items()))
    known = {
        "metadata.namespace": pod.objects.namespace_of(pod.workload),
        "spec.serviceAccountName": str(pod.spec["serviceAccountName"].peek() or "default"),
    }
    if path and path.text() not in known:
        path.refuse(f"{path.text()[:80]!r} is not known on a swarm; write the value itself")
    return known.get(path.text())


def _resource(reference: Field, pod: Pod, container: Field) -> str | None:
    named = (each for each in pod.containers if each["name"].text() == reference["containerName"].text())
    kind, _, name = reference["resource"].required().text().partition(".")
    amount = next(named, container)["resources"][kind][name]
    if not amount and kind == "limits":
        reference.warn("ignored: the container has no such limit")
        return None
    return str(amount.quantity((reference["divisor"].quantity(MILLI) or 1000) * MILLI))


class Environment:
    def __init__(self, container: Field, pod: Pod) -> None:
        self._container, self._pod = container, pod
        self._values: dict[str, Value] = {}
        self._has_links = pod.spec["enableServiceLinks"].flag(default=True)
        self._of_services = pod.service_variables.known(pod.workload) if self._has_links else {}
        if pod.is_job and pod.controller["completionMode"].word("NonIndexed", "Indexed") == "Indexed":
            self._values["JOB_COMPLETION_INDEX"] = Late("{{.Task.Index}}")
        for source in container["envFrom"].entries():
            kind, key = ("Secret", "secretRef") if source["secretRef"] else ("ConfigMap", "configMapRef")
            for name, entry in pod.sources.all(kind, source[key]).items():
                self._set(source["prefix"].text() + name, entry)
        for variable in container["env"].entries():
            self._set(variable["name"].required().text(), self._value(variable))

    def variables(self) -> Keys:
        def written(value: Value) -> str:
            if isinstance(value, Late) and value.secret:
                return SCHEME + value.secret
            return re.sub(f"^{SCHEME}", '{{"secret"}}://', template_of(value))

        return {name: self._container["env"].put(written(value)) for name, value in self._values.items()}

    def of_services(self) -> Node:
        """The variables with the addresses of Services.

        It is there even if empty, because the key marks the services of manifests."""
        pod = self._pod
        return self._container.put(
            pod.service_variables.of_container(pod.workload, self._container) if self._has_links else {}
        )

    def command(self) -> Keys:
        words = {
            ours: [list(self._parts(word)) for word in self._container[theirs].entries()]
            for ours, theirs in (("entrypoint", "command"), ("command", "args"))
        }
        is_late = any(isinstance(part, Late) for line in words.values() for word in line for part in word)
        written = _as_template if is_late else _as_text
        return {**{key: list(map(written, line)) for key, line in words.items()}, "x-templated-command": is_late}

    def probe(self, command: Field) -> list[str]:
        """The expanded command of a probe. As in Kubernetes, it gets only the values that are written in the files."""
        return [_as_text(self._parts(word, late=False)) for word in command.entries()]

    def _set(self, name: str, value: Value | KeyEntry | None) -> None:
        if isinstance(value, KeyEntry):
            value = self._of_entry(name, value)
        if value is not None:
            self._values.pop(name, None)  # nodes fill in secrets in this order
            self._values[name] = value

    def _of_entry(self, name: str, entry: KeyEntry) -> Value:
        if entry.section == "secrets":
            if (entry.data or b"").endswith((b"\n", b"\r")):
                entry.at.warn("a variable does not get the line break at the end of this value")
            return _secret(name, entry.add_to(self._pod.document))
        if entry.data is None:
            entry.at.refuse("the files do not have this ConfigMap; add its manifest with another --compose-file")
        text = (entry.data or b"").decode(errors="surrogateescape")
        if has_invalid_bytes(text):
            entry.at.refuse("a variable must be text in UTF-8; mount this value as a file")
            return ""
        return text

    def _value(self, variable: Field) -> Value | KeyEntry | None:
        source = variable["valueFrom"]
        for kind, reference in (("Secret", source["secretKeyRef"]), ("ConfigMap", source["configMapKeyRef"])):
            if reference:
                return self._pod.sources.one(kind, reference, reference["key"])
        if source:
            return downward(source, self._pod, self._container)
        values = list(self._parts(variable["value"]))
        if not (late := [value for value in values if isinstance(value, Late)]):
            return _as_text(values)
        template = _as_template(values)
        if not any(value.secret for value in late):
            return Late(template)
        name = variable["name"].text()
        file = f"{self._pod.key}.{self._container['name'].text()}.{name}"
        return _secret(
            name, self._pod.document.add_file("secrets", file, variable, template.encode(), is_template=True)
        )

    def _parts(self, field: Field, *, late: bool = True) -> Iterator[Value]:
        """The pieces of a text. An unknown reference stays as it is."""
        text, position = field.text(), 0
        for found in _REFERENCE.finditer(text):
            value = self._values.get(found[1], self._of_services.get(found[1], found[0])) if found[1] else "$"
            self._pod.document.count(field, len(template_of(value)))
            yield from (text[position : found.start()], value if late or isinstance(value, str) else found[0])
            position = found.end()
        yield text[position:]


def _as_text(parts: Iterable[Value]) -> str:
    return "".join(map(str, parts))


def _as_template(parts: Iterable[Value]) -> str:
    """Joins the parts into one template. A brace at the end of one part must not open a placeholder with the next."""
    return "".join(re.sub(r"\{\Z", '{{"{"}}', template_of(part)) for part in parts)


def _secret(variable: str, key: str) -> Late:
    return Late(f'{{{{env "{variable}"}}}}', key)
