"""Containers in Docker's JSON: list, filters and inspect. Pure.

The input is a `LocalContainer`, also for a task (`swarm.rules.task_containers`). Strict clients refuse a document if a field is
missing or has another type, so every response starts from the defaults below.
"""

import copy
import json
import posixpath
import re
import shlex
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument, NoSuchContainer
from swarm.basics.ids import container_id
from swarm.basics.names import MASKED_PATHS, READ_ONLY_PATHS, split_link
from swarm.rules.filters import Filters, check_words, has_name, is_true, matches
from swarm.specs.images.references import split_reference
from swarm.specs.networking.ports import exposed_ports, ports_of
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from orchestrator.docker import mount_syntax
from orchestrator.docker.container_spec import (
    BRIDGE,
    UNCONFINED_PATHS,
    asked_addresses,
    endpoint_options,
    sent_document,
)
from orchestrator.docker.loose import Loose
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker.times import human_duration, moment, when

ANYWHERE = "0.0.0.0"
SHORT_ID = 12  # digits
STATES = ("created", "running", "paused", "restarting", "removing", "exited", "dead")
FILTERS = (
    *("id", "name", "label", "label!", "status", "exited", "ancestor", "network", "volume", "health", "is-task"),
    *("before", "since", "expose", "publish", "until", "isolation"),
)
NODE_NAME = "com.docker.swarm.node.name"  # a label, for the filter `node`
CONFIG: Json = {
    "Hostname": "", "Domainname": "", "User": "", "AttachStdin": False, "AttachStdout": False, "AttachStderr": False,
    "ExposedPorts": {}, "Tty": False, "OpenStdin": False, "StdinOnce": False, "Env": [], "Cmd": None, "Image": "",
    "Volumes": None, "WorkingDir": "", "Entrypoint": None, "OnBuild": None, "Labels": {},
}  # fmt: skip
CONFIG_IF_SET = ("Healthcheck", "StopSignal", "StopTimeout", "Shell", "MacAddress")
HOST_CONFIG: Json = {
    "Binds": None, "ContainerIDFile": "", "LogConfig": {"Type": "json-file", "Config": {}}, "NetworkMode": BRIDGE,
    "PortBindings": {}, "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0}, "AutoRemove": False, "VolumeDriver": "",
    "VolumesFrom": None, "ConsoleSize": [0, 0], "CapAdd": None, "CapDrop": None, "CgroupnsMode": "private", "Dns": [],
    "DnsOptions": [], "DnsSearch": [], "ExtraHosts": None, "GroupAdd": None, "IpcMode": "private", "Cgroup": "",
    "Links": None, "OomScoreAdj": 0, "PidMode": "", "Privileged": False, "PublishAllPorts": False,
    "ReadonlyRootfs": False, "SecurityOpt": None, "UTSMode": "", "UsernsMode": "", "ShmSize": 64 << 20, "Runtime": "runc",
    "Isolation": "", "CpuShares": 0, "Memory": 0, "NanoCpus": 0, "CgroupParent": "", "BlkioWeight": 0,
    "BlkioWeightDevice": [], "BlkioDeviceReadBps": [], "BlkioDeviceWriteBps": [], "BlkioDeviceReadIOps": [],
    "BlkioDeviceWriteIOps": [], "CpuPeriod": 0, "CpuQuota": 0, "CpuRealtimePeriod": 0, "CpuRealtimeRuntime": 0,
    "CpusetCpus": "", "CpusetMems": "", "Devices": [], "DeviceCgroupRules": None, "DeviceRequests": None,
    "MemoryReservation": 0, "MemorySwap": 0, "MemorySwappiness": None, "OomKillDisable": False, "PidsLimit": None,
    "Ulimits": [], "CpuCount": 0, "CpuPercent": 0, "IOMaximumIOps": 0, "IOMaximumBandwidth": 0, "MaskedPaths": None,
    "ReadonlyPaths": None,
}  # fmt: skip
HOST_CONFIG_IF_SET = ("Mounts", "Tmpfs", "Sysctls", "StorageOpt", "Init", "Annotations")
_NO_IPV6: Json = {"IPv6Gateway": "", "GlobalIPv6Address": "", "GlobalIPv6PrefixLen": 0}


def docker_id(each: containers.LocalContainer) -> str:
    """The id that clients see."""
    return container_id(each.task_id) if each.task_id else each.id


def state_of(each: containers.LocalContainer) -> str:
    return enum_word(containers.LocalContainerState.DESCRIPTOR, each.state) or "created"


def is_up(each: containers.LocalContainer) -> bool:
    return state_of(each) in ("running", "paused", "restarting")


def status_text(each: containers.LocalContainer, now: float) -> str:
    """The container's status as `docker ps` shows it: `Up 5 minutes (healthy)`."""
    state = state_of(each)
    if state in ("running", "paused"):
        words = f"Up {human_duration(now - seconds_of(each.started_at))}"
        health = "Paused" if state == "paused" else _health_word(each)
        return f"{words} ({health.replace('starting', 'health: starting')})" if health else words
    ago = f"({each.exit_code}) {human_duration(now - seconds_of(each.finished_at))} ago"
    return {"exited": f"Exited {ago}", "restarting": f"Restarting {ago}", "removing": "Removal In Progress"}.get(
        state, state.title()
    )


def _health_word(each: containers.LocalContainer) -> str:
    return enum_word(types.HealthState.DESCRIPTOR, each.health.state)


def command_text(words: Iterable[str]) -> str:
    return " ".join(word if " " not in word else shlex.quote(word) for word in words)


def labels_of(each: containers.LocalContainer) -> dict[str, str]:
    """The image's labels, overridden by the container's."""
    return {**(_image_config(each).get("Labels") or {}), **each.spec.task.container.labels}


def _image_config(each: containers.LocalContainer) -> Json:
    found: Json = json.loads(each.image_config or b"{}") or {}
    return found


# -------------------------------------------------------------------------------------------------------------- lists


def listed(each: containers.LocalContainer, now: float, *, sizes: bool = False) -> Json:
    """The container as Docker's API lists it."""
    document = sent_document(each.spec) if each.mounts or each.spec.endpoints else Loose()  # it only adds to those
    return {
        "Id": docker_id(each),
        "Names": [f"/{each.name}"],
        "Image": each.spec.task.container.image,
        "ImageID": each.image_id,
        "Command": command_text(each.command),
        "Created": each.created_at.seconds,
        "Ports": _port_list(each),
        **({"SizeRw": each.rewritten_bytes, "SizeRootFs": each.root_bytes} if sizes else {}),
        "Labels": labels_of(each),
        "State": state_of(each),
        "Status": status_text(each, now),
        "HostConfig": {"NetworkMode": each.spec.network_mode or BRIDGE},
        "NetworkSettings": {"Networks": _networks(each, document)},
        "Mounts": _mounts(each, document),
    }


def _port_list(each: containers.LocalContainer) -> list[Json]:
    found: list[Json] = [
        {
            "IP": port_address(port.host_ip),
            "PrivatePort": port.container_port,
            "PublicPort": port.host_port,
            "Type": port.protocol or "tcp",
        }
        for port in each.ports
    ]
    published = {(port["PrivatePort"], port["Type"]) for port in found}
    if is_up(each):
        for number, protocol in sorted(_exposed(each) - published):
            found.append({"PrivatePort": number, "Type": protocol})
    return found


def port_address(host_ip: str) -> str:
    """The host address to show for a published port.

    Clients parse this as one address, so a port for a subnet shows the subnet's first one."""
    return host_ip.partition("/")[0] or ANYWHERE


def is_image(wanted: str, image: str) -> bool:
    """Whether two references name the same image. Without a tag or a digest, the tag is `latest`."""
    asked, own = split_reference(wanted).normalized(), split_reference(image).normalized()
    return asked.name == own.name and asked.tag in ("", own.tag) and asked.digest in ("", own.digest)


def _exposed(each: containers.LocalContainer) -> set[tuple[int, str]]:
    own = [f"{port.container_port}/{port.protocol or 'tcp'}" for port in each.spec.ports]
    return exposed_ports((*each.spec.exposed, *own, *(_image_config(each).get("ExposedPorts") or ())))


def chosen(
    found: Iterable[containers.LocalContainer],
    filters: Filters,
    *,
    all_: bool = False,
    limit: int = 0,
    now: float = 0.0,
) -> list[containers.LocalContainer]:
    """The containers that a client wants to see, the newest first. Raises InvalidArgument and NoSuchContainer.

    Without `all_`, a filter for a state or a `limit`, only running ones."""
    check_words(filters, "status", STATES)
    check_words(filters, "health", ("starting", "healthy", "unhealthy", "none"))
    for code in filters.get("exited", ()):
        if not re.fullmatch("-?[0-9]{1,9}", code):
            raise InvalidArgument(f"invalid filter 'exited={code[:80]}': write an exit code, such as 0")
    has_name(filters)  # refuses a bad pattern even if there are no containers
    newest = sorted(found, key=lambda each: each.created_at.ToNanoseconds(), reverse=True)
    references = [*filters.get("before", ()), *filters.get("since", ())]
    made = {name: _created_at(name, newest) for name in references}
    wants_all = all_ or limit > 0 or bool(filters.keys() & {"status", "exited"})
    with parsing("filters"):
        matching = [each for each in newest if (wants_all or is_up(each)) and _is_wanted(each, filters, made, now)]
    return matching[: limit if limit > 0 else None]


def _created_at(reference: str, found: Sequence[containers.LocalContainer]) -> int:
    named = [each for each in found if each.name == reference.removeprefix("/")]
    for each in named or found:
        if named or docker_id(each).startswith(reference):
            return each.created_at.ToNanoseconds()
    raise NoSuchContainer(f"No such container: {reference[:200]}")


def _is_wanted(each: containers.LocalContainer, filters: Filters, made: Mapping[str, int], now: float) -> bool:
    if not filters:
        return True
    labels, created = labels_of(each), each.created_at.ToNanoseconds()
    image = each.spec.task.container.image

    def has_port(ports: Iterable[tuple[int, str]], wanted: str) -> bool:
        numbers, protocol = ports_of(wanted)
        return any(number in numbers and own == protocol for number, own in ports)

    fits = {
        "id": docker_id(each).startswith,
        "status": lambda state: state == state_of(each),
        "exited": lambda code: int(code) == each.exit_code and not is_up(each) and each.HasField("finished_at"),
        "ancestor": lambda name: (
            is_image(name, image) or each.image_id.removeprefix("sha256:").startswith(name.removeprefix("sha256:"))
        ),
        "network": {
            each.spec.network_mode or BRIDGE, *(name for one in each.endpoints for name in (one.network, one.network_id))
        }.__contains__,
        "volume": {place for mount in each.mounts for place in (mount.name, mount.source, mount.target)}.__contains__,
        "health": lambda health: health == (_health_word(each) or "none"),
        "is-task": lambda word: is_true(word) == ("com.docker.swarm.task.id" in labels),
        "node": {labels.get(NODE_NAME), labels.get("com.docker.swarm.node.id")}.__contains__,
        "before": lambda reference: created < made.get(reference, created),
        "since": lambda reference: created > made.get(reference, created),
        "expose": lambda port: has_port(_exposed(each), port),
        "publish": lambda port: has_port([(one.host_port, one.protocol or "tcp") for one in each.ports], port),
        "until": lambda text: created < moment(text, now).ToNanoseconds(),
    }  # fmt: skip
    return has_name(filters, each.name, f"/{each.name}") and matches(filters, fits, labels)


# ------------------------------------------------------------------------------------------------------------ inspect


def inspected(each: containers.LocalContainer, *, sizes: bool = False) -> Json:
    document, state = sent_document(each.spec), state_of(each)
    path, *arguments = each.command or [""]
    return {
        "Id": docker_id(each),
        "Created": when(each.created_at),
        "Path": path,
        "Args": arguments,
        "State": {
            "Status": state,
            "Running": is_up(each),
            "Paused": state == "paused",
            "Restarting": state == "restarting",
            "OOMKilled": each.out_of_memory,
            "Dead": state == "dead",
            "Pid": each.pid,
            "ExitCode": each.exit_code,
            "Error": each.error,
            "StartedAt": when(each.started_at),
            "FinishedAt": when(each.finished_at),
            **({"Health": _health(each.health)} if each.health.state else {}),
        },
        "Image": each.image_id,
        "ResolvConfPath": each.resolv_conf_path,
        "HostnamePath": each.hostname_path,
        "HostsPath": each.hosts_path,
        "LogPath": each.log_path,
        "Name": f"/{each.name}",
        "RestartCount": each.restart_count,
        "Driver": "overlay",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": "",
        "ExecIDs": None,
        "HostConfig": _host_config(each, document),
        "GraphDriver": {"Data": {"MergedDir": each.rootfs} if each.rootfs else None, "Name": "overlay"},
        **({"SizeRw": each.rewritten_bytes, "SizeRootFs": each.root_bytes} if sizes else {}),
        "Mounts": _mounts(each, document),
        "Config": _config(each, document),
        "NetworkSettings": _network_settings(each, document),
    }


def _completed(document: Mapping[str, Any], defaults: Json, if_set: Iterable[str] = ()) -> Json:
    """The document's values under the names that strict clients know, and defaults for the rest."""
    found = {}
    for key, default in defaults.items():
        value = document.get(key)
        if isinstance(default, dict) and default and isinstance(value, dict):
            value = _completed(value, default)
        found[key] = copy.copy(default) if value in (None, "") else value
    return found | {key: value for key in if_set if (value := document.get(key)) is not None}


def _host_config(each: containers.LocalContainer, document: Loose) -> Json:
    spec, host = each.spec, document.get("HostConfig") or Loose()
    found = _completed(host, HOST_CONFIG, HOST_CONFIG_IF_SET)
    # A user may have removed a link.
    kept = [link for link in found["Links"] or () if any(link in one.links for one in spec.endpoints)]
    found["Links"] = [f"/{target}:/{each.name}/{alias}" for target, alias in map(split_link, kept)] or None
    found["PidsLimit"] = spec.task.limits.pids or None
    found["MemorySwap"] = found["MemorySwap"] or 2 * found["Memory"]
    if not spec.host.privileged and UNCONFINED_PATHS not in spec.host.security_options:
        for key, default in (("MaskedPaths", MASKED_PATHS), ("ReadonlyPaths", READ_ONLY_PATHS)):
            found[key] = list(default) if found[key] is None else found[key]
    found["MemorySwappiness"] = None if found["MemorySwappiness"] == -1 else found["MemorySwappiness"]
    found["ShmSize"] = found["ShmSize"] or HOST_CONFIG["ShmSize"]
    found["NetworkMode"] = BRIDGE if found["NetworkMode"] == "default" else found["NetworkMode"]
    modes = {"NetworkMode": spec.network_mode, "IpcMode": spec.host.ipc_mode, "PidMode": spec.host.pid_mode}
    found |= {key: mode for key, mode in modes.items() if mode.startswith("container:")}  # with the id, not the name
    if spec.document:
        found |= {key: host.get(key) for key in ("Dns", "DnsOptions", "DnsSearch")}
    return found


def _config(each: containers.LocalContainer, document: Loose) -> Json:
    """The image's configuration, overridden by the settings of the create request."""
    found, image = _completed(document, CONFIG, CONFIG_IF_SET), Loose(_image_config(each))
    own = {text.partition("=")[0] for text in found["Env"]}
    found["Env"] = [*found["Env"], *(text for text in image.get("Env") or () if text.partition("=")[0] not in own)]
    found["Labels"] = labels_of(each)
    found["Hostname"] = each.hostname or found["Hostname"] or each.id[:SHORT_ID]
    if not found["Entrypoint"]:
        found["Entrypoint"], found["Cmd"] = image.get("Entrypoint"), found["Cmd"] or image.get("Cmd")
    for key in ("Cmd", "Entrypoint"):
        found[key] = [found[key]] if isinstance(found[key], str) else found[key]
    for key in ("User", "WorkingDir"):
        found[key] = found[key] or image.get(key) or ""
    found["WorkingDir"] = found["WorkingDir"] and posixpath.normpath(found["WorkingDir"])
    for key in ("Volumes", "ExposedPorts"):
        found[key] = {**(image.get(key) or {}), **(found[key] or {})} or None
    found["ExposedPorts"] = {f"{number}/{protocol}": {} for number, protocol in sorted(_exposed(each))}
    for key in ("Healthcheck", "StopSignal"):
        if not found.get(key) and image.get(key):
            found[key] = image[key]
    if found.get("Healthcheck"):
        found["Healthcheck"] = {key: value for key, value in found["Healthcheck"].items() if value is not None}
    return found


def _health(health: containers.LocalHealth) -> Json:
    return {
        "Status": enum_word(types.HealthState.DESCRIPTOR, health.state),
        "FailingStreak": health.failing_streak,
        "Log": [
            {
                "Start": when(probe.started_at),
                "End": when(probe.ended_at),
                "ExitCode": probe.exit_code,
                "Output": probe.output,
            }
            for probe in health.probes
        ],
    }


def _mounts(each: containers.LocalContainer, document: Loose) -> list[Json]:
    """The container's `Mounts`. As in Docker, they omit those of `--tmpfs`."""
    host = document.get("HostConfig") or Loose()
    modes, temporary = mount_syntax.modes(host.get("Binds") or ()), host.get("Tmpfs") or {}
    for one in each.spec.task.container.mounts:
        if (
            one.type == types.MOUNT_TYPE_VOLUME
            and one.source
            and "com.docker.volume.anonymous" not in one.volume.spec.labels
        ):
            modes.setdefault(one.target, "z")  # Docker's default for named volumes
    return [
        {
            "Type": enum_word(types.MountType.DESCRIPTOR, mount.type) or "bind",
            **({"Name": mount.name, "Driver": mount.driver or "local"} if mount.name else {}),
            "Source": mount.source,
            "Destination": mount.target,
            "Mode": mount.mode or modes.get(mount.target, ""),
            "RW": not mount.read_only,
            "Propagation": mount.propagation or ("rprivate" if mount.type == types.MOUNT_TYPE_BIND else ""),
        }
        for mount in each.mounts
        if mount.target not in temporary
    ]


def _network_settings(each: containers.LocalContainer, document: Loose) -> Json:
    networks = _networks(each, document)
    bridge: Json = networks.get(BRIDGE, {})
    ports: Json = {f"{number}/{protocol}": None for number, protocol in sorted(_exposed(each))} if is_up(each) else {}
    for port in each.ports:
        key = f"{port.container_port}/{port.protocol or 'tcp'}"
        ports[key] = [
            *(ports.get(key) or ()),
            {"HostIp": port_address(port.host_ip), "HostPort": str(port.host_port)},
        ]
    return {
        "Bridge": "",
        "SandboxID": each.id if each.pid else "",
        "SandboxKey": f"/proc/{each.pid}/ns/net" if each.pid else "",
        "Ports": ports,
        "HairpinMode": False,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": None,
        "SecondaryIPv6Addresses": None,
        "EndpointID": bridge.get("EndpointID", ""),
        "Gateway": bridge.get("Gateway", ""),
        "IPAddress": bridge.get("IPAddress", ""),
        "IPPrefixLen": bridge.get("IPPrefixLen", 0),
        "MacAddress": bridge.get("MacAddress", ""),
        **_NO_IPV6,
        "Networks": networks,
    }


def _networks(each: containers.LocalContainer, document: Loose) -> Json:
    """The networks of the container's last run, and those that it joins at its next start."""
    mode = each.spec.network_mode or BRIDGE
    asked = {one.network: one for one in each.spec.endpoints}
    wanted = [*([] if mode.startswith("container:") else [mode]), *asked]
    known = {name for one in each.endpoints for name in (one.network, one.network_id)}
    pending = [containers.LocalEndpoint(network=name) for name in dict.fromkeys(wanted) if name not in known]
    sent = (document.get("NetworkingConfig") or {}).get("EndpointsConfig") or {}
    return {
        one.network: {"DriverOpts": (sent.get(one.network) or Loose()).get("DriverOpts")}
        | _endpoint(one, asked.get(one.network) or asked.get(one.network_id) or containers.LocalEndpointSpec())
        for one in (*each.endpoints, *pending)
    }


def _endpoint(one: containers.LocalEndpoint, asked: containers.LocalEndpointSpec) -> Json:
    addresses = asked_addresses(asked) | ({"IPv4Address": one.asked_address} if one.asked_address else {})
    address6, _, length6 = one.cidr6.partition("/")
    return {
        "IPAMConfig": addresses or None,
        "Links": list(asked.links) or None,
        "Aliases": list(one.aliases or asked.aliases) or None,
        "MacAddress": one.mac or asked.mac,
        "NetworkID": one.network_id,
        "EndpointID": one.endpoint_id,
        "Gateway": one.gateway,
        "IPAddress": one.address,
        "IPPrefixLen": one.prefix_length,
        "IPv6Gateway": one.gateway6,
        "GlobalIPv6Address": address6,
        "GlobalIPv6PrefixLen": int(length6 or 0),
        "DNSNames": list(one.names) or None,
        **endpoint_options(asked),
    }


def counted(found: Iterable[containers.LocalContainer]) -> Json:
    """The numbers of containers in `docker info`."""
    states = Counter(each.state for each in found)
    running, paused = states[containers.LOCAL_CONTAINER_STATE_RUNNING], states[containers.LOCAL_CONTAINER_STATE_PAUSED]
    return {
        "Containers": states.total(),
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": states.total() - running - paused,
    }
