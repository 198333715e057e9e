"""The parts of the node that containers use."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from swarm.basics.clock import Clock
from swarm.concurrency.supervision import Supervisor

from agent.containers.events import EventFeed
from agent.containers.lab_socket import LabSocket
from agent.host.fanotify import MountWatcher
from agent.host.layout import ContainerOwner, Directories
from agent.images.interface import ImageStore
from agent.logs.archive import LogArchive
from agent.runtime.cdi import CdiFiles
from agent.runtime.interface import Runtime
from agent.volumes.replication.freezing import Freezer
from agent.volumes.store import VolumeStore


class NetworkBackend(Protocol):
    async def detach(self, container_id: str, /) -> None:
        """Removes the container's namespace and frees its addresses and ports. Does nothing if they are gone."""
        ...


@dataclass(frozen=True)
class Backends:
    runtime: Runtime
    images: ImageStore
    volumes: VolumeStore
    networks: Mapping[
        ContainerOwner, NetworkBackend
    ]  # managers allocate the addresses of tasks, and this node the others
    directories: Directories
    log_archive: LogArchive
    events: EventFeed
    clock: Clock
    rng: random.Random
    loops: Supervisor
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    mount_timeout: float = 10.0  # seconds to check whether the source of a mount exists
    cdi: CdiFiles = field(default_factory=CdiFiles)
    freezer: Freezer | None = None
    lab_socket: LabSocket | None = None  # on a host of a lab
    mount_watcher: MountWatcher = field(default_factory=MountWatcher)
