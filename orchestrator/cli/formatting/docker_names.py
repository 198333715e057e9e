"""Docker's names for the fields of our objects, so that Docker's `--format` templates work here.

A name may be a path: our `limits` is Docker's `Resources.Limits`. An empty name means that the object's fields belong to the
object around it. If a name depends on the type of the object, it has the type as a prefix. All other fields have the same
name in Go's spelling: `published_port` is `PublishedPort`.

`orchestrator.docker.table` has the settings of services by their whole paths. A test compares the names here with it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from orchestrator.cli.formatting.messages import Fields, UserKeys

NAMES = {
    # every object
    "service": "",
    "network": "",
    "meta": "",
    "Meta.version": "Version.Index",
    # services
    "task": "TaskTemplate",
    "container": "ContainerSpec",
    "directory": "Dir",
    "health": "Healthcheck",
    "dns": "DNSConfig",
    "capabilities_add": "CapabilityAdd",
    "capabilities_drop": "CapabilityDrop",
    "restart": "RestartPolicy",
    "log": "LogDriver",
    "limits": "Resources.Limits",
    "reservations": "Resources.Reservations",
    "update": "UpdateConfig",
    "rollback": "RollbackConfig",
    "endpoint_mode": "EndpointSpec.Mode",
    "ports": "EndpointSpec.Ports",
    "PortConfig.mode": "PublishMode",
    "NetworkAttachmentConfig.network": "Target",
    "published_ports": "Endpoint.Ports",
    "virtual_ips": "Endpoint.VirtualIPs",
    # nodes
    "desired_role": "Role",
    "address": "Addr",
    "NodeDescription.os": "Platform.OS",
    "NodeDescription.architecture": "Platform.Architecture",
    "engine_version": "Engine.EngineVersion",
    "engine_labels": "Engine.Labels",
    # images
    "names": "RepoTags",
}
_SPELLED = {"id": "ID", "ip": "IP", "ipam": "IPAM", "ips": "IPs", "cpus": "CPUs", "os": "OS", "tty": "TTY"}


def renamed(value: Mapping[str, Any]) -> dict[str, Any]:
    """The object with Docker's names. Nested objects are unchanged."""
    kind = value.kind if isinstance(value, Fields) else ""
    found: dict[str, Any] = {}
    for name, field in value.items():
        path = NAMES.get(f"{kind}.{name}") or NAMES.get(name, spelled(name))
        if path:
            *groups, last = path.split(".")
            place = found
            for group in groups:
                place = place.setdefault(group, {})
            place[last] = field
        elif isinstance(field, Mapping):
            found.update(renamed(field))
        else:  # such as the name of a network
            found[spelled(name)] = field
    return found


def all_renamed(value: Any) -> Any:
    """The object and all nested objects with Docker's names."""
    if isinstance(value, UserKeys):
        return value
    if isinstance(value, Mapping):
        return {name: all_renamed(field) for name, field in renamed(value).items()}
    return [all_renamed(each) for each in value] if isinstance(value, list) else value


def spelled(name: str) -> str:
    """`nano_cpus` as `NanoCPUs`. Names that begin with a capital letter are Go's already."""
    return name if name[:1].isupper() else "".join(_SPELLED.get(word, word.capitalize()) for word in name.split("_"))
