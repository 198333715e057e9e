"""Applies the options that give a container more of its host, such as `--privileged`, shared namespaces and GPUs.

It changes an OCI specification that `document` has built. It does no I/O. The rules are Docker's.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.host import seccomp
from swarm.v1.containers_pb2 import HostAccess

from agent.runtime.cdi import Edits
from agent.runtime.interface import ContainerSettings
from agent.runtime.spec.document import CPU_PERIOD, MINIMUM_CPU_QUOTA, HostFacts, Specification, resources_of

MAX_PIDS = 1 << 22  # the kernel's PID_MAX_LIMIT
_DEVICE_RULE = re.compile(r"([abc]) (\d+|\*):(\d+|\*) ([rwm]{1,3})")
_SECURITY_OPTION = re.compile(r"([a-z-]+)(?:[=:](.*))?", re.DOTALL)
_CONTAINER = "container:"
_KINDS = {"pid_mode": "pid", "ipc_mode": "ipc", "uts_mode": "uts", "cgroup_mode": "cgroup"}  # field → namespace
_OWN = ("", "private", "shareable", "none")
_PLAIN_SHARED_MEMORY = "shm"  # the source of the default mount at /dev/shm


@dataclass(frozen=True)
class NamespacePeer:
    """A running container that shares its namespaces."""

    pid: int
    shared_memory: Path | None  # its /dev/shm on the host; None: it is not shared


type Peers = Mapping[str, NamespacePeer]  # by id


def peers_of(access: HostAccess) -> set[str]:
    """Returns the ids of the containers whose namespaces are wanted."""
    wanted = (str(getattr(access, field)) for field in _KINDS)
    return {mode.removeprefix(_CONTAINER) for mode in wanted if mode.startswith(_CONTAINER)}


def with_access(
    built: Specification, access: HostAccess, host: HostFacts, peers: Peers, shared_memory: Path | None = None
) -> Specification:
    """Returns the specification with this access. `shared_memory` is the container's /dev/shm on the host if it shares it.

    Raises InvalidArgument for malformed settings, and FailedPrecondition if this host or a peer cannot give something.
    """
    document, warnings = built.document, [*built.warnings, *_without_effect(access)]
    linux, resources = document["linux"], document["linux"]["resources"]
    _join(document, access, peers)
    _share_memory(document, access, peers, shared_memory)
    _limit(resources, access, host, warnings)
    resources["devices"] += [device_rule(text) for text in access.device_rules]
    _secure(document, access.security_options, host)
    if access.domain:
        linux["sysctl"]["kernel.domainname"] = access.domain
    _check_sysctls(linux["sysctl"], access)
    if access.privileged:
        grant_all(document["process"], host)
        linux.pop("seccomp", None)
        linux["maskedPaths"] = linux["readonlyPaths"] = []
        resources["devices"] = [{"allow": True, "access": "rwm"}]
        for mount in document["mounts"]:
            if mount["type"] in ("sysfs", "cgroup"):
                mount["options"].remove("ro")
    _restrict_paths(linux, access)
    return replace(built, warnings=tuple(warnings))


def _without_effect(access: HostAccess) -> Iterator[str]:
    if access.cgroup_parent:
        yield "--cgroup-parent has no effect: all containers are below the daemon's cgroup"
    if access.storage_bytes:
        yield "--storage-opt size has no effect: root file systems have no size limit"
    for option in access.security_options:
        if option.startswith("label") and option not in ("label=disable", "label:disable"):
            yield f"--security-opt {option[:80]!r} has no effect: containers have no SELinux labels"


def _restrict_paths(linux: dict[str, Any], access: HostAccess) -> None:
    """Sets the masked and the read-only paths.

    Each list that is given replaces its default, also in a privileged container."""
    if access.HasField("masked_paths"):
        linux["maskedPaths"] = list(access.masked_paths.paths)
    if access.HasField("read_only_paths"):
        linux["readonlyPaths"] = list(access.read_only_paths.paths)
    for path in (*access.masked_paths.paths, *access.read_only_paths.paths):
        if not path.startswith("/") or "\0" in path:
            raise InvalidArgument(f"{path[:80]!r} cannot be masked or read-only; give an absolute path")


def grant_all(process: dict[str, Any], host: HostFacts) -> None:
    """Gives a process all capabilities of the host, and frees it from AppArmor."""
    process["capabilities"] = dict.fromkeys(("bounding", "effective", "permitted"), sorted(host.capabilities))
    process.pop("apparmorProfile", None)


def _check_sysctls(names: Iterable[str], access: HostAccess) -> None:
    """Raises InvalidArgument if a sysctl belongs to a namespace that the container shares with the host."""
    for name in names:
        kind, mode = ("UTS", access.uts_mode) if name == "kernel.domainname" else ("IPC", access.ipc_mode)
        if mode == "host" and not name.startswith("net."):
            raise InvalidArgument(f'sysctl "{name}" would change the host, whose {kind} namespace the container uses')


def _join(document: dict[str, Any], access: HostAccess, peers: Peers) -> None:
    """Replaces the container's own namespaces by those of the host or of another container."""
    spaces = document["linux"]["namespaces"]
    for field, kind in _KINDS.items():
        mode = str(getattr(access, field))
        if mode == "private" and kind == "cgroup" and {"type": kind} not in spaces:
            spaces.append({"type": kind})
        if mode in _OWN:
            continue
        spaces[:] = [space for space in spaces if space["type"] != kind]
        if mode.startswith(_CONTAINER):
            pid = peers[mode.removeprefix(_CONTAINER)].pid
            spaces.append({"type": kind, "path": f"/proc/{pid}/ns/{kind}"})
        elif mode != "host":
            raise InvalidArgument(f"{field} {mode!r} is unknown; use private, host or container:ID")
        if kind == "uts":
            document.pop("hostname", None)  # the runtime refuses to set the hostname of a shared namespace


def _share_memory(document: dict[str, Any], access: HostAccess, peers: Peers, shared_memory: Path | None) -> None:
    """Fits /dev/shm to the IPC namespace. A mount that the user wants there stays."""
    mode, mounts = access.ipc_mode, document["mounts"]
    source = shared_memory if mode == "shareable" else None
    if mode == "host":
        source = Path("/dev/shm")  # /dev/mqueue needs no bind mount: it shows the queues of the IPC namespace
    elif mode.startswith(_CONTAINER):
        other = mode.removeprefix(_CONTAINER)
        source = peers[other].shared_memory
        if source is None:
            raise FailedPrecondition(
                f"container {other} does not share its IPC namespace; create it with the IPC mode shareable"
            )
    for mount in [mount for mount in mounts if mount["source"] == _PLAIN_SHARED_MEMORY]:
        if mode == "none":
            mounts.remove(mount)
        elif source is not None:
            mount.update(type="bind", source=str(source), options=["rbind", "nosuid", "noexec", "nodev"])
        elif access.shm_bytes:
            mount["options"] = [option for option in mount["options"] if not option.startswith("size=")]
            mount["options"].append(f"size={access.shm_bytes}")


def _limit(resources: dict[str, Any], access: HostAccess, host: HostFacts, warnings: list[str]) -> None:
    cpu = {
        "cpus": access.cpus,
        "mems": access.memory_nodes,
        "shares": access.cpu_shares,
        "period": access.cpu_period,
        "quota": max(0, access.cpu_quota),  # -1: none
    }
    wanted = {name: value for name, value in cpu.items() if value}
    if access.cpu_period and (quota := resources.get("cpu", {}).get("quota")):  # a limit in CPUs holds for any period
        wanted.setdefault("quota", max(MINIMUM_CPU_QUOTA, quota * access.cpu_period // CPU_PERIOD))
    if wanted:
        resources.setdefault("cpu", {}).update(wanted)
    if access.cpu_shares:
        resources.pop("unified", None)  # the weight of its rank
    if access.memory_reservation:
        resources.setdefault("memory", {})["reservation"] = access.memory_reservation
    if access.no_oom_kill:
        if host.cgroup_version_2:
            warnings.append("this host cannot keep the kernel from killing processes (cgroup v2)")
        else:
            resources.setdefault("memory", {})["disableOOMKiller"] = True


def updated_limits(settings: ContainerSettings, host: HostFacts, warnings: list[str]) -> dict[str, Any]:
    """Returns the limits for a running container. Limits that the settings lack become as high as the host allows, because
    crun cannot remove them."""
    wanted = resources_of(settings, host, warnings)
    if settings.access is not None:
        _limit(wanted, settings.access, host, warnings)
    memory = {"limit": -1, **({"swap": -1} if host.counts_swap else {})}
    return {
        "cpu": {"period": CPU_PERIOD, "quota": host.cpus * CPU_PERIOD, **wanted.get("cpu", {})},
        "memory": {**memory, **wanted.get("memory", {})},
        "pids": wanted.get("pids", {"limit": MAX_PIDS}),
    }


def device_rule(text: str) -> dict[str, Any]:
    """Parses a rule such as `c 42:* rmw`. Raises InvalidArgument."""
    found = _DEVICE_RULE.fullmatch(text)
    if found is None:
        raise InvalidArgument(f"{text!r} is not a device rule; write TYPE MAJOR:MINOR ACCESS, as in: c 42:* rmw")
    kind, major, minor, access = found.groups()
    numbers = {name: int(number) for name, number in (("major", major), ("minor", minor)) if number != "*"}
    return {"allow": True, "type": kind, **numbers, "access": access}


def _secure(document: dict[str, Any], options: Iterable[str], host: HostFacts) -> None:  # noqa: C901
    process, linux = document["process"], document["linux"]
    for option in options:
        found = _SECURITY_OPTION.fullmatch(option)
        name, value = found.groups("") if found else ("", "")
        if name == "no-new-privileges" and value in ("", "true", "false"):
            process["noNewPrivileges"] = value != "false"
        elif name in ("seccomp", "apparmor", "systempaths") and value == "unconfined":
            if name == "seccomp":
                linux.pop("seccomp", None)
            elif name == "apparmor":
                process.pop("apparmorProfile", None)
            else:
                linux["maskedPaths"] = linux["readonlyPaths"] = []
        elif name == "seccomp" and value:
            if value != "builtin":
                linux["seccomp"] = seccomp.from_docker(value, process["capabilities"]["bounding"])
        elif name == "apparmor" and value:
            if not host.apparmor_profile:
                raise FailedPrecondition(f"this host does not use AppArmor, so it has no profile {value!r}")
            process["apparmorProfile"] = value
        elif name != "label":  # labels are for SELinux, which we do not use
            raise InvalidArgument(f"the security option {option!r} is unknown")


def apply_cdi_edits(document: dict[str, Any], edits: Iterable[Edits]) -> None:
    """Applies all but the device nodes. An edit that several devices have in common is applied once."""
    process = document["process"]
    for each in edits:
        for variable in each.environment:
            name = variable.partition("=")[0]
            process["env"] = [*(other for other in process["env"] if other.partition("=")[0] != name), variable]
        process["user"]["additionalGids"] = list(dict.fromkeys((*process["user"]["additionalGids"], *each.groups)))
        document["linux"]["resources"]["devices"] += each.device_rules
        for mount in each.mounts:
            others = [other for other in document["mounts"] if other["destination"] != mount["destination"]]
            document["mounts"] = [*others, deepcopy(mount)]
        for stage, hook in each.hooks:
            hooks = document.setdefault("hooks", {}).setdefault(stage, [])
            if hook not in hooks:
                hooks.append(hook)


def defer_read_only_root(document: dict[str, Any], mount: Path) -> None:
    """Has a last hook make the root read-only, with the program `mount`. If that hook fails, the container does not start.

    Vendors' hooks write links and the linker's cache into the root. runc makes the root read-only after them, but crun
    before 1.26 does it first."""
    root = document["root"]
    root["readonly"] = False
    arguments = [mount.name, "-o", "remount,bind,ro", root["path"]]
    hook = {"path": str(mount), "args": arguments, "env": ["LC_ALL=C"]}  # with no `env`, it would inherit one
    document["hooks"].setdefault("createContainer", []).append(hook)
