"""Which files and mounts hold data, and the volumes and host paths that the tasks of a service write to. Pure."""

import re
from collections.abc import Iterable
from posixpath import basename, normpath

from swarm.basics.names import DATABASE_LABEL, PROJECT_PATHS_LABEL
from swarm.specs.images.references import split_reference
from swarm.specs.scheduling.declarations import label_of
from swarm.specs.storage.volumes import is_cache, volume_mounts
from swarm.specs.templates import in_service, is_for_slot, is_for_task
from swarm.v1.types_pb2 import (
    MOUNT_TYPE_BIND,
    MOUNT_TYPE_TMPFS,
    MOUNT_TYPE_UNSPECIFIED,
    MOUNT_TYPE_VOLUME,
    ContainerSpec,
    Mount,
    ServiceSpec,
    TaskSpec,
    VolumeSpec,
)

_SYSTEM_OF_HOST = re.compile(r"/|/(dev|etc(?!/letsencrypt(/|$))|proc|run|sys|var/log|var/run)(/.*)?|.*\.sock")
_SYSTEM_OF_CONTAINER = re.compile(r"/(dev|proc|run|sys|var/(lock|log|run))(/.*)?|.*\.sock")
_DISPOSABLE_DIRECTORIES = frozenset(
    ("cache", ".cache", "__pycache__", "log", "logs", "session", "sessions", "temp", "tmp")
)
_DISPOSABLE_FILE = re.compile(r".*[._]log([.-][\d-]+)?(\.gz)?|.*\.(lock|pid)|lock|LOCK|sess_.*")
_NUMBERED_LOG = re.compile(r"\d+\.log")  # the journal of a store


def is_data_file(path: str, *, is_database: bool = False) -> bool:
    """Whether a file that a task writes outside of named volumes is data. `path` is the one in the container.

    Logs, caches, sockets, and temporary, pid, lock and session files are not, unless a database writes them."""
    path = normpath(path)
    *directories, name = path.split("/")
    if _SYSTEM_OF_CONTAINER.fullmatch(path):
        return False
    if is_database or _NUMBERED_LOG.fullmatch(name):
        return True
    return _DISPOSABLE_DIRECTORIES.isdisjoint(directories) and not _DISPOSABLE_FILE.fullmatch(name)


def may_hold_data(mount: Mount, *declared: VolumeSpec) -> bool:
    """Whether a mount is a named volume, or lies outside the system's paths. Memory and caches hold no data.

    It may be read-only. `declared` is the declaration of the volume, if it has one."""
    if mount.type == MOUNT_TYPE_TMPFS or is_cache(mount.volume.spec, *declared):
        return False
    if mount.type == MOUNT_TYPE_VOLUME and mount.source:
        return True
    is_of_host = mount.type != MOUNT_TYPE_VOLUME and _SYSTEM_OF_HOST.fullmatch(normpath(mount.source))
    return not is_of_host and not _SYSTEM_OF_CONTAINER.fullmatch(normpath(mount.target))


def holds_data(mount: Mount, *declared: VolumeSpec, is_database: bool = False) -> bool:
    """Like `may_hold_data`, but without the mounts whose paths are those of logs, caches and the like."""
    if not may_hold_data(mount, *declared):
        return False
    if is_database or (mount.type == MOUNT_TYPE_VOLUME and mount.source):
        return True
    return is_data_file(mount.target) and basename(normpath(mount.target)) not in _DISPOSABLE_DIRECTORIES


def has_writable_mount(spec: ServiceSpec) -> bool:
    """Whether the spec has a writable mount outside the system's paths. Only nodes know an image's `VOLUME`."""
    return any(_is_written(each) and may_hold_data(each) for each in spec.task.container.mounts)


def image_volume(path: str) -> Mount:
    """The mount that a container gets for a `VOLUME` of its image."""
    return Mount(type=MOUNT_TYPE_VOLUME, target=path)


def data_directories(container: ContainerSpec, *, is_database: bool = False) -> list[Mount]:
    """The writable bind mounts that hold data."""
    binds = (each for each in container.mounts if each.type in (MOUNT_TYPE_BIND, MOUNT_TYPE_UNSPECIFIED))
    return [each for each in binds if not each.read_only and holds_data(each, is_database=is_database)]


def written_volumes(spec: ServiceSpec) -> set[str]:
    """The names of the volumes. They may have placeholders, such as that of the slot."""
    return {source_of(spec, mount) for mount in volume_mounts(spec.task) if _is_written(mount)}


def written_paths(spec: ServiceSpec, *, is_database: bool = False) -> set[str]:
    """The paths on the host that hold data."""
    mounts = data_directories(spec.task.container, is_database=is_database)
    return {each.source for each in mounts if not is_for_task(each.source)}


def writable_paths(spec: ServiceSpec) -> set[str]:
    """The paths on the host in which a node may find that a task has written data."""
    return written_paths(spec, is_database=True)


def written_data(spec: ServiceSpec, *, is_database: bool = False) -> set[str]:
    """The volumes and the paths on the host that hold data.

    The service counts as a database if `is_database` is set, or if its label says so."""
    is_database = is_database or label_of(spec, DATABASE_LABEL) is True
    volumes = (mount for mount in volume_mounts(spec.task) if _is_written(mount) and holds_data(mount))
    return {source_of(spec, mount) for mount in volumes} | written_paths(spec, is_database=is_database)


def keeps_data(task: TaskSpec) -> bool:
    return any(map(holds_data, task.container.mounts))


def shared_mounts(mounts: Iterable[Mount]) -> list[Mount]:
    """The mounts in which two tasks would write the same files, even if these are only logs. Those with data come first."""
    written = (each for each in mounts if each.source and not each.read_only)
    files = (each for each in written if each.type == MOUNT_TYPE_VOLUME or not each.source.endswith(".sock"))
    return sorted(files, key=holds_data, reverse=True)


def project_paths(spec: ServiceSpec) -> list[str]:
    """Where the service's files ask for a writable mount of the project, but its tasks have the image's files."""
    return list(filter(None, spec.labels.get(PROJECT_PATHS_LABEL, "").split(":")))


def common_data(one: ServiceSpec, other: ServiceSpec) -> set[str]:
    """The volumes and paths to which both write.

    A path counts only for the same program, because unrelated services share directories of the host."""
    return {source for source, _ in data_keys(one) & data_keys(other)}


def data_keys(spec: ServiceSpec) -> set[tuple[str, str]]:
    """Keys for the data that a service writes: a volume, or a path with the program.

    Two services have `common_data` if they share a key."""
    return {(name, "") for name in written_volumes(spec)} | {(path, _program_of(spec)) for path in written_paths(spec)}


def is_same_program(one: ServiceSpec, other: ServiceSpec) -> bool:
    """Whether their images differ at most in registry and version."""
    return _program_of(one) == _program_of(other)


def is_same_image(one: ServiceSpec, other: ServiceSpec) -> bool:
    first, second = one.task.container, other.task.container
    is_pinned = first.image_digest and second.image_digest
    return first.image_digest == second.image_digest if is_pinned else first.image == second.image


def source_of(spec: ServiceSpec, mount: Mount) -> str:
    return in_service(mount.source, spec.name)


def _is_written(mount: Mount) -> bool:
    has_own_name = is_for_task(mount.source) or ".Service.ID" in mount.source  # no other service mounts it
    return not mount.read_only and (has_storage_of_slot(mount) or not has_own_name)


def has_storage_of_slot(mount: Mount) -> bool:
    """Whether the volume's options lead each task of a slot to the same storage, whatever the volume's name."""
    return any(map(is_for_slot, mount.volume.spec.options.values()))


def _program_of(spec: ServiceSpec) -> str:
    return split_reference(spec.task.container.image).basename
