"""Builds the OCI runtime specification of a plain container."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from swarm.basics.names import ALL_CAPABILITIES

from agent.runtime.interface import ContainerSettings
from agent.runtime.spec.document import HostFacts, specification
from agent.runtime.spec.users import Identity

SETTINGS = ContainerSettings(
    id="abc",
    rootfs=Path("/rootfs"),
    arguments=("web", "--port", "80"),
    environment=("A=b", "HOME=/mine"),
    directory="",
    user="",
    hostname="web-1",
    network_namespace=Path("/run/netns/abc"),
    log_path=Path("/log"),
)
HOST = HostFacts(cgroup_version_2=False, may_raise_limits=True, capabilities=frozenset(ALL_CAPABILITIES))
ROOT = Identity(0, 0, (), "/root")


def document(host: HostFacts = HOST, **changes: Any) -> dict[str, Any]:
    return specification(replace(SETTINGS, **changes), ROOT, host, "/swarm/abc").document
