"""Converts a standalone container's spec to and from the body of Docker's create request."""

import copy
import json
from collections.abc import Iterator
from itertools import permutations
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import MINIMUM_MEMORY, NO_NETWORK, PREDEFINED_NETWORKS, split_link
from swarm.specs.containers.log_drivers import OPTIONS
from swarm.specs.containers.restart_rules import check_restart_rule
from swarm.specs.images.references import is_bare_id
from swarm.specs.services import settings
from swarm.specs.syntax.fields import capability
from swarm.specs.syntax.setting import value_at
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from orchestrator.docker import mount_syntax
from orchestrator.docker.loose import Loose, parse, put, taken
from orchestrator.docker.parts import LIST, Json, ignored, is_set, mount_warnings, parsing, refuse_unknown
from orchestrator.docker.table import CONTAINER_FIELDS, assign

BRIDGE = "bridge"
MAX_TERMINAL = 65_535  # rows or columns
NO_NEW_PRIVILEGES = ("no-new-privileges", "no-new-privileges:true", "no-new-privileges=true")
UNCONFINED_PATHS = "systempaths=unconfined"
# Fields that clients act on themselves, or that only Windows needs, by their paths in lower case.
_IGNORED = (
    *("attachstdin", "attachstdout", "attachstderr", "argsescaped"),
    *("name", "platform"),  # dockerode repeats the query in the body
    "hostconfig.containeridfile",
)
_ENDPOINT_SETTINGS = ("Aliases", "Links", "IPAMConfig", "MacAddress", "GwPriority", "DriverOpts")
_READ_ONLY_ENDPOINT_FIELDS = (  # clients return what they have read
    *("networkid", "endpointid", "gateway", "ipaddress", "ipprefixlen", "ipv6gateway", "globalipv6address"),
    *("globalipv6prefixlen", "dnsnames"),
)
_DEFAULTS = {  # values that equal an unset field
    "UsernsMode": ("host",),
    "Runtime": ("runc", "io.containerd.runc.v2"),
    "Isolation": ("default",),
}
# Fields that get a warning: those of the body, and those of `HostConfig`. Docker warns, too, if a kernel lacks a limit.
_DISCARDED_CONFIG = ("OnBuild", "Shell")
_DISCARDED = (
    *("BlkioWeight", "BlkioWeightDevice", "BlkioDeviceReadBps", "BlkioDeviceWriteBps", "BlkioDeviceReadIOps"),
    *("BlkioDeviceWriteIOps", "CpuRealtimePeriod", "CpuRealtimeRuntime", "KernelMemory", "KernelMemoryTCP"),
    *("CpuCount", "CpuPercent", "IOMaximumIOps", "IOMaximumBandwidth"),  # only for Windows
    "Annotations",
)
_UPDATABLE = (  # the fields of `HostConfig` that `docker update` changes, in lower case
    *("memory", "memoryswap", "memoryreservation", "memoryswappiness", "oomkilldisable", "pidslimit", "restartpolicy"),
    *("nanocpus", "cpushares", "cpuperiod", "cpuquota", "cpusetcpus", "cpusetmems"),
)


def read_container(document: Loose) -> containers.LocalContainerSpec:
    """Reads Docker's document for a new container. Raises InvalidArgument for invalid and unsupported settings."""
    with parsing("the container"):
        text = json.dumps(document)
        rest: Loose = parse(text.encode())
        _normalize(rest)
        spec = containers.LocalContainerSpec(document=text)
        spec.task.container.image = taken(rest, "Image") or ""
    if not spec.task.container.image:
        raise InvalidArgument("no image is named")
    for field in CONTAINER_FIELDS:
        with parsing(field.json):
            value = taken(rest, field.json)
            if is_set(value) and value != 0:
                assign(spec, field.path, field.codec.read(value))
            elif value == 0 and field.json == "StopTimeout":
                spec.task.container.stop_grace_period.SetInParent()
    host = Loose(rest.pop("HostConfig") or {})
    with parsing("the mounts"):
        volumes = mount_syntax.mounts_of(host.pop("Binds") or (), host.pop("Tmpfs") or {}, rest.pop("Volumes") or {})
        mounted = {mount.target.rstrip("/") for mount in spec.task.container.mounts}
        spec.task.container.mounts.extend(one for one in volumes if one.source or one.target.rstrip("/") not in mounted)
        driver = host.pop("VolumeDriver") or ""
        spec.volume_driver = "" if driver == "local" else driver
        for mount in spec.task.container.mounts:
            if (
                driver
                and mount.type == types.MOUNT_TYPE_VOLUME
                and not (mount.volume.spec.driver or mount.volume.spec.options)
            ):
                mount.volume.spec.driver = driver
    with parsing("HostConfig.ConsoleSize"):
        spec.terminal_rows, spec.terminal_columns = (
            min(size, MAX_TERMINAL) for size in host.pop("ConsoleSize") or (0, 0)
        )
    with parsing("HostConfig.MemorySwap"):
        _read_swap(spec, host.pop("MemorySwap") or 0, host.pop("MemorySwappiness"))
    with parsing("HostConfig.SecurityOpt"):
        _read_security(spec, host)
    with parsing("HostConfig.MaskedPaths or ReadonlyPaths"):
        _read_paths(spec.host, host.pop("MaskedPaths"), host.pop("ReadonlyPaths"))
    with parsing("the networks"):
        _read_networks(spec, host, rest)
    _check(spec)
    if host.get("Runtime") == "nvidia":
        raise InvalidArgument(
            "HostConfig.Runtime: the swarm has one runtime; write --gpus all in place of --runtime nvidia"
        )
    refuse_unknown({**rest, "HostConfig": host}, _IGNORED)
    return spec


def _normalize(body: Loose) -> None:
    host = body.get("HostConfig") or Loose()
    body[body.key("HostConfig")] = host
    if body.get("Runtime"):  # docker-py writes it here, too
        host["Runtime"] = body.pop("Runtime")
    for key in ("Cmd", "Entrypoint"):
        if isinstance(value := body.get(key), str):
            body[body.key(key)] = [value]
    entrypoint, command = body.get("Entrypoint"), body.get("Cmd")
    if entrypoint in ([], [""]) and command:  # without the image's own
        body["Entrypoint"], body["Cmd"] = command, None
    elif entrypoint == [""]:
        raise InvalidArgument("no command specified")
    for key, usual in _DEFAULTS.items():
        if host.get(key) in usual:
            host.pop(key)
    for key in _DISCARDED:
        host.pop(key)
    for key in _DISCARDED_CONFIG:
        body.pop(key)


def discarded(document: Loose) -> list[str]:
    """A warning for each field of a create request that `read_container` drops."""
    host = document.get("HostConfig") or Loose()
    warnings = ignored([*filter(document.get, _DISCARDED_CONFIG), *filter(host.get, _DISCARDED)])
    warnings += [*mount_warnings(host.get("Mounts")), *_cpu_warnings(host)]
    if not _has_endpoints(mode := str(host.get("NetworkMode"))):
        endpoints = (document.get("NetworkingConfig") or {}).get("EndpointsConfig") or {}
        places = [one for one in (document, *endpoints.values()) if isinstance(one, dict)]
        given = [key for key in _ENDPOINT_SETTINGS if any(one.get(key) for one in places)]
        if mode.startswith("container:"):
            given += filter(host.get, ("Dns", "ExtraHosts", "PublishAllPorts"))
        warnings += [f"{key} has no effect in the network {mode}" for key in given]
    return warnings


def _cpu_warnings(limits: Loose) -> list[str]:
    has_both = limits.get("NanoCpus") and (limits.get("CpuQuota") or 0) > 0
    return ["NanoCpus has no effect beside CpuQuota"] if has_both else []


def _has_endpoints(mode: str) -> bool:
    return mode not in PREDEFINED_NETWORKS and not mode.startswith("container:")


def _read_swap(spec: containers.LocalContainerSpec, total: int, swappiness: int | None) -> None:
    """Sets the swap limit and the swappiness. Docker's value is the sum of memory and swap."""
    limits = spec.task.limits
    if total < 0:
        limits.swap_bytes = -1
    elif total and not limits.memory_bytes:
        raise InvalidArgument("You should always set the Memory limit when using Memoryswap limit, see usage")
    elif total and total < limits.memory_bytes:
        raise InvalidArgument("Minimum memoryswap limit should be larger than memory limit, see usage")
    elif total:
        limits.swap_bytes = total - limits.memory_bytes
    if swappiness is not None and swappiness >= 0:
        limits.memory_swappiness = swappiness


def _read_security(spec: containers.LocalContainerSpec, host: Loose) -> None:
    for option in host.pop("SecurityOpt") or ():
        if option in NO_NEW_PRIVILEGES:
            spec.task.container.no_new_privileges = True
        elif option not in ("no-new-privileges:false", "no-new-privileges=false"):
            spec.host.security_options.append(option)


def _read_paths(access: containers.HostAccess, masked: list[str] | None, read_only: list[str] | None) -> None:
    if masked == read_only == []:  # Docker's CLI sends that option in this way
        if UNCONFINED_PATHS not in access.security_options:
            access.security_options.append(UNCONFINED_PATHS)
        return
    for paths, field in ((masked, access.masked_paths), (read_only, access.read_only_paths)):
        if paths is not None:
            field.CopyFrom(containers.PathList(paths=LIST.read(paths)))


def _read_networks(spec: containers.LocalContainerSpec, host: Loose, rest: Loose) -> None:
    mode, address = host.pop("NetworkMode") or "default", rest.pop("MacAddress") or ""
    if rest.pop("NetworkDisabled"):
        mode = NO_NETWORK
    wanted = {
        BRIDGE if name == "default" else name: settings or Loose()
        for name, settings in (taken(rest, "NetworkingConfig.EndpointsConfig") or {}).items()
    }
    rest.pop("NetworkingConfig")
    if mode == "default":
        mode = BRIDGE if BRIDGE in wanted else next(iter(wanted), BRIDGE)
    spec.network_mode = mode
    if not _has_endpoints(mode):
        if host.pop("Links"):
            raise InvalidArgument("conflicting options: links need a network of the container's own")
        if spec.ports and mode not in PREDEFINED_NETWORKS:
            raise InvalidArgument("conflicting options: port publishing and the container type network mode")
        return
    for name, endpoint in wanted.items():
        made = read_endpoint(name, endpoint)
        if name != mode or made.ByteSize() > containers.LocalEndpointSpec(network=name).ByteSize():
            spec.endpoints.append(made)
    if links := host.pop("Links") or ():
        own = next((one for one in spec.endpoints if one.network == mode), None) or spec.endpoints.add(network=mode)
        own.links[:] = {split_link(link): link for link in (*own.links, *links)}.values()
    if address and not any(one.mac for one in spec.endpoints):
        own = next((one for one in spec.endpoints if one.network == mode), None) or spec.endpoints.add(network=mode)
        own.mac = address


def read_endpoint(network: str, settings: Loose) -> containers.LocalEndpointSpec:
    """A container's settings for one network. Raises InvalidArgument."""
    with parsing(f"the network {network}"):
        rest = copy.deepcopy(settings)
        made = containers.LocalEndpointSpec(
            network=network,
            aliases=rest.pop("Aliases") or (),
            links=rest.pop("Links") or (),
            address=taken(rest, "IPAMConfig.IPv4Address") or "",
            address6=taken(rest, "IPAMConfig.IPv6Address") or "",
            link_local=taken(rest, "IPAMConfig.LinkLocalIPs") or (),
            mac=rest.pop("MacAddress") or "",
            gateway_priority=rest.pop("GwPriority") or 0,
            driver_options=rest.pop("DriverOpts") or {},
        )
        refuse_unknown(rest, _READ_ONLY_ENDPOINT_FIELDS)
    return made


def _check(spec: containers.LocalContainerSpec) -> None:
    """Checks and normalizes a container's spec. Settings that services have too get the same checks."""
    container = spec.task.container
    container.env[:] = [text for text in container.env if "=" in text]  # the others have no value on the client's host
    if 0 < spec.task.limits.memory_bytes < MINIMUM_MEMORY:  # a service may have less
        raise InvalidArgument(f"HostConfig.Memory: no process fits into that; give at least {MINIMUM_MEMORY >> 20} MiB")
    if spec.task.log.name and spec.task.log.name not in OPTIONS:
        raise InvalidArgument(f"logger: no log driver named '{spec.task.log.name}' is registered")
    for names in (container.capabilities_add, container.capabilities_drop):
        names[:] = [capability(name, "capability") for name in names]
    checked = types.ServiceSpec(name="container", task=spec.task)
    checked.mode.replicated.replicas = 1
    if is_bare_id(container.image):  # a service needs a name
        checked.task.container.image = f"sha256:{container.image}"
    try:
        for setting in settings():
            setting.check(checked)
    except InvalidArgument as error:
        raise InvalidArgument(_with_dockers_name(str(error))) from None
    check_restart_rule(spec)


def _with_dockers_name(message: str) -> str:
    """Puts Docker's name of the field into a message: `task.limits.memory_bytes: …` becomes `HostConfig.Memory: …`."""
    for field in CONTAINER_FIELDS:
        if message.startswith(tuple(field.path + end for end in ":[.")):
            return field.json + message.removeprefix(field.path)
    return message


# ------------------------------------------------------------------------------------------------------------- to JSON


def sent_document(spec: containers.LocalContainerSpec) -> Loose:
    """The container's create request: as the client sent it, or else a minimal one."""
    made: Loose = parse((spec.document or json.dumps(shown_container(spec))).encode())
    return made


def shown_container(spec: containers.LocalContainerSpec) -> Json:
    found: Json = {"Image": spec.task.container.image, "HostConfig": {"NetworkMode": spec.network_mode or BRIDGE}}
    for field in CONTAINER_FIELDS:
        value = value_at(spec, field.path)
        if value is not None:
            put(found, field.json, field.codec.show(value))
    host, limits = found["HostConfig"], spec.task.limits
    if limits.HasField("swap_bytes"):
        host["MemorySwap"] = -1 if limits.swap_bytes < 0 else limits.memory_bytes + limits.swap_bytes
    if limits.HasField("memory_swappiness"):
        host["MemorySwappiness"] = limits.memory_swappiness
    security = [*(NO_NEW_PRIVILEGES[:1] if spec.task.container.no_new_privileges else ()), *spec.host.security_options]
    if security:
        host["SecurityOpt"] = security
    if spec.host.HasField("masked_paths"):
        host["MaskedPaths"] = list(spec.host.masked_paths.paths)
    if spec.host.HasField("read_only_paths"):
        host["ReadonlyPaths"] = list(spec.host.read_only_paths.paths)
    if spec.endpoints:
        found["NetworkingConfig"] = {"EndpointsConfig": dict(_endpoints(spec))}
    return found


def _endpoints(spec: containers.LocalContainerSpec) -> Iterator[tuple[str, Json]]:
    for one in spec.endpoints:
        settings: dict[str, Any] = {"Aliases": list(one.aliases), "Links": list(one.links), "MacAddress": one.mac}
        if addresses := asked_addresses(one):
            settings["IPAMConfig"] = addresses
        yield one.network, settings | endpoint_options(one)


def endpoint_options(one: containers.LocalEndpointSpec) -> Json:
    found = {"GwPriority": one.gateway_priority, "DriverOpts": dict(one.driver_options)}
    return {key: value for key, value in found.items() if value}


def asked_addresses(one: containers.LocalEndpointSpec) -> Json:
    """Docker's `IPAMConfig`."""
    found = {"IPv4Address": one.address, "IPv6Address": one.address6, "LinkLocalIPs": list(one.link_local)}
    return {key: value for key, value in found.items() if value}


def changed_container(spec: containers.LocalContainerSpec, changes: Loose) -> containers.LocalContainerSpec:
    """The spec after `docker update`, whose body has the limits and the restart policy of `HostConfig`."""
    document = sent_document(spec)
    host = document.get("HostConfig") or Loose()
    spelled = {key.lower(): key for key in host}
    for key, value in changes.items():
        is_given = value is not None if key.lower() == "pidslimit" else bool(value)  # there, 0 removes the limit
        if is_given and key.lower() in _UPDATABLE and not (key.lower() == "restartpolicy" and not value.get("Name")):
            host[key if key in host else spelled.get(key.lower(), key)] = value
    document[document.key("HostConfig")] = host
    for given, other in permutations(("NanoCpus", "CpuQuota")):  # two forms of one limit
        if changes.get(given) and not changes.get(other):
            host.pop(other)
    return read_container(document)


def discarded_changes(changes: Loose) -> list[str]:
    """A warning for each field that `changed_container` drops."""
    dropped = (key for key, value in changes.items() if value and key.lower() not in _UPDATABLE)
    return [f"{key[:80]} cannot be updated and was ignored" for key in dropped] + _cpu_warnings(changes)
