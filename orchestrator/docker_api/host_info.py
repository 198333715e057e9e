"""What `docker info` says of this host."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from swarm.clock import timestamp
from swarm.names import PREDEFINED_NETWORKS, STATE_DIRECTORY
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker.parts import Json
from orchestrator.docker.times import when
from orchestrator.docker_api.router import ENGINE_VERSION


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
        "CgroupVersion": "2" if Path("/sys/fs/cgroup/cgroup.controllers").exists() else "1",
        "Plugins": {
            "Volume": ["local"],
            "Network": ["bridge", "overlay", *PREDEFINED_NETWORKS],
            "Authorization": None,
            "Log": ["json-file"],
        },
        "RegistryConfig": {"IndexConfigs": {}, "InsecureRegistryCIDRs": [], "Mirrors": []},
        "IndexServerAddress": "https://index.docker.io/v1/",
        "Runtimes": {"runc": {"path": "runc"}},
        "DefaultRuntime": "runc",
        "SecurityOptions": ["name=seccomp,profile=builtin"],
        **dict.fromkeys(("MemoryLimit", "SwapLimit", "CpuCfsPeriod", "CpuCfsQuota", "CPUShares", "CPUSet"), True),
        **dict.fromkeys(("PidsLimit", "IPv4Forwarding", "BridgeNfIptables", "BridgeNfIp6tables"), True),
        **dict.fromkeys(("Debug", "ExperimentalBuild", "LiveRestoreEnabled", "OomKillDisable"), False),
        "Labels": [],
        "Warnings": [],
    }


def counted(found: Iterable[containers.LocalContainer]) -> Json:
    """The containers by state."""
    states = Counter(each.state for each in found)
    running, paused = states[containers.LOCAL_CONTAINER_STATE_RUNNING], states[containers.LOCAL_CONTAINER_STATE_PAUSED]
    return {
        "Containers": states.total(),
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": states.total() - running - paused,
    }


def _release() -> dict[str, str]:
    """os-release(5)."""
    try:
        lines = Path("/etc/os-release").read_text().splitlines()
    except OSError:
        return {}
    return {key: value.strip("\"'") for key, _, value in (line.partition("=") for line in lines)}
