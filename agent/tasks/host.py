"""The dependencies of a task's worker: runtime, images, networks, files, clock, and limits that all tasks share."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from swarm.clock import Clock
from swarm.v1 import types_pb2 as types

from agent.host.layout import Directories
from agent.images.interface import ImageStore
from agent.network.interface import DataPlane
from agent.runtime.interface import Runtime
from agent.session.gates import Gate
from agent.session.objects import NamedObjects
from agent.tasks.counters import TaskCounters
from agent.tasks.records import TaskRecords
from agent.tasks.sidecars import Partner
from agent.volumes.store import VolumeStore


class NetworkGate(Protocol):
    async def holds(self, network_ids: frozenset[str], timeout: float) -> None:
        """Waits until the networks are set up on this node."""
        ...


class StatusSink(Protocol):
    def status(self, task_id: str, status: types.TaskStatus, *, urgent: bool) -> None:
        """Takes a status that is already on disk."""
        ...

    def forgotten(self, task_id: str) -> None: ...


@dataclass(frozen=True)
class TaskHost:
    runtime: Runtime
    images: ImageStore
    data_plane: DataPlane
    networks: NetworkGate
    objects: NamedObjects
    records: TaskRecords
    sink: StatusSink
    clock: Clock
    directories: Directories
    volumes: VolumeStore
    watermark: Gate
    starts: asyncio.Semaphore  # limits concurrent starts, but not image pulls
    node: Callable[[], types.NodeDescription]  # the node's description, as the managers know it
    last_line: Callable[[Path], Awaitable[str]]  # reads the last line of a container's log
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    counters: TaskCounters = field(default_factory=TaskCounters)
    partner: Callable[[str, types.Task], Partner | None] = lambda name, sidecar: None  # finds a running container
    old_writers: Callable[[types.Task], Awaitable[None]] = lambda task: asyncio.sleep(
        0
    )  # waits until they have stopped
    announce: Callable[[str, str, Mapping[str, str]], None] = lambda action, container, attributes: None
