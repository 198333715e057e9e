"""Reads the facts about this host that `docker info` and `docker inspect` show."""

import os
import platform
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.clock import timestamp
from swarm.basics.names import STATE_DIRECTORY

from orchestrator.docker.info import ENGINE_VERSION, drivers
from orchestrator.docker.times import when

if TYPE_CHECKING:
    from swarm.v1.containers_pb2 import LocalContainer

    from orchestrator.docker.parts import Json


def described(now: float) -> Json:
    here = os.uname()
    release = _release()
    return {
        "ServerVersion": ENGINE_VERSION,
        "OSType": "linux",
        "OperatingSystem": release.get("PRETTY_NAME", "Linux"),
        "OSVersion": release.get("VERSION_ID", ""),
        "KernelVersion": here.release,
        "Architecture": here.machine,
        "NCPU": os.cpu_count() or 1,
        "MemTotal": os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
        "SystemTime": when(timestamp(now)),
        "Driver": "overlay",
        "DriverStatus": [],
        "DockerRootDir": str(STATE_DIRECTORY),
        "LoggingDriver": "json-file",
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": cgroup_version(),
        "Plugins": {**drivers(), "Volume": ["local"], "Authorization": None},
        "RegistryConfig": {"IndexConfigs": {}, "InsecureRegistryCIDRs": [], "Mirrors": []},
        "IndexServerAddress": "https://index.docker.io/v1/",
        "Runtimes": {"runc": {"path": "runc"}},
        "DefaultRuntime": "runc",
        "SecurityOptions": ["name=seccomp,profile=builtin"],
        **dict.fromkeys(("MemoryLimit", "SwapLimit", "CpuCfsPeriod", "CpuCfsQuota", "CPUShares", "CPUSet"), True),
        **dict.fromkeys(("PidsLimit", "IPv4Forwarding", "BridgeNfIptables", "BridgeNfIp6tables"), True),
        **dict.fromkeys(("Debug", "ExperimentalBuild", "LiveRestoreEnabled", "OomKillDisable"), False),
        **dict.fromkeys(("HttpProxy", "HttpsProxy", "NoProxy", "Isolation"), ""),
        "GenericResources": None,
        "Labels": [],
        "Warnings": [],
    }


def inspected_here(container: LocalContainer, *, sizes: bool) -> Json:
    """A container of this host. Its default cgroup namespace depends on the kernel."""
    from orchestrator.docker.containers import inspected

    found = inspected(container, sizes=sizes)
    if not container.spec.host.cgroup_mode and cgroup_version() == "1":
        found["HostConfig"]["CgroupnsMode"] = "host"
    return found


def _release() -> dict[str, str]:
    try:
        return platform.freedesktop_os_release()
    except OSError:
        return {}


@cache
def cgroup_version() -> str:
    return "2" if Path("/sys/fs/cgroup/cgroup.controllers").exists() else "1"
