"""The paths of containers below the directories STATE and RUN. STATE survives a reboot, and RUN does not."""

import enum
import os
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from swarm.basics import ids

PLUGIN_PREFIX = "plugin-"  # of the ids of their containers


class ContainerOwner(enum.Enum):
    """What decides when a container starts and stops. The value is the word that messages use for the container."""

    TASK = "task"  # the managers
    STANDALONE = "container"  # users of this node, and its restart policy
    PLUGIN = "plugin"  # the managers, for all nodes at once

    def cgroup_parent(self, of_node: str) -> str:
        """The cgroup of this owner's containers. `of_node` is the option `--cgroup-parent`."""
        return f"{of_node}/engine" if self is ContainerOwner.STANDALONE else of_node


@dataclass(frozen=True)
class Directories:
    """The directories of containers on this host.

    Each owner has separate directories, so that its clean-up cannot touch the containers of another.
    """

    state: Path
    run: Path

    @cached_property
    def volumes(self) -> Path:
        return self.state / "volumes"

    @cached_property
    def trash(self) -> tuple[Path, Path]:
        """The volumes have their own, because they may be on another disk."""
        return self.volumes / ".trash", self.state / "trash"

    @cached_property
    def propagated_mounts(self) -> Path:
        """Where managed plugins mount their volumes. Some store them there."""
        return self.volumes / ".plugins"

    @cached_property
    def files(self) -> Path:
        """The secrets and configs of all containers, in memory."""
        return self.run / "files"

    @cached_property
    def log_archive(self) -> Path:
        return self.state / "logs" / "tasks"

    @cached_property
    def local_networks(self) -> Path:
        return self.state_of(ContainerOwner.STANDALONE) / "networks"

    def state_of(self, owner: ContainerOwner) -> Path:
        if owner is ContainerOwner.PLUGIN:  # its bundle holds its settings, which must stay off the disk
            return self.run_of(owner) / "state"
        return self.state if owner is ContainerOwner.TASK else self.state / "engine"

    def run_of(self, owner: ContainerOwner) -> Path:
        """The directory for the sockets and pid files of this owner's containers.

        The name is short, because the length of a socket's path is limited."""
        return (
            self.run
            if owner is ContainerOwner.TASK
            else self.run / ("e" if owner is ContainerOwner.STANDALONE else "p")
        )

    def containers(self, owner: ContainerOwner) -> Path:
        return self._containers[owner]

    @cached_property
    def _containers(self) -> dict[ContainerOwner, Path]:
        return {owner: self.state_of(owner) / "containers" for owner in ContainerOwner}

    def container(self, container_id: str, owner: ContainerOwner) -> Path:
        return self.containers(owner) / container_id

    def owner_of(self, container_id: str) -> ContainerOwner:
        """The owner of the container with this id.

        The directory of a standalone container is created before its other parts, and
        removed after them. Raises OSError."""
        if container_id.startswith(PLUGIN_PREFIX):
            return ContainerOwner.PLUGIN
        try:
            os.stat(f"{self.containers(ContainerOwner.STANDALONE)}/{container_id}")  # noqa: PTH116 – a Path is slow to build
        except FileNotFoundError, NotADirectoryError:
            return ContainerOwner.TASK
        return ContainerOwner.STANDALONE

    def log(self, container_id: str, owner: ContainerOwner) -> Path:
        return self.container(container_id, owner) / "log"

    def etc(self, container_id: str, owner: ContainerOwner) -> Path:
        """The hosts, hostname and resolv.conf of a container. They are on disk because the container may write to
        them. Programs look for /containers/ID/ in their mounts to learn the id that Docker's API has for them."""
        inner = f"containers/{ids.container_id(container_id)}" if owner is ContainerOwner.TASK else "etc"
        return self.container(container_id, owner) / inner

    def rootfs(self, container_id: str, owner: ContainerOwner) -> Path:
        """The image store's directory for a container's root filesystem."""
        return (
            self.state_of(owner if owner is ContainerOwner.TASK else ContainerOwner.STANDALONE)
            / "rootfs"
            / container_id
        )
