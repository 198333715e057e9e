"""Builds the OCI specification of a container from its settings, its user and the host's features. Does no I/O.

The defaults are Docker's, because images expect them: fourteen capabilities, masked and read-only parts of /proc and
/sys, a small set of devices, and the system call filter of `seccomp`.

If the host does not support a setting, the specification leaves it out and adds a warning. Invalid settings raise
InvalidArgument.
"""

from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import (
    ALL_CAPABILITIES,
    DEFAULT_CAPABILITIES,
    MASKED_PATHS,
    MINIMUM_MEMORY,
    READ_ONLY_PATHS,
    capability_name,
    is_capability,
    is_container_sysctl,
)
from swarm.host.seccomp import profile

from agent.runtime.interface import BindMount, ContainerSettings, ExecSettings, TmpfsMount
from agent.runtime.order import ORDINARY_SHARES, ORDINARY_WEIGHT, Rank, Share, share_of
from agent.runtime.spec.users import Identity

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
INIT_TARGET = "/sbin/docker-init"
CPU_PERIOD = 100_000  # µs, the kernel's default
MINIMUM_CPU_QUOTA = 1000  # µs, the kernel's minimum


# (type, major, minor): null zero full random urandom tty console ptmx and the pseudo-terminals
_DEVICES = (
    *(("c", 1, minor) for minor in (3, 5, 7, 8, 9)),
    *(("c", 5, minor) for minor in (0, 1, 2)),
    ("c", 136, -1),
)
_RLIMITS = frozenset(
    (
        *("as", "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss"),
        *("rtprio", "rttime", "sigpending", "stack"),
    )
)
UNLIMITED = (1 << 64) - 1


@dataclass(frozen=True)
class HostFacts:
    """The host's features that affect specifications. The runtime reads them once."""

    cgroup_version_2: bool
    may_raise_limits: bool  # CAP_SYS_RESOURCE
    capabilities: frozenset[str]  # that this process has and can grant
    hard_limits: dict[str, int] = field(default_factory=dict)  # rlimit name → our own hard limit, or UNLIMITED
    missing_controllers: tuple[str, ...] = ()  # of the cgroups `cpu`, `memory` and `pids`
    counts_swap: bool = False  # whether the kernel can limit swap
    oom_score: int = 0  # our own; containers cannot get a lower one without CAP_SYS_RESOURCE
    memory_bytes: int = 0
    keeps_order: bool = False  # see `order`; without it, only clones yield
    init_program: Path | None = None  # a statically linked init, for example tini
    apparmor_profile: str = ""  # profile for containers; "": none
    cpus: int = 1


@dataclass(frozen=True)
class Specification:
    document: dict[str, Any]  # config.json
    warnings: tuple[str, ...]
    disk_weight: int | None  # for `cgroups.weigh_disk`; None if the container has no place in the order


def _share_on(host: HostFacts, settings: ContainerSettings) -> Share | None:
    """The container's share of the host, or None if it has no place in the order, as in Docker."""
    if not host.keeps_order and settings.rank is not Rank.CLONE:
        return None
    reserved = min(settings.reserved_bytes, settings.memory_bytes or settings.reserved_bytes)
    return share_of(
        settings.rank, reserved, settings.cpu_shares_nano, host_bytes=host.memory_bytes, daemon_score=host.oom_score
    )


def specification(settings: ContainerSettings, who: Identity, host: HostFacts, cgroup_path: str) -> Specification:
    """Returns the container's config.json and warnings. Raises InvalidArgument if a setting is invalid."""
    warnings: list[str] = []
    if not settings.arguments:
        raise InvalidArgument("neither the container nor its image names a command; give one")
    capabilities = _capabilities(settings, host, warnings)
    arguments = list(settings.arguments)
    if settings.init:
        if host.init_program is None:
            raise InvalidArgument("the container needs an init, but this host has none; install the package tini")
        arguments = [INIT_TARGET, "--", *arguments]
    share, ordinary = _share_on(host, settings), 0 if host.may_raise_limits else max(0, host.oom_score)
    process: dict[str, Any] = {
        "terminal": settings.terminal,
        "user": {"uid": who.uid, "gid": who.gid, "additionalGids": list(who.groups)},
        "args": arguments,
        "env": _environment(settings, who),
        "cwd": settings.directory or "/",
        "capabilities": dict.fromkeys(("bounding", "effective", "permitted"), capabilities),
        "rlimits": _rlimits(settings, host, warnings),
        "noNewPrivileges": False,
        "oomScoreAdj": share.oom_score if share else ordinary,
    }
    if host.apparmor_profile:
        process["apparmorProfile"] = host.apparmor_profile
    if settings.terminal:
        process["consoleSize"] = {"height": settings.terminal_size[0] or 24, "width": settings.terminal_size[1] or 80}
    namespaces: list[dict[str, str]] = [{"type": kind} for kind in ("pid", "ipc", "uts", "mount")]
    if settings.network_namespace is not None:
        namespaces.append({"type": "network", "path": str(settings.network_namespace)})
    elif settings.without_network:
        namespaces.append({"type": "network"})
    if host.cgroup_version_2:
        namespaces.append({"type": "cgroup"})
    document = {
        "ociVersion": "1.0.2",
        "process": process,
        "root": {"path": str(settings.rootfs)},
        "hostname": settings.hostname,
        "mounts": _mounts(settings, host),
        # Only our own labels become annotations. Users choose the others, and some annotations control the OCI runtime
        # (crun's run.oci.…).
        "annotations": {key: value for key, value in settings.labels.items() if key.startswith("swarm.")},
        "linux": {
            "cgroupsPath": cgroup_path,
            "namespaces": namespaces,
            "resources": resources_of(settings, host, warnings),
            "devices": [
                {
                    "path": node.path,
                    "type": node.kind,
                    "major": node.major,
                    "minor": node.minor,
                    "fileMode": node.mode,
                    "uid": node.uid,
                    "gid": node.gid,
                }
                for node in settings.devices
            ],
            "seccomp": profile(capabilities),
            **_root_propagation(settings),
            "sysctl": _sysctls(settings),
            "maskedPaths": list(MASKED_PATHS),
            "readonlyPaths": list(READ_ONLY_PATHS),
        },
    }
    _add_plain_settings(document, settings)
    return Specification(document, tuple(warnings), share.disk_weight if share else None)


def exec_process(first: dict[str, Any], settings: ExecSettings, who: Identity | None) -> dict[str, Any]:
    """Describes an additional process of a container. It has the same restrictions as the first process, `first`.

    Raises InvalidArgument if there is no command, or if the directory or a variable is malformed.
    """
    if not settings.arguments or not settings.arguments[0]:
        raise InvalidArgument("there is no command to execute")
    if settings.directory and not settings.directory.startswith("/"):
        raise InvalidArgument(f'the working directory "{settings.directory}" is not a path from /')
    variables = dict(pair.partition("=")[::2] for pair in first["env"])
    if settings.terminal:
        variables.setdefault("TERM", "xterm")
    if who is not None:
        variables["HOME"] = who.home
    for pair in settings.environment:
        name, equals, value = pair.partition("=")
        if not name:
            raise InvalidArgument(f'the variable "{pair}" is not NAME=VALUE')
        if equals:
            variables[name] = value
        else:  # the client has no such variable; as in Docker, the command has none either
            variables.pop(name, None)
    user = {"uid": who.uid, "gid": who.gid, "additionalGids": list(who.groups)} if who is not None else first["user"]
    process = {
        **first,
        "terminal": settings.terminal,
        "user": user,
        "args": list(settings.arguments),
        "env": [f"{name}={value}" for name, value in variables.items()],
        "cwd": settings.directory or first["cwd"],
    }
    process.pop("consoleSize", None)  # each session has its own
    return process


def _add_plain_settings(document: dict[str, Any], settings: ContainerSettings) -> None:
    """Copies the settings that ContainerSettings declares with `oci` into the document."""
    for setting in fields(settings):
        value = getattr(settings, setting.name)
        if "oci" in setting.metadata and value != setting.default:
            *parents, name = setting.metadata["oci"].split(".")
            owner = document
            for parent in parents:
                owner = owner.setdefault(parent, {})
            owner[name] = value


def _environment(settings: ContainerSettings, who: Identity) -> list[str]:
    names = {pair.partition("=")[0] for pair in settings.environment}
    defaults = {"PATH": DEFAULT_PATH, "HOSTNAME": settings.hostname, "HOME": who.home}
    if settings.terminal:
        defaults["TERM"] = "xterm"
    return [f"{name}={value}" for name, value in defaults.items() if name not in names] + list(settings.environment)


def _capability(name: str) -> str:
    if not is_capability(name):
        raise InvalidArgument(f'"{name}" is not a capability; `man 7 capabilities` lists them')
    return capability_name(name)


def _capabilities(settings: ContainerSettings, host: HostFacts, warnings: list[str]) -> list[str]:
    added = {_capability(name) for name in settings.capabilities_add}
    dropped = {_capability(name) for name in settings.capabilities_drop}
    wanted = set() if "CAP_ALL" in dropped else set(DEFAULT_CAPABILITIES)
    if "CAP_ALL" in added:
        # "all" means all that the host has, so missing ones need no warning.
        wanted = set(ALL_CAPABILITIES) & host.capabilities
    wanted = (wanted - dropped) | (added - {"CAP_ALL"})
    missing = wanted - host.capabilities
    if missing:
        warnings.append(f"this host cannot give {', '.join(sorted(missing))}")
    return sorted(wanted & host.capabilities)


def _rlimits(settings: ContainerSettings, host: HostFacts, warnings: list[str]) -> list[dict[str, Any]]:
    found = []
    for name, soft, hard in settings.ulimits:
        short = name.lower().removeprefix("rlimit_")
        if short not in _RLIMITS:
            raise InvalidArgument(f'"{name}" is not a resource limit; use one of {", ".join(sorted(_RLIMITS))}')
        wanted_soft = UNLIMITED if soft < 0 else soft
        wanted_hard = UNLIMITED if hard < 0 else hard
        if wanted_soft > wanted_hard:
            raise InvalidArgument(f"ulimit {short}: the soft limit {soft} is above the hard limit {hard}")
        ceiling = host.hard_limits.get(short, UNLIMITED)
        if wanted_hard > ceiling and not host.may_raise_limits:
            warnings.append(f"ulimit {short} is {ceiling} instead of {hard}: this host does not allow to raise it")
            wanted_hard, wanted_soft = ceiling, min(wanted_soft, ceiling)
        found.append({"type": f"RLIMIT_{short.upper()}", "soft": wanted_soft, "hard": wanted_hard})
    return found


def resources_of(settings: ContainerSettings, host: HostFacts, warnings: list[str]) -> dict[str, Any]:  # noqa: C901
    """Returns `linux.resources`: the limits, and which devices may be used."""
    settings = _enforceable(settings, host, warnings)
    devices: list[dict[str, Any]] = [{"allow": False, "access": "rwm"}]
    for kind, major, minor in _DEVICES:
        rule = {"allow": True, "type": kind, "major": major, "access": "rwm"}
        devices.append(rule if minor < 0 else {**rule, "minor": minor})
    devices += [{"allow": True, "type": kind, "access": "m"} for kind in ("c", "b")]
    devices += [
        {"allow": True, "type": node.kind, "major": node.major, "minor": node.minor, "access": node.access}
        for node in settings.devices
        if node.access
    ]
    resources: dict[str, Any] = {"devices": devices}
    share = _share_on(host, settings)
    if cpu := _cpu(settings, is_weighted=share is not None):
        resources["cpu"] = cpu
    if settings.memory_bytes:
        if settings.memory_bytes < MINIMUM_MEMORY:
            raise InvalidArgument(
                f"a memory limit of {settings.memory_bytes} bytes holds no process; give at least 6 MiB"
            )
        resources["memory"] = {"limit": settings.memory_bytes}
        if host.counts_swap:
            # The OCI field limits memory and swap together. Without a limit, a container could fill the host's swap.
            swap = settings.memory_bytes if settings.swap_bytes is None else settings.swap_bytes
            resources["memory"]["swap"] = -1 if swap < 0 else settings.memory_bytes + swap
        elif settings.swap_bytes is not None:
            warnings.append("this host cannot limit swap")
    if settings.memory_swappiness >= 0:
        if host.cgroup_version_2:
            warnings.append("this host cannot set the swappiness of a container (cgroup v2)")
        else:
            resources.setdefault("memory", {})["swappiness"] = settings.memory_swappiness
    if settings.pids:
        resources["pids"] = {"limit": settings.pids}
    if share is not None:
        _add_share(resources, share, host, warnings)
    return resources


def _add_share(resources: dict[str, Any], share: Share, host: HostFacts, warnings: list[str]) -> None:
    if share.cpu_weight != ORDINARY_WEIGHT and "cpu" not in host.missing_controllers:
        if host.cgroup_version_2:  # many runtimes turn 1024 shares into the weight 39, and not 100
            resources["unified"] = {"cpu.weight": str(share.cpu_weight)}
        else:
            resources.setdefault("cpu", {})["shares"] = share.cpu_shares
    if share.protected_bytes and "memory" in host.missing_controllers:
        warnings.append("the kernel does not protect the reserved memory, because the cgroup controller memory is off")
    elif share.protected_bytes:
        resources.setdefault("memory", {})["reservation"] = share.protected_bytes


def _cpu(settings: ContainerSettings, *, is_weighted: bool) -> dict[str, int]:
    cpu: dict[str, int] = {}
    if settings.nano_cpus:
        cpu["period"] = CPU_PERIOD
        cpu["quota"] = max(MINIMUM_CPU_QUOTA, settings.nano_cpus * CPU_PERIOD // 1_000_000_000)
    if settings.cpu_shares_nano and not is_weighted:
        cpu["shares"] = min(262_144, max(2, settings.cpu_shares_nano * ORDINARY_SHARES // 1_000_000_000))
    return cpu


def _enforceable(settings: ContainerSettings, host: HostFacts, warnings: list[str]) -> ContainerSettings:
    """The settings without the default limits that the host cannot enforce. Raises FailedPrecondition for the other ones."""
    limits = {
        "cpu": settings.nano_cpus or settings.cpu_shares_nano,
        "memory": settings.memory_bytes,
        "pids": settings.pids,
    }
    for name in filter(limits.get, host.missing_controllers):
        if name in settings.default_limits:
            warnings.append(f"the default {name} limit does not apply, because the cgroup controller {name} is off")
            settings = replace(settings, pids=0) if name == "pids" else replace(settings, memory_bytes=0)
            continue
        way = "remove the limit"
        if name in settings.team_limits:
            flag = "--limit-pids" if name == "pids" else "--limit-build-memory"
            way = f"an administrator can run `swarmctl team update {flag} 0 TEAM`"
        raise FailedPrecondition(
            f"this host cannot enforce a {name} limit, because its cgroup controller {name} is off; {way}, or "
            f"boot the kernel with cgroup_enable={name}"
        )
    return settings


def _sysctls(settings: ContainerSettings) -> dict[str, str]:
    for name in settings.sysctls:
        if not is_container_sysctl(name):
            raise InvalidArgument(f'sysctl "{name}" would change the host, not only the container; set it on the host')
        if name.startswith("net.") and settings.network_namespace is None:
            raise InvalidArgument(f'sysctl "{name}" would change the host, whose network the container uses')
    return dict(settings.sysctls)


def _mount(kind: str, target: str, *options: str, source: str | None = None) -> dict[str, Any]:
    return {"destination": target, "type": kind, "source": source or kind, "options": list(options)}


def _mounts(settings: ContainerSettings, host: HostFacts) -> list[dict[str, Any]]:
    mounts = [
        _mount("proc", "/proc", "nosuid", "noexec", "nodev"),
        _mount("tmpfs", "/dev", "nosuid", "strictatime", "mode=755", "size=65536k"),
        _mount("devpts", "/dev/pts", "nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"),
        _mount("sysfs", "/sys", "nosuid", "noexec", "nodev", "ro"),
        _mount("cgroup", "/sys/fs/cgroup", "ro", "nosuid", "noexec", "nodev", "relatime"),
        _mount("mqueue", "/dev/mqueue", "nosuid", "noexec", "nodev"),
        _mount("tmpfs", "/dev/shm", "nosuid", "noexec", "nodev", "mode=1777", "size=65536k", source="shm"),
    ]
    for wanted in settings.mounts:
        target = wanted.target.rstrip("/") or "/"
        if not target.startswith("/") or target == "/" or ".." in target.split("/"):
            raise InvalidArgument(f'the mount target "{wanted.target}" is not a path below /')
        # A user's mount replaces a default mount at the same place.
        mounts = [mount for mount in mounts if mount["destination"] != target]
        mounts.append(_bind(wanted, target) if isinstance(wanted, BindMount) else _tmpfs(wanted, target))
    if settings.init and host.init_program is not None:
        mounts.append(_mount("bind", INIT_TARGET, "bind", "ro", source=str(host.init_program)))
    return mounts


def _bind(wanted: BindMount, target: str) -> dict[str, Any]:
    access = ("ro", "rro") if wanted.read_only else ("rw",)  # runc before 1.1 ignores "rro"
    depth = "rbind" if wanted.recursive else "bind"
    return _mount("bind", target, depth, wanted.propagation, *access, source=str(wanted.source))


def _root_propagation(settings: ContainerSettings) -> dict[str, str]:
    """Mounts pass between host and container only if the container's root lets them."""
    wanted = {mount.propagation.removeprefix("r") for mount in settings.mounts if isinstance(mount, BindMount)}
    return next(({"rootfsPropagation": f"r{kind}"} for kind in ("shared", "slave") if kind in wanted), {})


def _tmpfs(wanted: TmpfsMount, target: str) -> dict[str, Any]:
    size = (f"size={wanted.size_bytes}",) if wanted.size_bytes else ()
    owner = (f"uid={wanted.uid}", f"gid={wanted.gid}") if wanted.uid or wanted.gid else ()
    flags = ("exec" if wanted.executable else "noexec", "ro" if wanted.read_only else "rw", *wanted.atime)
    return _mount("tmpfs", target, "nosuid", "nodev", *flags, f"mode={wanted.mode:o}", *owner, *size)
