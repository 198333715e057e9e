"""Sidecars: tasks that use the network of another container on their node (`--network container:NAME`).

That container is the sidecar's *partner*. Its network is removed when it exits. A *pod* is a task and its sidecars, scheduled
as one unit. In a pod, the managers choose the partner, and the sidecar stops when the partner exits. Outside a pod, the node
chooses the partner, and the sidecar fails when the partner exits. The node then chooses again for the replacement task.

A file beside the sidecar's log records the partner's id and pid, so that a restarted agent can find the partner.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from swarm.basics.errors import NotFound
from swarm.v1.types_pb2 import Task

from agent.containers.backends import Backends
from agent.host import processes
from agent.host.layout import ContainerOwner, Directories
from agent.network.interface import ContainerNetwork

TIMEOUT = 20.0  # seconds that a sidecar waits for a partner to appear
POLL = 0.25
_FILE = "partner"


@dataclass(frozen=True)
class Partner:
    """A container that a sidecar can join. `pid` is 0 until it runs."""

    id: str
    pid: int
    task: Task | None = field(default=None, compare=False)

    @property
    def namespace(self) -> Path:
        return Path(f"/proc/{self.pid}/ns/net")


async def wait_for_and_record_partner(
    task_id: str,
    name: str,
    find: Callable[[str], Partner | None],
    backends: Backends,
    progress: Callable[[str, str], None],
) -> Partner:
    """Waits until the container whose network the sidecar joins runs, and records its id and pid in a file.

    Raises NotFound if no such container appears within TIMEOUT, and OSError if the file cannot be written. There is no timeout
    for a container that is starting, because it has images to pull and `pre_start` steps to run."""
    missing_for, has_reported = 0.0, False
    while missing_for < TIMEOUT:
        if (partner := find(name)) and partner.pid:
            path = backends.directories.container(task_id, ContainerOwner.TASK) / _FILE
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            path.write_text(f"{partner.id} {partner.pid}")
            return partner
        if not has_reported:
            progress(f"waiting for {name} to run on this node", "")
        missing_for, has_reported = 0.0 if partner else missing_for + POLL, True
        await backends.sleep(POLL)
    raise NotFound(
        f'network container:{name}: no container "{name}" and no task of a service "{name}" runs on this node; '
        "start one, or place both on the same node with --constraint"
    )


def least_used_partner(
    partners: Sequence[Partner], siblings: Sequence[str], directories: Directories
) -> Partner | None:
    """Chooses the container that a sidecar outside a pod joins: the one that the fewest of the tasks in `siblings` use.

    `siblings` are the ids of the other replicas of the sidecar's service. The chosen container may not run yet. The sidecar
    must wait for it, or two sidecars would share one replica after an update."""
    taken = [recorded_partner(task_id, directories) for task_id in siblings]
    return min(partners, key=lambda partner: (taken.count(partner), not partner.pid), default=None)


def network_of(partner: Partner, directories: Directories) -> ContainerNetwork:
    """The partner's network namespace, `resolv.conf` and `hosts`. Raises NotFound if the partner has just exited."""
    servers, hosts = (_read_etc_file(partner, name, directories) for name in ("resolv.conf", "hosts"))
    return ContainerNetwork(partner.namespace, servers, hosts, ())


def hostname_of(partner: Partner, directories: Directories) -> str:
    """The partner's hostname. Raises NotFound if the partner has just exited."""
    return _read_etc_file(partner, "hostname", directories).strip()


def _read_etc_file(partner: Partner, name: str, directories: Directories) -> str:
    try:
        return (directories.etc(partner.id, directories.owner_of(partner.id)) / name).read_text(errors="replace")
    except FileNotFoundError:
        raise NotFound(f"container {partner.id} has no network of its own to share, or has just exited") from None


async def wait_for_partner_exit(task_id: str, directories: Directories) -> None:
    """Waits until the sidecar's partner has exited."""
    partner = recorded_partner(task_id, directories)
    process = processes.find(partner.pid, lambda pid: processes.in_group(pid, f"/{partner.id}")) if partner else None
    if process is not None:
        with process:
            await process.exited()


def recorded_partner(task_id: str, directories: Directories) -> Partner | None:
    """The container whose network the sidecar has joined, from its file. None if it has joined none."""
    try:
        partner_id, pid = (directories.container(task_id, ContainerOwner.TASK) / _FILE).read_text().split()
        return Partner(partner_id, int(pid))
    except FileNotFoundError, ValueError:
        return None
