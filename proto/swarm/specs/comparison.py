"""Compares the specs of a service setting by setting, and moves settings from one spec to another. Pure.

A *setting* is what a user can change on its own: the image, the replicas, one variable, one mount. Its name has no value,
for example `variable LOG_LEVEL`. Fields that only make sense together have one name.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from copy import deepcopy
from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from swarm.specs.https.routes import match_labels, needs_default_port
from swarm.specs.networking.ports import span
from swarm.v1.types_pb2 import PORT_PROTOCOL_UDP, ServiceSpec

IMAGE, RESTART = "image", "restart counter"
_NAMES = {
    "mode": "replicas",
    "autoscale.target": "autoscale.expr",
    "task.force_update": RESTART,
    "task.placement.platforms": IMAGE,
    **{f"task.container.{field}": IMAGE for field in ("image", "image_digest", "image_in_swarm")},
}
_ITEMS: Mapping[str, Callable[[Any], str]] = {  # the lists in which each item is a setting
    "ports": lambda port: (
        f"port {span(port.target_port, port.further_ports)}{'/udp' if port.protocol == PORT_PROTOCOL_UDP else ''}"
    ),
    "alerts": lambda alert: f"alert {alert.name}",
    "routes": lambda route: f"route {route.domain}{route.path}",
    "task.placement.constraints": lambda text: f"constraint {text}",
    "task.container.env": lambda entry: f"variable {entry.partition('=')[0]}",
    "task.container.secret_variables": lambda used: f"variable {used.target}",
    "task.container.secrets": lambda used: f"secret {used.target or used.name}",
    "task.container.configs": lambda used: f"config {used.target or used.name}",
    "task.container.mounts": lambda mount: f"mount {mount.target}",
}
_DERIVED = ("image_ports", "image_database_port")  # from the image


def changed_settings(one: ServiceSpec, other: ServiceSpec) -> set[str]:
    """The names of the settings in which the specs differ."""
    return set(_differing(one, other, ""))


def changed_in_tasks(one: ServiceSpec, other: ServiceSpec) -> set[str]:
    """The names of the settings in which their tasks differ. A restart is no difference."""
    return set(_differing(one.task, other.task, "task.")) - {RESTART}


def concerns_room(name: str) -> bool:
    """Whether this setting may change what a task holds of its node."""
    return name.startswith(("reservations.", "port "))


def with_settings(spec: ServiceSpec, source: ServiceSpec, names: Collection[str]) -> ServiceSpec:
    """A copy of `spec` that has these settings as `source` has them. One that `source` lacks is removed."""
    made = deepcopy(spec)
    if not (names := changed_settings(spec, source).intersection(names)):
        return made
    _take(made, source, names, "")
    if not any(_differing(made.task, source.task, "task.")):
        made.task.CopyFrom(source.task)  # another order in a list would replace the tasks
    match_labels(made.routes)
    ports = source.image_ports if IMAGE in names or not spec.image_ports else spec.image_ports
    made.image_ports[:] = ports if needs_default_port(made) else ()
    return made


def _differing(one: Any, other: Any, prefix: str) -> Iterator[str]:
    if one == other:
        return
    for field in one.DESCRIPTOR.fields:
        path = prefix + field.name
        if _is_section(field, path):
            yield from _differing(getattr(one, field.name), getattr(other, field.name), f"{path}.")
        else:
            first, second = _settings(one, field, path), _settings(other, field, path)
            yield from (name for name in first | second if first.get(name) != second.get(name))


def _take(made: Any, source: Any, names: Collection[str], prefix: str) -> None:
    for field in made.DESCRIPTOR.fields:
        path = prefix + field.name
        if not _is_section(field, path):
            own = _settings(made, field, path)
            taken = {name: values for name, values in _settings(source, field, path).items() if name in names}
            result = {name: values for name, values in (own | taken).items() if name in taken or name not in names}
            if result != own:
                _set(made, field, [value for values in result.values() for value in values])
        elif getattr(made, field.name) != getattr(source, field.name):
            _take(getattr(made, field.name), getattr(source, field.name), names, f"{path}.")
            if not (getattr(made, field.name).ByteSize() or source.HasField(field.name)):
                made.ClearField(field.name)


def _is_section(field: FieldDescriptor, path: str) -> bool:
    """Whether the field is a message whose own fields are the settings."""
    is_ours = field.message_type is not None and field.message_type.file.package == "swarm.v1"
    return is_ours and not field.is_repeated and path not in _NAMES


def _is_map(field: FieldDescriptor) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _settings(message: Any, field: FieldDescriptor, path: str) -> dict[str, list[Any]]:
    """The values in one field, by the name of their setting."""
    name, value = _NAMES.get(path, path.removeprefix("task.")), getattr(message, field.name)
    if path in _DERIVED or not (message.HasField(field.name) if field.has_presence else value):
        return {}
    if _is_map(field):
        return {f"{name} {key}": [(key, value[key])] for key in value}
    found: dict[str, list[Any]] = {}
    for item in value if field.is_repeated else [value]:
        found.setdefault(_ITEMS[path](item) if path in _ITEMS else name, []).append(item)
    return found


def _set(message: Any, field: FieldDescriptor, values: list[Any]) -> None:
    value = dict(values) if _is_map(field) else values if field.is_repeated else next(iter(values), None)
    part = type(message)(**{field.name: value})
    message.ClearField(field.name)
    message.MergeFrom(part)
