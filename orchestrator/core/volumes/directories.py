"""Finds the bind-mounted host directories that keep slots on their nodes.

A directory keeps a numbered slot on its node once a task of that slot has changed a file there. A directory never
moves. The slot is free again if the mount is removed, if the service gets the label `swarm.fresh=true`, or after
`volume promote --empty SERVICE:PATH`.
"""

from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import NamedTuple

from swarm.specs.storage.volumes import is_fresh_service
from swarm.specs.storage.writers import may_hold_data
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import MOUNT_TYPE_BIND, Mount, Service, SlotData, Task

from orchestrator.core.queries.pods import sidecars_of
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.slot_data import data_of_service, data_of_slot, placeholder_task


class PinningDirectory(NamedTuple):
    """A host directory that keeps a slot on its node, because a task has changed files there."""

    service: Service
    data: SlotData

    def __str__(self) -> str:
        """`SERVICE:PATH`, as `volume promote` takes it."""
        return f"{self.service.spec.name}:{self.data.name}"


def directories_pinning_task(snapshot: Snapshot, task: Task) -> Iterator[PinningDirectory]:
    """The host directories that keep the task's slot or its sidecars on a node. That node may have been removed."""
    own = snapshot.services.get(task.service_id)
    for service in (own, *sidecars_of(snapshot, own.id)) if own is not None and task.slot else ():
        if bind_mounts_with_data(service):
            found = data_of_slot(snapshot, placeholder_task(service, task.slot))
            yield from (PinningDirectory(service, each) for each in found if is_pinning_directory(service, each))


def directories_pinning_service(snapshot: Snapshot, service: Service) -> list[PinningDirectory]:
    found = data_of_service(snapshot, service) if bind_mounts_with_data(service) else ()
    return [PinningDirectory(service, each) for each in found if is_pinning_directory(service, each)]


def pinning_directories_on(snapshot: Snapshot, node_id: str) -> list[PinningDirectory]:
    """The host directories that keep slots on this node, sorted by service and slot."""
    services = sorted((each for each in snapshot.services if not each.removing), key=lambda each: each.spec.name)
    found = (each for service in services for each in directories_pinning_service(snapshot, service))
    return [each for each in found if each.data.node_id == node_id]


def is_pinning_directory(service: Service, data: SlotData) -> bool:
    """Whether `data` is a host directory that keeps its slot on a node.

    That is true while the service still mounts the directory, a part of it, or a directory above it."""
    if data.kind != SlotData.KIND_DIRECTORY or not data.node_id or not data.slot:
        return False
    path = PurePosixPath(data.name)
    sources = (
        PurePosixPath(in_slot(each.source, service.spec.name, data.slot)) for each in bind_mounts_with_data(service)
    )
    return any(each.is_relative_to(path) or path.is_relative_to(each) for each in sources)


def bind_mounts_with_data(service: Service) -> list[Mount]:
    """The service's bind mounts that may hold data. Empty if it has the label `swarm.fresh=true`."""
    mounts = () if is_fresh_service(service.spec) else service.spec.task.container.mounts
    return [each for each in mounts if each.type == MOUNT_TYPE_BIND and may_hold_data(each)]
