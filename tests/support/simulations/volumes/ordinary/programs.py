"""The programs that the simulation runs: at least one for each kind of storage. `drawing` varies them by the seed."""

from collections.abc import Mapping
from dataclasses import dataclass, field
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
OF_IMAGE = (Storage.ANONYMOUS, Storage.IMAGE_FILES)
BIND_MOUNTS = (Storage.DIRECTORY, Storage.NFS_DIRECTORY)
ON_SERVER = (Storage.NFS_VOLUME, Storage.SINGLE_WRITER, Storage.NFS_DIRECTORY)


class Fault(Enum):
    """What is wrong with a bad image. Its tag ends with this word."""

    EXITS = "exits"  # before it writes anything
    CRASHES = "crashes"  # after it has served for a moment
    HANGS = "hangs"  # it keeps writing, but never opens its port


@dataclass(frozen=True, eq=False)
class Program:
    """Its name is also that of its image, and the first key of its service."""

    name: str
    paths: Mapping[str, Storage]
    most_replicas: int = 1
    label: bool | None = None  # swarm.database
    port: int = 0
    is_published: bool = False
    is_exposed: bool = False
    domain: str = ""
    names_slot: bool = False  # in its host name
    fills: bool = False  # it writes to an empty anonymous volume before it opens its port
    order: types.UpdateOrder.ValueType = types.UPDATE_ORDER_UNSPECIFIED
    failure_action: types.FailureAction.ValueType = types.FAILURE_ACTION_UNSPECIFIED
    files: Mapping[str, tuple[str, ...]] = field(default_factory=dict)  # by path: the names that it writes there
    parents: Mapping[str, str] = field(default_factory=dict)  # by path: where the host has the directory

    def __str__(self) -> str:
        mounts = (
            f"{storage.name} {self.parents.get(path, '')}:{path} {list(self.files_in(path))}"
            for path, storage in self.paths.items()
        )
        fields = ("label", "port", "is_published", "is_exposed", "domain", "names_slot", "fills")
        settings = (f"{name}={getattr(self, name)}" for name in fields)
        update = types.UpdateOrder.Name(self.order), types.FailureAction.Name(self.failure_action)
        return f"{self.name}: {', '.join((*mounts, *settings, *update))}"

    def files_in(self, path: str) -> tuple[str, ...]:
        return self.files.get(path, ("rows",))

    def paths_of(self, *kinds: Storage) -> list[str]:
        return [path for path, storage in self.paths.items() if storage in kinds]

    def spec(self, stack: str, key: str, replicas: int, volume: str = "") -> types.ServiceSpec:
        """`volume` replaces the key of its named volumes."""
        spec = types.ServiceSpec(name=f"{stack}_{key}", labels={STACK_LABEL: stack})
        spec.mode.replicated.replicas, spec.task.container.image = replicas, f"{self.name}:1"
        if self.label is not None:
            spec.labels[DATABASE_LABEL] = str(self.label).lower()
        if self.is_published:
            spec.ports.add(target_port=self.port)
        if self.domain:
            spec.routes.add(domain=self.domain, port=self.port)
        if self.names_slot:
            spec.task.container.hostname = f"{self.name}-{{{{.Task.Slot}}}}"
        if self.order or self.failure_action:
            spec.update.order, spec.update.failure_action = self.order, self.failure_action
        for path, storage in self.paths.items():
            if storage is Storage.PROJECT:
                spec.labels[PROJECT_PATHS_LABEL] = path
            elif storage not in OF_IMAGE:
                spec.task.container.mounts.append(self._mount(f"{stack}_{volume or self.name}", path))
        return spec

    def _mount(self, prefix: str, path: str) -> types.Mount:
        name, storage = prefix + path.replace("/", "-"), self.paths[path]
        if storage in BIND_MOUNTS:
            source = f"{self.parents.get(path, '/srv')}/{name}"
            return types.Mount(type=types.MOUNT_TYPE_BIND, source=source, target=path)
        mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, source=name, target=path)
        if storage is Storage.SLOT_VOLUME:
            mount.source += "-{{.Task.Slot}}"
        if storage in ON_SERVER:
            mount.volume.spec.options.update(NFS)
        if storage is Storage.SINGLE_WRITER:
            mount.volume.spec.labels[SINGLE_WRITER_LABEL] = "true"
        return mount


STACKS = {
    "anonymous": [Program("redis", {"/data": Storage.ANONYMOUS}, 2, port=6379)],
    "anonymous-files": [Program("forum", {"/files": Storage.ANONYMOUS}, 2, label=False)],
    "image-files": [Program("blog", {"/site": Storage.IMAGE_FILES}, 2, label=False)],
    "directory": [Program("wiki", {"/pages": Storage.DIRECTORY}, 2)],
    "uploads": [Program("gallery", {"/uploads": Storage.VOLUME}, 3, label=False)],
    "database": [Program("postgres", {"/rows": Storage.VOLUME}, port=5432)],
    "members": [Program("mongo", {"/rows": Storage.VOLUME}, 2, port=27017)],
    "undeclared": [Program("minio", {"/objects": Storage.VOLUME}, 3)],
    "slots": [Program("etcd", {"/rows": Storage.SLOT_VOLUME}, 3)],
    "nfs-volume": [Program("mysql", {"/rows": Storage.NFS_VOLUME}, label=True)],
    "nfs-directory": [Program("maria", {"/rows": Storage.NFS_DIRECTORY}, label=True)],
    "single-writer": [Program("indexer", {"/index": Storage.SINGLE_WRITER}, label=False)],
    "project": [Program("django", {"/code": Storage.PROJECT}, label=False)],
    "failover": [
        Program("ledger", {"/rows": Storage.FAILS_OVER}),
        Program("scans", {"/files": Storage.FAILS_OVER}, label=False),
    ],
    "copies": [Program("mail", {"/boxes": Storage.COPIED})],
    "two-volumes": [Program("forge", {"/repositories": Storage.VOLUME, "/keys": Storage.ANONYMOUS})],
    "volume-and-directory": [Program("photos", {"/rows": Storage.VOLUME, "/originals": Storage.DIRECTORY})],
    "no-data": [Program("proxy", {}, 3)],
    "no-data-pair": [Program("site", {}, 2), Program("worker", {})],
}
IDLE = Program("notebook", {"/home": Storage.VOLUME})  # its volume is idle until the end
OTHER = Program("docs", {})  # the only service of a second file
PROGRAMS = {program.name: program for programs in (*STACKS.values(), [IDLE]) for program in programs}


def fault_of(spec: types.ServiceSpec) -> Fault | None:
    word = spec.task.container.image.partition("-")[2]
    return Fault(word) if word else None
