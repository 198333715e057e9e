"""The settings of standalone containers, with the flags of `docker run`.

Settings that services have too come from their declarations in `swarm.specs`. `spec` is a LocalContainerSpec here. Both
kinds of spec have their `task` at the same place.
"""

import copy
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import PREDEFINED_NETWORKS
from swarm.specs.containers import cdi
from swarm.specs.containers.log_drivers import LogDriver
from swarm.specs.containers.restart_rules import check_restart_rule
from swarm.specs.containers.settings import CONTAINER
from swarm.specs.networking.ports import MAX_CONTAINER_PORTS, at_most, published
from swarm.specs.services import settings
from swarm.specs.syntax import fields, quantities
from swarm.specs.syntax.checks import refuse
from swarm.specs.syntax.setting import Field, Flag, Given, Many, One, Setting, SettingContext, Switch
from swarm.specs.syntax.values import Count, Memory, Text
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from orchestrator.docker import mount_syntax

LIMITS = {
    "limit-cpu": "cpus",
    "limit-memory": "memory",
    "limit-pids": "pids-limit",
    "memory-swappiness": "memory-swappiness",
}
_RENAMED = {"host": "add-host", "group": "group-add", "container-label": "label", **LIMITS}
_SHORT = {"hostname": "h", "label": "l", "memory": "m"}
_NOT_INHERITED = (
    "image", "args", "stop-grace-period", "no-new-privileges", "secret", "config", "privileged", "pid", "ipc", "gpus",
)  # fmt: skip
_TASK = re.compile(r"(a|the) (tasks?|containers)\b")  # in the help of services' flags
_ONLY_IPV4 = re.compile(r"(^|host_ip=)0\.0\.0\.0\b")  # for a service, this address means IPv6 too
_ONE_OF_A_RANGE = re.compile(r"(?P<address>.*:)?(?P<range>[0-9]+-[0-9]+):(?P<target>[0-9]+(/\w+)?)")


class Size(Memory):
    """A number of bytes without the minimum of `Memory`."""

    def check(self, field: str, value: int) -> None:
        if value <= 0:
            raise refuse(field, "must be more than 0")


class Seconds(Text):
    """A duration, also as a plain number of seconds. A negative one means no limit."""

    def parse(self, text: str, where: str) -> Any:
        found = re.fullmatch(r"(-?)([0-9]{1,9})", text)
        return quantities.duration(
            f"{found[2]}s" if found and not found[1] else text if found is None else "36500d", where
        )

    def check(self, field: str, value: Any) -> None:
        """Every duration is allowed."""


class TotalSwap(Setting):
    """The setting `--memory-swap`, whose value in Docker is the sum of memory and swap."""

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (Flag("memory-swap", "BYTES", "Memory and swap together (-1: unlimited swap)"),)

    def apply(self, spec: Any, given: Given, around: SettingContext) -> None:
        if "memory-swap" not in given:
            return
        limits, text = spec.task.limits, given["memory-swap"]
        total = -1 if text == "-1" else quantities.byte_count(text, "--memory-swap")
        if total > 0 and total < limits.memory_bytes:
            raise InvalidArgument(f"--memory-swap {text} is less than --memory, which it includes")
        if total > 0 and not limits.memory_bytes:
            raise InvalidArgument("--memory-swap needs --memory, which it includes")
        if total:
            limits.swap_bytes = -1 if total < 0 else total - limits.memory_bytes


class Ports(Many):
    """The published ports of a container.

    Without a port of the host, the container gets a free one at each start. With `8080-8089:80`, one of these."""

    def parsed(self, texts: Iterable[str], where: str, around: SettingContext) -> list[Any]:
        return at_most(self._maximum, (port for text in texts for port in _ports(text, where)), where)


def _ports(text: str, where: str) -> list[containers.LocalPort]:
    from orchestrator.docker.container_parts import with_host_ports

    choice = _ONE_OF_A_RANGE.fullmatch(text)
    ports = [
        containers.LocalPort(
            protocol="udp" if port.protocol == types.PORT_PROTOCOL_UDP else "tcp",
            container_port=port.target_port,
            host_port=port.published_port,
            host_ip=port.host_ip or ("0.0.0.0" if _ONLY_IPV4.search(text) else ""),
        )
        for port in published(f"{choice['address'] or ''}0:{choice['target']}" if choice else text, where)
    ]
    return [with_host_ports(ports[0], choice["range"])] if choice else ports


class Exposed(Many):
    """The setting for exposed ports. A range gives several."""

    def parsed(self, texts: Iterable[str], where: str, around: SettingContext) -> list[Any]:
        from orchestrator.docker.container_parts import read_exposed

        return read_exposed(texts, where)


class Restart(Setting):
    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (Flag("restart", "no|on-failure[:MAX]|always|unless-stopped", "Restart policy (default no)"),)

    def apply(self, spec: Any, given: Given, around: SettingContext) -> None:
        if "restart" not in given:
            return
        name, colon, maximum = given["restart"].partition(":")
        count = quantities.count(maximum, "--restart", 2**31) if colon else 0
        spec.restart.CopyFrom(containers.RestartRule(name=name, maximum=count))
        try:
            check_restart_rule(spec)
        except InvalidArgument as error:
            raise InvalidArgument(f"--restart {given['restart']!r}: {error}") from error


class ContainerNetworks(Setting):
    """The setting for a container's networks.

    The first network is the container's network mode. `--network-alias`, `--ip`, `--mac-address` and `--link` apply to it."""

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (
            Flag("network", "NETWORK", "bridge (default), host, none, container:NAME, or a network; may be repeated",
                repeated=True, completes="network"),
            Flag("net", "NETWORK", "Same as --network", repeated=True, completes="network"),
            Flag("network-alias", "NAME", "Additional name of the container in its network", repeated=True),
            Flag("ip", "ADDRESS", "IPv4 address in its network"),
            Flag("mac-address", "ADDRESS", "MAC address in its network"),
            Flag("link", "CONTAINER[:NAME]", "Add a link to another container", repeated=True),
        )  # fmt: skip

    def apply(self, spec: Any, given: Given, around: SettingContext) -> None:
        found = [_endpoint(text) for flag in ("network", "net") for text in given.get(flag) or ()]
        special = containers.LocalEndpointSpec(
            aliases=given.get("network-alias") or (),
            address=given.get("ip", ""),
            mac=given.get("mac-address", ""),
            links=given.get("link") or (),
        )
        if found:
            spec.network_mode = found[0].network
        alone = spec.network_mode in PREDEFINED_NETWORKS or spec.network_mode.startswith("container:")
        if alone and (len(found) > 1 or special.ByteSize()):
            raise InvalidArgument(f"--network {spec.network_mode} goes with no other network, alias, address or link")
        if special.ByteSize():
            first = found[0] if found else containers.LocalEndpointSpec(network="bridge")
            first.MergeFrom(special)
            found = [first, *found[1:]]
        if not alone:
            spec.endpoints.extend(found)


def _endpoint(text: str) -> containers.LocalEndpointSpec:
    """Parses `--network`: `NAME` or `name=NAME,alias=ALIAS,ip=ADDRESS`."""
    if "=" not in text:
        return containers.LocalEndpointSpec(network="bridge" if text == "default" else text)
    aliases: list[str] = []
    given = fields.pairs(text, "--network", ("name", "alias", "ip", "mac-address"), lists={"alias": aliases})
    if not given.get("name"):
        raise InvalidArgument(f"--network {text!r} lacks name=NAME")
    return containers.LocalEndpointSpec(
        network=given["name"], aliases=aliases, address=given.get("ip", ""), mac=given.get("mac-address", "")
    )


class Gpus(Setting):
    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (Flag("gpus", "all|N|device=ID", "GPUs of the host"),)

    def apply(self, spec: Any, given: Given, around: SettingContext) -> None:
        if "gpus" not in given:
            return
        wanted = cdi.gpus(given["gpus"], "--gpus")
        kind, ids = wanted[0].kind, [each.wanted_id for each in wanted if each.wanted_id]
        if cdi.is_device_name(given["gpus"]):
            spec.host.device_requests.add(driver="cdi", ids=[given["gpus"]])
            return
        driver = next((name for name, its_kind in cdi.GPU_DRIVERS.items() if its_kind == kind), "")
        request = spec.host.device_requests.add(driver=driver, capabilities=["gpu"])
        if ids == [cdi.ALL]:
            request.count = -1
        elif ids:
            request.ids.extend(ids)
        else:
            request.count = wanted[0].count


class Security(Setting):
    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (Flag("security-opt", "OPTION", "For example no-new-privileges or seccomp=unconfined", repeated=True),)

    def apply(self, spec: Any, given: Given, around: SettingContext) -> None:
        for option in given.get("security-opt") or ():
            if option.replace("=", ":") in ("no-new-privileges", "no-new-privileges:true"):
                spec.task.container.no_new_privileges = True
            elif option.startswith("seccomp=") and option != "seccomp=unconfined":
                spec.host.security_options.append(f"seccomp={around.read_text(option.removeprefix('seccomp='))}")
            else:
                spec.host.security_options.append(option)


def _volume(text: str, where: str) -> types.Mount:
    """Parses `--volume`. A source such as `./data` is relative to the current directory."""
    source, colon, rest = text.partition(":")
    return mount_syntax.bind(f"{Path(source).absolute()}{colon}{rest}" if colon and source.startswith(".") else text)


def _tmpfs(text: str, where: str) -> types.Mount:
    target, _, options = text.partition(":")
    return mount_syntax.tmpfs(target, options)


def _renamed(setting: Any) -> Any:
    made = copy.copy(setting)
    made.flag = _RENAMED.get(made.flag, made.flag)
    made.short = _SHORT.get(made.flag, getattr(made, "short", ""))
    return made


_INHERITED = [setting for setting in CONTAINER.settings if getattr(setting, "flag", "") not in _NOT_INHERITED]
_LIMITS = [
    *(_renamed(setting) for setting in settings() if getattr(setting, "flag", "") in LIMITS),
    TotalSwap(),
    One("memory-reservation", "host.memory_reservation", Size(), "Soft memory limit"),
    One("cpu-shares", "host.cpu_shares", Count(), "CPU weight relative to other containers", short="c"),
    One("cpu-period", "host.cpu_period", Count(), "Period of --cpu-quota in microseconds"),
    One("cpu-quota", "host.cpu_quota", Count(), "Microseconds of CPU time in each period"),
    One("cpuset-cpus", "host.cpus", Text("CPUS"), "CPUs that it may use: 0-3,5"),
    One("cpuset-mems", "host.memory_nodes", Text("NODES"), "NUMA nodes whose memory it may use"),
    Restart(),
]  # fmt: skip
SETTINGS: Sequence[Setting] = [
    *(_renamed(setting) if hasattr(setting, "flag") else setting for setting in _INHERITED),
    *_LIMITS,
    LogDriver(),
    Many("volume", "task.container.mounts", "SOURCE:TARGET[:ro]", "Directory of the host, or a volume", noun="", short="v",
        parse=_volume),
    Many("tmpfs", "task.container.mounts", "TARGET[:OPTIONS]", "Mount a tmpfs", noun="", parse=_tmpfs),
    Many("volumes-from", "host.volumes_from", "CONTAINER[:ro]", "All mounts of another container", noun=""),
    Ports("publish", "ports", "PORTS", "8080:80, 53:53/udp or 127.0.0.1:8080:80", noun="", short="p",
        maximum=MAX_CONTAINER_PORTS),
    Switch("publish-all", "publish_all", "Each exposed port gets a free port of the host", short="P"),
    Exposed("expose", "exposed", "PORT", "Port that the container listens on", noun="", maximum=MAX_CONTAINER_PORTS),
    ContainerNetworks(),
    Switch("interactive", "stdin", "Keep standard input open", short="i"),
    Switch("rm", "auto_remove", "Remove the container when it exits"),
    One("stop-timeout", "task.container.stop_grace_period", Seconds("SECONDS"), "Between stop signal and kill (default 10)"),
    Switch("privileged", "host.privileged", "Give it all capabilities and devices of the host"),
    Gpus(),
    Security(),
    One("pid", "host.pid_mode", Text("MODE"), "PID namespace: host or container:NAME"),
    One("ipc", "host.ipc_mode", Text("MODE"), "IPC namespace: host, none, private, shareable or container:NAME"),
    One("uts", "host.uts_mode", Text("MODE"), "UTS namespace: host"),
    One("cgroupns", "host.cgroup_mode", Text("MODE"), "Cgroup namespace: host or private"),
    One("cgroup-parent", "host.cgroup_parent", Text("GROUP"), "Parent cgroup of the container"),
    One("domainname", "host.domain", Text("NAME"), "Domain of the host name"),
    One("shm-size", "host.shm_bytes", Size(), "Size of /dev/shm (default 64m)"),
    Switch("oom-kill-disable", "host.no_oom_kill", "Disable the OOM killer for it"),
    Many("device-cgroup-rule", "host.device_rules", "RULE", "Devices that it may use: c 42:* rmw", noun=""),
]  # fmt: skip


def flags() -> list[Flag]:
    """The flags of `run` and `create`."""
    return _flags(SETTINGS)


def limit_flags() -> list[Flag]:
    """The flags of `update`."""
    return _flags(_LIMITS)


def _flags(chosen: Iterable[Setting]) -> list[Flag]:
    """Switches have no `--no-NAME`; `--NAME=false` works."""
    return [
        flag._replace(negated=False, help=_TASK.sub("the container", flag.help))
        for setting in chosen
        for flag in setting.flags(new=True)
    ]


def new_container(
    image: str, arguments: Sequence[str], given: Given, around: SettingContext
) -> containers.LocalContainerSpec:
    """The spec of a new container, from the flags of `run`. Raises InvalidArgument."""
    spec = containers.LocalContainerSpec()
    box = spec.task.container
    box.image = image
    box.args.extend(arguments)
    _apply(spec, SETTINGS, given, around)
    if given.get("entrypoint") == "" and arguments:  # without the image's own
        box.command.extend(arguments)
        box.ClearField("args")
    return spec


def changed_limits(spec: containers.LocalContainerSpec, given: Given) -> containers.LocalContainerSpec:
    """A copy with other limits, or another restart policy. Raises InvalidArgument."""
    changed = containers.LocalContainerSpec()
    changed.CopyFrom(spec)
    changed.document = ""
    _apply(changed, _LIMITS, given, SettingContext())
    return changed


def _apply(spec: Any, chosen: Iterable[Setting], given: Given, around: SettingContext) -> None:
    for setting in chosen:
        setting.apply(spec, given, around)
    if variables := spec.task.container.secret_variables:
        raise InvalidArgument(f"--env {variables[0].target}: only services can use secrets; try `swarmctl service run`")
    if any(mount.volume.shared_as for mount in spec.task.container.mounts):
        raise InvalidArgument("--mount: only services can use volume-shared-as; give the volume a name")
    for setting in chosen:
        try:
            setting.check(spec)
        except InvalidArgument as error:
            if isinstance(setting, Field):  # name the flag instead of the field
                raise InvalidArgument(str(error).replace(setting.path, f"--{setting.flag}", 1)) from None
            raise
