"""Fills in Docker Swarm's placeholders like `{{.Task.Slot}}`. They can appear in a service's environment, host name and
mount sources, and in secrets and configs that enable them.

The agent fills them in for each task. The managers check them when a service is written, so that users see a misspelled
placeholder as an error.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import MAX_HOST_NAME, OWN_PLACEHOLDERS, is_host_name, is_volume_name, task_name
from swarm.v1 import types_pb2 as types

# Names and semantics: docs.docker.com/engine/reference/commandline/service_create, "Create services using templates".
PLACEHOLDERS = (
    ".Service.ID", ".Service.Name", ".Service.Labels.KEY", ".Node.ID", ".Node.Hostname", ".Node.Platform.OS",
    ".Node.Platform.Architecture", ".Task.ID", ".Task.Name", ".Task.Slot", *OWN_PLACEHOLDERS,
)  # fmt: skip
_ACTION = re.compile(r"\{\{-?\s*(.*?)\s*-?\}\}", re.DOTALL)
_LABEL = re.compile(r'(?:index\s+\.Service\.Labels\s+"([^"]*)"|\.Service\.Labels\.([A-Za-z0-9_]+))')
_CALL = re.compile(r'(secret|config|env)\s+"([^"\\]*)"')  # only in secrets and configs
_TEXT = re.compile(r'"([^"\\]*)"|`([^`]*)`')  # {{"{{"}} stands for two literal braces


@dataclass(frozen=True)
class Values:
    """The values of the placeholders for one task."""

    plain: Mapping[str, str]
    labels: Mapping[str, str] = field(default_factory=dict)  # labels of the service
    missing_label: str = ""
    call: Callable[[str, str], str] | None = None  # the values of `secret "NAME"`, `config "NAME"` and `env "NAME"`


# Sample values for checks. They are valid wherever a name is required.
SAMPLE = Values({name: "11" for name in PLACEHOLDERS if name != ".Service.Labels.KEY"}, missing_label="11")


def values_of(
    task: types.Task, spec: types.ServiceSpec, node: types.NodeDescription, partner: types.Task | None = None
) -> Values:
    """`spec` is the spec of the task's revision. `node` is the node that runs the task. A sidecar has the index and the
    address of its `partner`, and may ask for its id."""
    peer = partner or task
    return Values(
        {
            ".Service.ID": task.service_id,
            ".Service.Name": task.service_name,
            ".Node.ID": task.node_id,
            ".Node.Hostname": node.hostname,
            ".Node.Platform.OS": node.os,
            ".Node.Platform.Architecture": node.architecture,
            ".Task.ID": peer.id if spec.shares_task_id else task.id,
            ".Task.Name": f"{task_name(task.service_name, task.slot, task.node_id)}.{task.id}",
            ".Task.Slot": str(task.slot or task.node_id),
            ".Task.Index": str(max(0, peer.slot - 1)),
            ".Task.Address": peer.attachments[0].address.partition("/")[0] if peer.attachments else node.address,
            ".Node.Address": node.address,
        },
        dict(spec.labels),
    )


def expanded(text: str, values: Values) -> str:
    """Fills in the placeholders. Raises InvalidArgument if one is unknown."""
    return _ACTION.sub(lambda found: _value(found, values), text) if "{{" in text else text


def is_for_slot(volume: str) -> bool:
    """Whether a volume's name in a spec gives each slot a volume of its own."""
    return ".Task.Slot" in volume


def in_slot(text: str, service: str, slot: int) -> str:
    """Fills in what all tasks of a numbered slot have in common, on any node. Other placeholders stay."""
    known = {".Task.Slot": str(slot), ".Service.Name": service}
    return _ACTION.sub(lambda found: known.get(found[1], found[0]), text) if slot and "{{" in text else text


def in_service(text: str, service: str) -> str:
    """Fills in the name of the service. Other placeholders stay."""
    return _ACTION.sub(lambda found: service if found[1] == ".Service.Name" else found[0], text)


def as_first_replica(text: str, service: types.Service) -> str:
    """Fills in the placeholders of the service, for a task of another service. Those of tasks and nodes stay."""
    values = values_of(
        types.Task(service_id=service.id, service_name=service.spec.name), service.spec, types.NodeDescription()
    )

    def fill(found: re.Match[str]) -> str:
        if found[1] == ".Task.Slot" and service.spec.mode.WhichOneof("mode") in ("global", "global_job"):
            return "{{.Node.ID}}"
        return _value(found, values).replace("{{", '{{"{{"}}') if ".Service." in found[1] else found[0]

    return _ACTION.sub(fill, text)


def _value(found: re.Match[str], values: Values) -> str:
    name = found[1]
    if name in values.plain:
        return values.plain[name]
    if label := _LABEL.fullmatch(name):
        return values.labels.get(label[1] or label[2], values.missing_label)
    if literal := _TEXT.fullmatch(name):
        return literal[1] or literal[2] or ""
    calls = ""
    if values.call is not None:
        if call := _CALL.fullmatch(name):
            return values.call(call[1], call[2])
        calls = ', secret "NAME", config "NAME", env "NAME"'
    raise InvalidArgument(
        f"{found[0][:80]!r} is not a placeholder; use one of {', '.join(PLACEHOLDERS)}{calls}"
        ' (write {{"{{"}} for two literal braces)'
    )


def expanded_file(data: bytes, values: Values, call: Callable[[str, str], bytes]) -> bytes:
    """Fills in the placeholders of a secret or config. `call(kind, name)` returns the value of `secret "NAME"`,
    `config "NAME"` or `env "NAME"`. Raises InvalidArgument if a placeholder is unknown."""

    def text(kind: str, name: str) -> str:
        return call(kind, name).decode(errors="surrogateescape")

    filled = expanded(data.decode(errors="surrogateescape"), replace(values, call=text))
    return filled.encode(errors="surrogateescape")


def expanded_command(container: types.ContainerSpec, values: Values, call: Callable[[str, str], bytes]) -> list[str]:
    """The words of a templated command and its arguments; otherwise none. See `expanded_file`."""
    words = (*container.command, *container.args) if container.templated_command else ()
    return [expanded_file(word.encode(), values, call).decode(errors="replace") for word in words]


def has_placeholders(container: types.ContainerSpec) -> bool:
    """Whether there may be placeholders. A quick test that avoids computing their values."""
    return any(
        "{{" in text for text in (container.hostname, *container.env, *(mount.source for mount in container.mounts))
    )


def expand_container(container: types.ContainerSpec, values: Values) -> types.ContainerSpec:
    """The container with all placeholders filled in, or the same object if it has none. Raises InvalidArgument if a
    result is not a valid host name or volume name."""
    if not has_placeholders(container):
        return container
    filled = types.ContainerSpec()
    filled.CopyFrom(container)
    filled.hostname = expanded(container.hostname, values)
    if filled.hostname != container.hostname and not is_host_name(filled.hostname):
        reason = (
            f"has {len(filled.hostname)} characters; Linux allows {MAX_HOST_NAME}"
            if len(filled.hostname) > MAX_HOST_NAME
            else "may have letters, digits, '-' and '.' only"
        )
        raise InvalidArgument(f"the host name {container.hostname!r} becomes {filled.hostname!r}, which {reason}")
    filled.env[:] = [expanded(entry, values) for entry in container.env]
    for mount in filled.mounts:
        template, mount.source = mount.source, expanded(mount.source, values)
        if any(found[1] in OWN_PLACEHOLDERS for found in _ACTION.finditer(template)):
            raise InvalidArgument(f"the mount {template!r} cannot have this placeholder; use .Task.Slot or .Node.ID")
        is_named = mount.type == types.MOUNT_TYPE_VOLUME and mount.source != template
        if is_named and not is_volume_name(mount.source):
            raise InvalidArgument(f"the volume {template!r} becomes {mount.source!r}, which is not a valid volume name")
    return filled
