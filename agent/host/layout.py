"""Where things lie below the directories STATE and RUN (docs/architecture.md)."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from swarm import ids

LOCAL_CGROUP = "engine"  # below the control group of this node's tasks
LOCAL_ID_LENGTH = 64  # of containers that people run by hand; the ids of tasks are shorter


def is_local(container_id: str) -> bool:
    """Whether somebody made the container by hand on this node. The others are those of tasks."""
    return len(container_id) == LOCAL_ID_LENGTH


@dataclass(frozen=True)
class Directories:
    """The directories of containers on this host.

    Tasks and containers that were made by hand lie apart, so that clean-up of one side cannot touch the other.
    """

    state: Path
    run: Path

    @cached_property
    def volumes(self) -> Path:
        return self.state / "volumes"

    @cached_property
    def containers(self) -> Path:
        """Of tasks."""
        return self.state / "containers"

    @cached_property
    def engine(self) -> Path:
        """Everything about containers and networks that people made by hand."""
        return self.state / "engine"

    @cached_property
    def local_containers(self) -> Path:
        return self.engine / "containers"

    @cached_property
    def local_networks(self) -> Path:
        return self.engine / "networks"

    @cached_property
    def engine_run(self) -> Path:
        """Their sockets and pid files. The name is short, because paths of sockets are limited."""
        return self.run / "e"

    def container(self, container_id: str) -> Path:
        return (self.local_containers if is_local(container_id) else self.containers) / container_id

    def log(self, container_id: str) -> Path:
        return self.container(container_id) / "log"

    def etc(self, container_id: str) -> Path:
        """The hosts, hostname and resolv.conf of a container. They are on disk because the container may write to
        them. Programs look for /containers/ID/ in their mounts to learn the id that Docker's API has for them."""
        inner = "etc" if is_local(container_id) else f"containers/{ids.container_id(container_id)}"
        return self.container(container_id) / inner

    def rootfs(self, container_id: str) -> Path:
        """What the image store keeps of a container's root filesystem."""
        return (self.engine if is_local(container_id) else self.state) / "rootfs" / container_id

    @cached_property
    def files(self) -> Path:
        """The secrets and configs of all containers, in memory."""
        return self.run / "files"
