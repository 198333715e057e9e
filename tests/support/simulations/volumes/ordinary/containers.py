"""A container's files, and what its node reports of them. It stands in for `agent.tasks`.

Like the agent, it asks the product which files are data. So it is under test, and no check may rely on its answers.
"""

from dataclasses import dataclass, field

from swarm.specs.storage.anonymous import (
    belongs_to,
    lasting_name,
    most_lasting,
    owner_of_anonymous,
    set_aside_name,
)
from swarm.specs.storage.roles import DATABASE_PORTS, runs_database
from swarm.specs.storage.writers import data_directories, image_volume, is_data_file, may_hold_data
from swarm.specs.templates import in_slot
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import AnonymousVolume

from agent.tasks.inheritance import inherited_volumes_by_target
from agent.tasks.writes import watches_named_volumes
from tests.support.simulations.control_plane.reports import PortWait, port_wait, reported_outcome
from tests.support.simulations.volumes.hosts import Files, Host
from tests.support.simulations.volumes.ordinary.ledger import Slot
from tests.support.simulations.volumes.ordinary.programs import NAMED, OF_IMAGE, ON_SERVER, Program, Storage


@dataclass(eq=False)
class Container:
    """It exists from the moment when its task is prepared."""

    task: types.Task  # as its node last heard
    spec: types.ServiceSpec
    program: Program
    host: Host
    server: dict[str, Files]  # the file server's directories
    noted: dict[str, int]  # by volume: `AnonymousVolume.writes`, as the agent notes it in a label
    sources: dict[str, str] = field(default_factory=dict)  # by path; an anonymous volume has one only when it has data
    volumes: dict[str, AnonymousVolume] = field(default_factory=dict)  # by path
    own: dict[str, Files] = field(default_factory=dict)  # by path: the files that only this container has
    changed: set[str] = field(default_factory=set)  # the paths at which its node has seen data
    without_data: set[str] = field(default_factory=set)  # those with files that count only for a database
    started_at: float = 0.0
    last_write: float = 0.0  # of data
    has_opened: bool = False
    # The world keeps the following fields for its checks.
    with_data: set[str] = field(default_factory=set)  # the paths at which it has written data
    written: dict[str, float] = field(default_factory=dict)  # by path: when its node could first report that
    is_serving: bool = False
    is_replaced: bool = False  # a later task of its slot has started
    successor: Container | None = None  # that task
    is_removed: bool = False  # with its slot
    is_one_of_several: bool = False
    was_replaced_as_undeclared: bool = False

    def __post_init__(self) -> None:
        for each in self.spec.task.container.mounts:
            self.sources[each.target] = in_slot(each.source, self.task.service_name, self.task.slot)
        for path in self.paths(*OF_IMAGE):
            if may_hold_data(image_volume(path)):
                has_image_files = self.program.paths[path] is Storage.IMAGE_FILES
                self.volumes[path] = AnonymousVolume(target=path, has_image_files=has_image_files)
        for path, each in inherited_volumes_by_target(self.task).items():
            self._inherit(path, each)

    def __str__(self) -> str:
        return f"{self.task.service_name}.{self.task.slot} ({self.task.id[:6]}, {self.spec.task.container.image})"

    @property
    def slot(self) -> Slot:
        return Slot(self.task.service_id, self.task.slot)

    def paths(self, *kinds: Storage) -> list[str]:
        return self.program.paths_of(*kinds)

    def named_volumes(self) -> list[str]:
        return [self.sources[path] for path in self.paths(*NAMED, Storage.ANONYMOUS) if path in self.sources]

    # ---------------------------------------------------------------------------------------------------------- files

    def place(self, path: str) -> tuple[dict[str, Files], str]:
        """The disk that has the files at this path, and their directory's name there."""
        storage, disk = self.program.paths[path], self.host.disk
        if path not in self.sources:
            return self.own, path
        on_host = disk.directories if storage is Storage.DIRECTORY else disk.volumes
        return self.server if storage in ON_SERVER else on_host, self.sources[path]

    def read(self, path: str) -> Files:
        directories, name = self.place(path)
        return directories.get(name, frozenset())

    def shares(self, path: str, other: Container) -> bool:
        """Whether the two containers have one directory at this path."""
        if other.program is not self.program:
            return False
        (disk, name), (other_disk, other_name) = self.place(path), other.place(path)
        return disk is other_disk and name == other_name

    def write(self, path: str, file: str, write: int, now: float) -> None:
        directories, name = self.place(path)
        directories[name] = self.read(path) | {write}
        is_watched = path in self.volumes or path in self.paths(*NAMED) or path in self._directories(is_database=True)
        if is_watched and is_data_file(f"{path}/{file}"):
            self.last_write = now
        if is_data_file(f"{path}/{file}", is_database=self._is_database) or path in self.paths(*NAMED):
            self._note_data(path, now)
        elif is_data_file(f"{path}/{file}", is_database=True):
            self.without_data.add(path)

    def open_port(self, now: float) -> None:
        """If the port shows that it is a database, its earlier writes count too."""
        if runs_database(self.task, self.spec, [self.program.port]):
            for path in sorted(self.without_data):
                self._note_data(path, now)
        self.has_opened = True

    def _note_data(self, path: str, now: float) -> None:
        self.changed.add(path)
        if path in self.volumes and not self.volumes[path].has_image_files:
            self._rename_to_keep(self.volumes[path], now)

    def _rename_to_keep(self, volume: AnonymousVolume, now: float) -> None:
        """Gives an anonymous volume its lasting name, and notes when its data was written."""
        if not volume.name:
            self._name(volume, self.own.pop(volume.target), now)
            volume.writes = AnonymousVolume.WRITES_AT_START
        if self.program.port and not self.has_opened:
            volume.was_filled = True
        elif self.task.is_interchangeable:
            volume.writes = most_lasting(volume.writes, AnonymousVolume.WRITES_OF_REPLICAS)
        else:
            volume.writes = AnonymousVolume.WRITES_UNSPECIFIED
        self.noted[volume.name] = volume.writes

    def _name(self, volume: AnonymousVolume, files: Files, now: float) -> None:
        volume.name = self.sources[volume.target] = lasting_name(self.task, volume.target)
        self.host.provide(volume.name, now)
        self.host.disk.volumes[volume.name] = files

    def _inherit(self, path: str, earlier: AnonymousVolume) -> None:
        volume, disk = self.volumes[path], self.host.disk
        if belongs_to(self.task, earlier.name):
            volume.name = self.sources[path] = earlier.name
        elif (files := disk.volumes.get(earlier.name)) is not None:  # a rollback takes it back
            self.host.remove(earlier.name)
            if owner_of_anonymous(earlier.name).has_image_files:
                self.own[path] = files
                self.changed.add(path)
            else:
                self._name(volume, files, disk.used_at[earlier.name])
        if volume.name:
            volume.writes, volume.was_filled = earlier.writes, earlier.was_filled

    def start(self, now: float) -> None:
        self.started_at = now
        for volume in self.volumes.values():
            volume.writes = most_lasting(volume.writes, self.noted.get(volume.name, volume.writes))

    def set_aside(self, written_at: dict[int, float], now: float) -> None:
        """Keeps the written volumes that began with the image's files. Call this when the container has stopped."""
        for path in self.paths(Storage.IMAGE_FILES):
            if path in self.changed and path in self.volumes:
                at = written_at[max(self.own[path])]
                while (name := set_aside_name(self.task, path, at)) in self.host.disk.volumes:
                    at += 1
                self.host.provide(name, now)
                self.host.disk.volumes[name], self.volumes[path].set_aside_name = self.own[path], name

    # --------------------------------------------------------------------------------------------------------- status

    @property
    def _open_ports(self) -> list[int]:
        return [self.program.port] if self.has_opened and self.program.port else []

    @property
    def _exposed_ports(self) -> list[int]:
        return [self.program.port] if self.program.is_exposed and self.program.port in DATABASE_PORTS else []

    @property
    def _is_database(self) -> bool:
        return runs_database(self.task, self.spec, (*self._open_ports, *self._exposed_ports, *self.task.expected.ports))

    def _directories(self, *, is_database: bool) -> set[str]:
        return {each.target for each in data_directories(self.spec.task.container, is_database=is_database)}

    def add_to(self, status: types.TaskStatus) -> None:
        """Adds what the node has found out about the task's ports and files."""
        status.open_ports[:], status.exposed_ports[:] = self._open_ports, self._exposed_ports
        del status.anonymous_volumes[:]
        status.anonymous_volumes.extend(self.volumes.values())
        if not self.started_at:
            return

        def sources(storage: Storage, among: set[str]) -> list[str]:
            return [self.sources[path] for path in self.paths(storage) if path in among]

        status.changed_directories[:] = sources(Storage.DIRECTORY, self._directories(is_database=True) & self.changed)
        status.network_directories[:] = sources(Storage.NFS_DIRECTORY, self._directories(is_database=self._is_database))
        is_watched = watches_named_volumes(self.task, self.spec, is_database=self._is_database)
        status.written_volumes[:] = sources(Storage.VOLUME, self.changed) if is_watched else ()
        status.project_files[:] = [f"{path}/file" for path in self.task.project_paths if path in self.changed]
        if status.state >= types.TASK_STATE_COMPLETE and self.task.HasField("upgrade"):
            status.data = reported_outcome(self.task, status, has_changed=bool(self.changed))

    def port_wait(self, now: float) -> PortWait:
        """What its agent does if it has opened no port by now."""
        return port_wait(self.task, self.spec, now - self.started_at, now - self.last_write)
