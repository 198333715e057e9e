"""The volumes and host paths that the tasks of a service write to. Pure."""

from __future__ import annotations

import re

from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.templates import in_service
from swarm.v1.types_pb2 import MOUNT_TYPE_BIND, Mount, ServiceSpec

_PER_TASK = (".Task.ID", ".Task.Name", ".Service.ID")  # no other service gets a volume with these in its name
_NO_DATA = re.compile(r"/|/(dev|etc|proc|run|sys|var/log|var/run)(/.*)?|.*\.sock")


def written_volumes(spec: ServiceSpec) -> set[str]:
    """The names of the volumes. They may have placeholders, such as that of the slot."""
    return {source_of(spec, mount) for mount in volume_mounts(spec.task) if _is_written(mount)}


def written_paths(spec: ServiceSpec) -> set[str]:
    """The paths on the host."""
    return {each.source for each in spec.task.container.mounts if each.type == MOUNT_TYPE_BIND and _is_written(each)}


def data_paths(spec: ServiceSpec) -> set[str]:
    """The paths on the host that may hold data. Users rarely mark the others as read-only."""
    return set(filter(may_hold_data, written_paths(spec)))


def may_hold_data(path: str) -> bool:
    return not _NO_DATA.fullmatch(path)


def written_data(spec: ServiceSpec) -> set[str]:
    return written_volumes(spec) | written_paths(spec)


def common_data(one: ServiceSpec, other: ServiceSpec) -> set[str]:
    """The volumes and paths to which both write.

    A path counts only for the same program, because unrelated services mount sockets and log directories of the host."""
    paths = written_paths(one) & written_paths(other) if is_same_program(one, other) else set()
    return paths | written_volumes(one) & written_volumes(other)


def is_same_program(one: ServiceSpec, other: ServiceSpec) -> bool:
    """Whether their images differ at most in registry and version."""
    return _repository(one) == _repository(other)


def source_of(spec: ServiceSpec, mount: Mount) -> str:
    return in_service(mount.source, spec.name)


def _is_written(mount: Mount) -> bool:
    return not mount.read_only and not any(placeholder in mount.source for placeholder in _PER_TASK)


def _repository(spec: ServiceSpec) -> str:
    return spec.task.container.image.partition("@")[0].rpartition("/")[2].partition(":")[0]
