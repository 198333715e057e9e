"""Limits the memory that all containers of a host share, by the host's cgroup. Its daemons are outside of that."""

from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.host.cgroups import delegate_controllers

from orchestrator.lab.layout import LabHost

CGROUPS = Path("/sys/fs/cgroup")


def limit(host: LabHost, size: int) -> None:
    """Limits the memory of a host. `size` is in bytes, and 0 removes the limit. Raises FailedPrecondition."""
    file, unlimited = ("memory.max", "max") if _is_version_2() else ("memory.limit_in_bytes", "-1")
    try:
        delegate_controllers()
        _directory(host).mkdir(parents=True, exist_ok=True)
        if _is_version_2():
            for parent in reversed(Path(host.cgroup.lstrip("/")).parents):
                (CGROUPS / parent / "cgroup.subtree_control").write_text("+memory")
        with (_directory(host) / file).open("r+") as stream:
            stream.write(str(size or unlimited))
    except OSError as error:
        raise FailedPrecondition(
            f"the memory of {host.name} cannot be limited ({error.strerror}); "
            "check that this machine has the cgroup controller `memory`"
        ) from error


def in_use(host: LabHost) -> int:
    """The bytes that the containers use, without the cached files that the kernel can drop."""
    file, prefix = ("memory.current", "") if _is_version_2() else ("memory.usage_in_bytes", "total_")
    try:
        total = int((_directory(host) / file).read_text())
        parts = dict(line.split() for line in (_directory(host) / "memory.stat").read_text().splitlines())
    except FileNotFoundError:  # no container has run yet
        return 0
    return total - int(parts[f"{prefix}active_file"]) - int(parts[f"{prefix}inactive_file"])


def _is_version_2() -> bool:
    return (CGROUPS / "cgroup.controllers").exists()


def _directory(host: LabHost) -> Path:
    return (CGROUPS if _is_version_2() else CGROUPS / "memory") / host.cgroup.lstrip("/")
