"""The paths below the directories STATE and RUN (docs/internals/architecture.md)."""

from __future__ import annotations

import enum
import os
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from swarm import ids


class Owner(enum.Enum):
    """What decides when a container starts and stops. The value is the word that messages use for the container."""

    TASK = "task"  # the managers
    STANDALONE = "container"  # users of this node, and its restart policy

    def cgroup_parent(self, of_node: str) -> str:
        """The cgroup of this owner's containers. `of_node` is the option `--cgroup-parent`."""
        return of_node if self is Owner.TASK else f"{of_node}/engine"


@dataclass(frozen=True)
class Directories:
    """The directories of containers on this host.

    Tasks and standalone containers use separate directories, so that the clean-up of one kind cannot touch the other.
    """

    state: Path
    run: Path

    @cached_property
    def volumes(self) -> Path:
        return self.state / "volumes"

    @cached_property
    def files(self) -> Path:
        """The secrets and configs of all containers, in memory."""
        return self.run / "files"

    @cached_property
    def log_archive(self) -> Path:
        return self.state / "logs" / "tasks"

    @cached_property
    def local_networks(self) -> Path:
        return self.state_of(Owner.STANDALONE) / "networks"

    def state_of(self, owner: Owner) -> Path:
        return self.state if owner is Owner.TASK else self.state / "engine"

    def run_of(self, owner: Owner) -> Path:
        """For sockets and pid files. The name is short, because the length of a socket's path is limited."""
        return self.run if owner is Owner.TASK else self.run / "e"

    def containers(self, owner: Owner) -> Path:
        return self._containers[owner]

    @cached_property
    def _containers(self) -> dict[Owner, Path]:
        return {owner: self.state_of(owner) / "containers" for owner in Owner}

    def container(self, container_id: str, owner: Owner) -> Path:
        return self.containers(owner) / container_id

    def owner_of(self, container_id: str) -> Owner:
        """For code that has only an id. The directory of a standalone container is created before its other parts, and
        removed after them. Raises OSError."""
        try:
            os.stat(f"{self.containers(Owner.STANDALONE)}/{container_id}")  # noqa: PTH116 – a Path is slow to build
        except (FileNotFoundError, NotADirectoryError):
            return Owner.TASK
        return Owner.STANDALONE

    def log(self, container_id: str, owner: Owner) -> Path:
        return self.container(container_id, owner) / "log"

    def etc(self, container_id: str, owner: Owner) -> Path:
        """The hosts, hostname and resolv.conf of a container. They are on disk because the container may write to
        them. Programs look for /containers/ID/ in their mounts to learn the id that Docker's API has for them."""
        inner = f"containers/{ids.container_id(container_id)}" if owner is Owner.TASK else "etc"
        return self.container(container_id, owner) / inner

    def rootfs(self, container_id: str, owner: Owner) -> Path:
        """The image store's directory for a container's root filesystem."""
        return self.state_of(owner) / "rootfs" / container_id
