"""The programs that the simulation runs: at least one for each kind of storage."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto

from swarm.basics.names import DATABASE_LABEL, PROJECT_PATHS_LABEL, SINGLE_WRITER_LABEL, STACK_LABEL
from swarm.v1 import types_pb2 as types

FAILOVER = 30.0  # seconds
NFS = {"type": "nfs", "device": ":/export"}


class Storage(Enum):
    VOLUME = auto()
    SLOT_VOLUME = auto()  # its name has the slot
    COPIED = auto()  # a volume with a copy
    FAILS_OVER = auto()  # the same with a failover time
    ANONYMOUS = auto()
    IMAGE_FILES = auto()  # an anonymous volume at a path where the image has files
    DIRECTORY = auto()
    NFS_VOLUME = auto()
    SINGLE_WRITER = auto()  # the same with that label
    NFS_DIRECTORY = auto()
    PROJECT = auto()  # the image's files in place of a mount of the project


WITH_COPIES = (Storage.COPIED, Storage.FAILS_OVER)
NAMED = (Storage.VOLUME, Storage.SLOT_VOLUME, *WITH_COPIES)
ON_SERVER = (Storage.NFS_VOLUME, Storage.SINGLE_WRITER, Storage.NFS_DIRECTORY)


@dataclass(frozen=True, eq=False)
class Program:
    """Its name is also that of its image, and the first key of its service."""

    name: str
    paths: Mapping[str, Storage]
    most_replicas: int = 1
    is_application: bool = False

    def spec(self, stack: str, key: str, replicas: int, volume: str = "") -> types.ServiceSpec:
        """`volume` replaces the key of its named volumes."""
        spec = types.ServiceSpec(name=f"{stack}_{key}", labels={STACK_LABEL: stack})
        spec.mode.replicated.replicas, spec.task.container.image = replicas, f"{self.name}:1"
        if self.is_application:
            spec.labels[DATABASE_LABEL] = "false"
        if Storage.ANONYMOUS in self.paths.values():  # interchangeable replicas would start empty
            spec.task.container.hostname = self.name + "-{{.Task.Slot}}"
        for path, storage in self.paths.items():
            if storage is Storage.PROJECT:
                spec.labels[PROJECT_PATHS_LABEL] = path
            elif mount := _mount(storage, f"{stack}_{volume or self.name}-{path[1:]}", path):
                spec.task.container.mounts.append(mount)
        return spec


def _mount(storage: Storage, name: str, path: str) -> types.Mount | None:
    if storage in (Storage.ANONYMOUS, Storage.IMAGE_FILES):
        return None
    if storage in (Storage.DIRECTORY, Storage.NFS_DIRECTORY):
        return types.Mount(type=types.MOUNT_TYPE_BIND, source=f"/srv/{name}", target=path)
    mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, source=name, target=path)
    if storage is Storage.SLOT_VOLUME:
        mount.source += "-{{.Task.Slot}}"
    if storage in ON_SERVER:
        mount.volume.spec.options.update(NFS)
    if storage is Storage.SINGLE_WRITER:
        mount.volume.spec.labels[SINGLE_WRITER_LABEL] = "true"
    return mount


STACKS = {
    "anonymous": [Program("redis", {"/data": Storage.ANONYMOUS}, 2)],
    "image-files": [Program("blog", {"/site": Storage.IMAGE_FILES}, 2, is_application=True)],
    "directory": [Program("wiki", {"/pages": Storage.DIRECTORY}, 2)],
    "uploads": [Program("gallery", {"/uploads": Storage.VOLUME}, 3, is_application=True)],
    "database": [Program("postgres", {"/rows": Storage.VOLUME})],
    "members": [Program("mongo", {"/rows": Storage.VOLUME}, 2)],
    "slots": [Program("etcd", {"/rows": Storage.SLOT_VOLUME}, 3)],
    "nfs-volume": [Program("mysql", {"/rows": Storage.NFS_VOLUME})],
    "nfs-directory": [Program("maria", {"/rows": Storage.NFS_DIRECTORY})],
    "single-writer": [Program("indexer", {"/index": Storage.SINGLE_WRITER}, is_application=True)],
    "project": [Program("django", {"/code": Storage.PROJECT}, is_application=True)],
    "failover": [
        Program("ledger", {"/rows": Storage.FAILS_OVER}),
        Program("scans", {"/files": Storage.FAILS_OVER}, is_application=True),
    ],
    "copies": [Program("mail", {"/boxes": Storage.COPIED})],
    "two-volumes": [Program("forge", {"/repositories": Storage.VOLUME, "/keys": Storage.ANONYMOUS})],
    "volume-and-directory": [Program("photos", {"/rows": Storage.VOLUME, "/originals": Storage.DIRECTORY})],
}
IDLE = Program("notebook", {"/home": Storage.VOLUME})  # its volume is idle until the end
PROGRAMS = {program.name: program for programs in (*STACKS.values(), [IDLE]) for program in programs}


def program_of(spec: types.ServiceSpec) -> Program:
    return PROGRAMS[spec.task.container.image.partition(":")[0]]
