"""Turns a Docker Swarm, as the Engine API describes it, into Compose files.

The conversion removes each field that it understands from a copy of the service's spec, and reports the fields that
are left. So nothing is lost silently. Objects without a stack go into an extra stack, `shared`, which the others
refer to.
"""

import base64
import copy
import ipaddress
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from swarm.basics.names import STACK_LABEL
from swarm.specs.images.references import split_reference

from orchestrator.docker.loose import put, taken
from orchestrator.docker.parts import CONTAINER_SPEC, SPAN, is_set
from orchestrator.docker.table import FIELDS, MODES, UPDATE_DEFAULTS, DockerField
from orchestrator.stacks.compose.port_ranges import with_ranges

SHARED = "shared"
_DOCKERS_POOL = ipaddress.ip_network("10.0.0.0/8")  # for overlay networks without a subnet of their own
type Spec = dict[str, Any]


@dataclass
class DockerSwarm:
    """What the Engine API lists."""

    services: list[Spec]
    networks: list[Spec]
    secrets: list[Spec]
    configs: list[Spec]


@dataclass
class StackFiles:
    """One stack. `files`: by their path beside the Compose file; None if the user must supply the content."""

    document: Spec = field(default_factory=lambda: {"services": {}})
    files: dict[str, bytes | None] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)  # what is left for the user to do


def stacks_of(swarm: DockerSwarm) -> dict[str, StackFiles]:
    """The Compose files for what a Docker Swarm runs, by the stack's name.

    `shared` comes first, because it has what others need."""
    found = {SHARED: StackFiles()}
    writer = _Writer(swarm, found)
    for kind, objects in (("networks", swarm.networks), ("secrets", swarm.secrets), ("configs", swarm.configs)):
        for obj in objects:
            writer.declare(kind, obj)
    for service in swarm.services:
        writer.write_service(service["Spec"])
    return {name: stack for name, stack in found.items() if len(stack.document) > 1 or stack.document["services"]}


def _stack_and_key(name: str, labels: Mapping[str, str] | None) -> tuple[str, str]:
    """The stack of an object, and its key there."""
    stack = (labels or {}).get(STACK_LABEL, "")
    return (stack, name.removeprefix(f"{stack}_")) if stack else (SHARED, name)


def _without_stack(labels: Mapping[str, str] | None) -> dict[str, str]:
    return {key: value for key, value in (labels or {}).items() if not key.startswith("com.docker.stack.")}


def _filled(fields: Mapping[str, Any]) -> Spec:
    return {key: value for key, value in fields.items() if is_set(value)}


def _leaves(spec: Spec, path: str = "") -> Iterator[str]:
    """The fields that are set and differ from the defaults."""
    for key, value in spec.items():
        here = f"{path}.{key}" if path else key
        if isinstance(value, dict):
            yield from _leaves(value, here)
        elif is_set(value) and here not in _IGNORED and value != _DEFAULTS.get(here):
            yield here


def span(nanoseconds: int) -> str:
    """A duration as Compose files write it."""
    whole, rest = divmod(nanoseconds, 1_000_000_000)
    return f"{whole}s" if not rest else f"{nanoseconds // 1000}us"


class _Writer:
    def __init__(self, swarm: DockerSwarm, stacks: dict[str, StackFiles]) -> None:
        self._stacks = stacks
        self._owners: dict[tuple[str, str], tuple[str, str]] = {}  # (kind, name) → stack and key
        self._networks = {network["Id"]: network["Name"] for network in swarm.networks}

    def _stack(self, name: str) -> StackFiles:
        return self._stacks.setdefault(name, StackFiles())

    def declare(self, kind: str, obj: Spec) -> None:
        """Adds a network, secret or config to its stack."""
        spec = obj.get("Spec", obj)
        name = spec["Name"]
        if kind == "networks" and (obj["Scope"] != "swarm" or obj["Driver"] != "overlay" or obj.get("Ingress")):
            return
        owner, key = self._owners[kind, name] = _stack_and_key(name, spec.get("Labels"))
        stack = self._stack(owner)
        entry = _network(obj) if kind == "networks" else _filled({"labels": _without_stack(spec.get("Labels"))})
        if kind == "networks":
            for one in entry.get("ipam", {}).get("config", ()):
                if ipaddress.ip_network(one["subnet"]).network_address in _DOCKERS_POOL:
                    note = f"network {name} keeps the subnet {one['subnet']}; if Docker chose it, remove `ipam`"
                    stack.notes.append(note)
        else:
            path = f"{kind}/{key}"
            entry["file"] = path
            if spec.get("Templating"):
                entry["template_driver"] = spec["Templating"]["Name"]
            stack.files[path] = base64.b64decode(spec.get("Data", "")) if kind == "configs" else None
            if kind == "secrets":
                stack.notes.append(f"secret {name}: Docker does not show its content; write it into {path}")
        if name != f"{owner}_{key}":
            entry = {"name": name, **entry}
        stack.document.setdefault(kind, {})[key] = entry

    def _use(self, kind: str, name: str, user: str) -> str:
        """The key under which the stack `user` knows an object."""
        owner, key = self._owners.get((kind, name), (user, name.removeprefix(f"{user}_")))
        declared = self._stack(user).document.setdefault(kind, {})
        if owner != user:
            key = name
            declared.setdefault(key, {"external": True})
        return key

    def write_service(self, source: Spec) -> None:
        spec = copy.deepcopy(source)
        name = spec.pop("Name")
        owner, key = _stack_and_key(name, spec.get("Labels"))
        stack = self._stack(owner)
        if owner == SHARED and not stack.document["services"]:
            stack.notes.append(
                f"services get names like {SHARED}_{name}; others on their networks still find them as {name}"
            )
        found: Spec = {}
        for each in FIELDS:
            value = taken(spec, each.json) if each.compose else None
            if is_set(value) and value != _DEFAULTS.get(each.json):
                value = _written(each, value)
                if is_set(value):
                    put(found, each.compose, value)
        self._write_mode(found, spec.pop("Mode", {}), stack, name)
        self._write_objects(found, spec, owner, key)
        for path in _leaves(spec):
            stack.notes.append(f"service {name}: {path} is not imported")
        stack.document["services"][key] = found

    def _write_mode(self, found: Spec, mode: Spec, stack: StackFiles, name: str) -> None:
        ((kind, fields),) = mode.items()
        if kind == "Replicated":
            put(found, "deploy.replicas", fields.get("Replicas", 1))
            return
        put(found, "deploy.mode", MODES[kind])
        if kind == "ReplicatedJob":
            put(found, "deploy.replicas", fields.get("TotalCompletions", 1))
            if fields.get("MaxConcurrent") != fields.get("TotalCompletions"):
                most = f"`swarmctl service update --max-concurrent {fields.get('MaxConcurrent', 1)}`"
                stack.notes.append(f"service {name}: Compose files cannot say how many tasks run at a time; use {most}")

    def _write_objects(self, found: Spec, spec: Spec, owner: str, key: str) -> None:
        """What a service uses of the swarm's other objects."""
        container = spec["TaskTemplate"]["ContainerSpec"]
        networks: Spec = {}
        for one in [*(taken(spec, "TaskTemplate.Networks") or ()), *(taken(spec, "Networks") or ())]:
            name = self._networks.get(one["Target"], one["Target"])
            if name in ("host", "none"):
                found["network_mode"] = name
                continue
            aliases = [alias for alias in one.get("Aliases") or () if alias != key]
            networks[self._use("networks", name, owner)] = {"aliases": aliases} if aliases else None
        if networks:
            found["networks"] = networks
        for kind, word in (("secrets", "Secret"), ("configs", "Config")):
            for reference in container.pop(f"{word}s", None) or ():
                file = reference.get("File") or {}
                used = {
                    "source": self._use(kind, reference[f"{word}Name"], owner),
                    "target": file.get("Name"),
                    "uid": file.get("UID") if file.get("UID") != "0" else None,
                    "gid": file.get("GID") if file.get("GID") != "0" else None,
                    "mode": f"{file['Mode']:#o}".replace("0o", "0") if file.get("Mode", 0o444) != 0o444 else None,
                }
                found.setdefault(kind, []).append(_filled(used))
        for mount in container.pop("Mounts", None) or ():
            found.setdefault("volumes", []).append(self._mount(mount, owner))

    def _mount(self, mount: Spec, owner: str) -> Spec:
        source, options = mount.get("Source"), mount.get("VolumeOptions") or {}
        found = {"type": mount["Type"], "source": source, "target": mount["Target"], "read_only": mount.get("ReadOnly")}
        if mount["Type"] == "tmpfs":
            tmpfs = mount.get("TmpfsOptions") or {}
            mode = f"{tmpfs['Mode']:#o}".replace("0o", "0") if tmpfs.get("Mode") else None
            found["tmpfs"] = _filled(
                {"size": _size(tmpfs["SizeBytes"]) if tmpfs.get("SizeBytes") else None, "mode": mode}
            )
        if mount["Type"] == "bind":
            bind = mount.get("BindOptions") or {}
            found["bind"] = _filled(
                {"propagation": bind.get("Propagation"), "create_host_path": bind.get("CreateMountpoint")}
            )
        if mount["Type"] == "volume" and source:
            key = found["source"] = self._use("volumes", source, owner)
            driver = options.get("DriverConfig") or {}
            entry = {
                "name": source if source != f"{owner}_{key}" else None,
                "driver": driver.get("Name"),
                "driver_opts": driver.get("Options"),
                "labels": _without_stack(options.get("Labels")),
            }
            self._stack(owner).document["volumes"][key] = _filled(entry)
            note = (
                f"volume {source}: its content stays with Docker; `swarmctl volume restore` takes a tar archive of it"
            )
            if not driver.get("Options") and note not in self._stack(owner).notes:
                self._stack(owner).notes.append(note)
        found["volume"] = _filled({"nocopy": options.get("NoCopy"), "subpath": options.get("Subpath")})
        return _filled(found)


def _network(network: Spec) -> Spec:
    options = {key: value for key, value in (network.get("Options") or {}).items() if not key.endswith("vxlanid_list")}
    subnets = [
        _filled(
            {
                "subnet": one.get("Subnet"),
                "ip_range": one.get("IPRange"),
                "aux_addresses": one.get("AuxiliaryAddresses"),
            }
        )
        for one in (network.get("IPAM") or {}).get("Config") or ()
    ]
    # Docker hands out 10.0.0.0/24, 10.0.1.0/24 and so on. After 256 networks it continues with 10.1.0.0/24, which users may
    # also have chosen: those subnets stay, and `declare` says so.
    chosen = [one for one in subnets if len(one) > 1 or not one["subnet"].startswith("10.0.")]
    fields = {
        "driver_opts": options,
        "internal": network.get("Internal"),
        "attachable": network.get("Attachable"),
        "labels": _without_stack(network.get("Labels")),
        "ipam": {"config": chosen} if chosen else None,
    }
    return _filled(fields)


# ------------------------------------------------------------------------------------------------------ plain fields


def _image(image: str) -> str:
    """The image's name without the digest that Docker adds to a tag. A new deployment asks the registry again."""
    reference = split_reference(image)
    return reference.without_digest if reference.tag else image


def _size(value: int) -> str:
    for unit, size in (("g", 1 << 30), ("m", 1 << 20), ("k", 1 << 10)):
        if value % size == 0:
            return f"{value // size}{unit}"
    return str(value)


def _cpus(value: int) -> str:
    return f"{value / 1e9:g}"


def _hosts(lines: Iterable[str]) -> list[str]:
    return [f"{name}={address}" for address, *names in map(str.split, lines) for name in names]


def _ulimits(limits: Iterable[Spec]) -> Spec:
    return {limit["Name"]: {"soft": limit["Soft"], "hard": limit["Hard"]} for limit in limits}


def _ports(ports: Iterable[Spec]) -> list[Any]:
    return with_ranges([
        _filled({
            "target": port["TargetPort"],
            "published": str(port.get("PublishedPort") or ""),
            "protocol": port["Protocol"] if port["Protocol"] != "tcp" else None,
            "mode": port["PublishMode"] if port["PublishMode"] != "ingress" else None,
        })
        for port in ports
    ])  # fmt: skip


def _preferences(preferences: Iterable[Spec]) -> list[Spec]:
    return [{"spread": one["Spread"]["SpreadDescriptor"]} for one in preferences]


def _resources(resources: Iterable[Spec]) -> list[Spec]:
    found = [one.get("DiscreteResourceSpec") or {**one["NamedResourceSpec"], "Value": 1} for one in resources]
    return [{"discrete_resource_spec": {"kind": one["Kind"], "value": one["Value"]}} for one in found]


_DEFAULTS = {
    f"{CONTAINER_SPEC}.Isolation": "default",
    "TaskTemplate.Runtime": "container",
    "EndpointSpec.Mode": "vip",
    **{
        f"{kind}.{key}": value
        for kind in ("UpdateConfig", "RollbackConfig")
        for key, value in {"Delay": 0, **UPDATE_DEFAULTS}.items()
    },
}
_IGNORED = ("TaskTemplate.ForceUpdate", "TaskTemplate.Placement.Platforms")  # Docker resolves platforms itself
# How Compose files write values that differ from the API's, by the last part of their key. All times are written by `span`.
_WRITTEN: dict[str, Callable[[Any], Any]] = {
    "image": _image,
    "labels": _without_stack,
    "security_opt": lambda _: ["no-new-privileges:true"],
    "extra_hosts": _hosts,
    "ulimits": _ulimits,
    "cpus": _cpus,
    "memory": _size,
    "generic_resources": _resources,
    "preferences": _preferences,
    "ports": _ports,
    "max_failure_ratio": str,
}


def _written(setting: DockerField, value: Any) -> Any:
    if setting.codec is SPAN:
        return span(value)
    convert = _WRITTEN.get(setting.compose.rpartition(".")[2])
    return convert(value) if convert else value
