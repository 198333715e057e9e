"""Files and directories of the project that services mount, as `./nginx.conf:/etc/nginx/nginx.conf`.

They are on the user's machine, and tasks run on any node. So the mount becomes one of three things:

* A volume, if a service may write there and the directory has no files. It then stays a volume, whatever files appear.
* Nothing, if the service's image is built with these files at the same path, as for `build: .` with `.:/code`. What a
  task writes there would be lost. So a writable mount is refused, unless the service already runs that way.
* A read-only copy. The swarm gets each file as a config, or as a secret if other users of the machine cannot read it.
  A directory becomes a read-only tmpfs with the files in it.
"""

import gzip
import os.path
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument, MissingInput
from swarm.basics.names import CLONE_LABEL, PROJECT_PATHS_LABEL, STACK_LABEL, some_of
from swarm.specs.containers.file_paths import files_of
from swarm.specs.containers.files import MAX_UNPACKED_BYTES
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.storage.writers import project_paths
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.loading import Project
from orchestrator.stacks.compose.nodes import Gap, Node, Problems
from orchestrator.stacks.compose.syntaxes import joined
from orchestrator.stacks.isolation import own_name, project_path
from orchestrator.stacks.model import Build

MAX_FILES = 100  # of one directory
MAX_BYTES = 1000 << 10  # of one directory as it is stored; the same as a single config may have
MAX_NAMED = 8  # files in a warning
PREFIX = 20  # characters of the stack's name in the names of its volumes and copies
_HIDDEN_FILE = re.compile(r"\.(env|ht\w+|\w+rc)")  # as .htpasswd and .npmrc

type Flags = Iterator[tuple[str, Sequence[str]]]  # of `service create`


@dataclass(frozen=True)
class FileAccess:
    """The user's files. The functions take absolute paths, and raise InvalidArgument, or MissingInput for a file
    that they cannot read."""

    read: Callable[[str], bytes]
    find: Callable[[str, Collection[str]], Mapping[str, int]] = lambda path, hidden: {}
    """The permissions of each file below a directory, by its relative path. For a file: its own, by an empty path. Skips the
    relative paths `hidden`, and stops after MAX_FILES + 1 files."""
    read_found: Callable[[str], bytes] = lambda path: b""
    """Stops after MAX_UNPACKED_BYTES + 1 bytes."""
    left_out: Callable[[Build, str, str], Sequence[str] | None] = lambda build, source, target: None
    """What a build ignores when it copies the directory `source` to `target`. None if it does not copy it there."""


@dataclass(frozen=True)
class Deployed:
    """What earlier deployments left in the swarm."""

    services: Sequence[types.ServiceSpec] = ()  # of the stack
    filled_volumes: Collection[str] = ()  # on any node
    others: Sequence[types.ServiceSpec] = ()  # of other stacks that may have got the same names
    # Whether an earlier release created the service of this name. Without a swarm to ask, any may be that old.
    is_older: Callable[[str], bool] = lambda service: True

    def has_run_with(self, service: str, entry: str, record: Callable[[types.ServiceSpec], Iterable[str]]) -> bool:
        """Whether a service may already run with what is refused for new ones. Earlier releases kept no `record` of that."""
        recorded = [each for spec in self.services if spec.name == service for each in record(spec)]
        return entry in recorded if recorded else self.is_older(service)

    def runs_without(self, service: str, target: str) -> bool:
        """Whether a service may have its image's files in place of a writable mount."""
        has_run_so = self.has_run_with(
            service, str(Path(target)), lambda spec: map(str, map(Path, project_paths(spec)))
        )
        return has_run_so and not self.mount(service, target).target

    def mount(self, service: str, target: str) -> types.Mount:
        """The service's mount at this target, or an empty one."""
        mounts = (mount for spec in self.services if spec.name == service for mount in spec.task.container.mounts)
        return next((mount for mount in mounts if Path(mount.target) == Path(target)), types.Mount())

    def node_paths(self, service: str) -> set[str]:
        """The paths of its nodes that the service mounts."""
        mounts = (mount for spec in self.services if spec.name == service for mount in spec.task.container.mounts)
        return {mount.source for mount in mounts if mount.type == types.MOUNT_TYPE_BIND}

    def files(self, service: str) -> dict[Path, str]:
        """The names of the service's secrets and configs, by their paths."""
        containers = (spec.task.container for spec in self.services if spec.name == service)
        return {Path(path): file.name for container in containers for path, file in files_of(container)}

    def has_data(self, volume: str, copies: Collection[str]) -> bool:
        """Whether the volume may have data to keep.

        An unused volume counts only if the secrets and configs `copies` have not taken its place already."""
        if volume in _volumes(self.services):
            return True
        return volume in self.filled_volumes and _copies(self.services).isdisjoint(copies)

    def in_preview(self, stack: str, name: str) -> str:
        """The name that a volume got when the stack was made as a clone, or to expire. Other names stay."""
        original = next((spec.labels[CLONE_LABEL] for spec in self.services if CLONE_LABEL in spec.labels), "")
        own = own_name(stack, original, name)
        return own if own in _volumes(self.services) else name

    def keeps(self, earlier: str, name: str) -> bool:
        """Whether a volume or copy keeps the name that earlier versions gave it. Other stacks may have got the same one."""
        if earlier in _volumes(self.services):
            return True
        has_moved = name in self.filled_volumes or name in _volumes(self.services)
        if has_moved or earlier in _volumes(self.others) | _copies(self.others):
            return False
        return earlier in self.filled_volumes or earlier in _copies(self.services)


def _volumes(services: Sequence[types.ServiceSpec]) -> set[str]:
    return {mount.source for spec in services for mount in volume_mounts(spec.task)}


def _copies(services: Sequence[types.ServiceSpec]) -> set[str]:
    return {file.name for spec in services for _, file in files_of(spec.task.container)}


def _seems_file(target: Path, *, is_written: bool) -> bool:
    """Whether a mount without files lacks a file, and is not an empty directory. A hidden name can be either."""
    name = target.name.removesuffix(".d")
    if is_written and not _HIDDEN_FILE.fullmatch(name):
        name = name.removeprefix(".")
    return "." in name


class MountingService(NamedTuple):
    key: str  # in the files
    name: str  # in the swarm
    image: str
    targets: Sequence[Path]  # of all its mounts


@dataclass
class ProjectFiles:
    """Collects the secrets and configs that the mounts of a stack need. Calls `deployed` only if it must."""

    project: Project
    builds: Sequence[Build]
    files: FileAccess
    deployed: Callable[[], Deployed]
    problems: Problems
    secrets: dict[str, types.FileSpec] = field(default_factory=dict)  # by name
    configs: dict[str, types.FileSpec] = field(default_factory=dict)
    dropped: dict[str, set[str]] = field(
        default_factory=dict
    )  # by service: the targets of writable mounts that it lacks

    def labels(self, service: str) -> dict[str, str]:
        """The labels that the service gets for its mounts."""
        return {PROJECT_PATHS_LABEL: ":".join(sorted(self.dropped[service]))} if service in self.dropped else {}

    def has_volume(self, mount: Node, service: MountingService) -> bool:
        """Whether an earlier deployment gave the service a volume for this mount."""
        source, target = mount.get("source"), mount.get("target")
        return self._is_written(source) and self.deployed().mount(service.name, target).source == self._name(source)

    def has_replaced(self, mount: Node, service: MountingService) -> bool:
        """Whether an earlier deployment gave the service a volume, a copy or its image's files for this mount."""
        source, target, deployed = mount.get("source"), Path(mount.get("target")), self.deployed()
        if (old := deployed.mount(service.name, str(target))).target:
            is_volume = old.type == types.MOUNT_TYPE_VOLUME and bool(project_path(old.source))
            return is_volume or (old.type == types.MOUNT_TYPE_TMPFS and old.read_only)
        if copy := deployed.files(service.name).get(target):
            return copy.removesuffix(".gz") == self._name(source)
        is_built = any(Path(each.context) == Path(source) for each in self.builds)
        is_deployed = any(spec.name == service.name for spec in deployed.services)
        return is_built and is_deployed and deployed.runs_without(service.name, str(target))

    def has_data_for(self, source: str) -> bool:
        """Whether a volume stands for this written path already, and may have data."""
        return self._is_written(source) and self.deployed().has_data(self._name(source), ())

    def mount(self, mount: Node, service: MountingService) -> Flags:
        """Shows the source of a bind mount in the container. Raises InvalidArgument."""
        source, target, is_read_only = mount.get("source"), Path(mount.get("target")), mount.get("read_only")
        build = next((each for each in self.builds if service.image in (each.image, *each.tags)), None)
        is_context = build is not None and Path(build.context) == Path(source)
        if is_context and not is_read_only and self._use_image(mount, service, build):
            return
        hidden = [str(other.relative_to(target)) for other in service.targets if target in other.parents]
        found = self.files.find(source, hidden)
        is_empty_directory = not found and not _seems_file(target, is_written=self._is_written(source))
        if self._is_written(source) and "" not in found:
            self._check_data_stays(mount, service)
            copies = [self._name(str(Path(source) / path)) for path in found]
            if is_empty_directory or self.deployed().has_data(self._name(source), copies):
                yield from self._volume(mount, service, has_files=bool(found))
                return
        if not found and not hidden:
            if not is_empty_directory:
                raise MissingInput(
                    f"{source} does not exist, or has no files; create the file, or name a volume if {target} is a directory"
                )
            self.problems.warn(mount, f"{source} has no files, so the service gets an empty directory")
        try:
            contents, is_compressed = self._contents(source, found)
        except InvalidArgument as error:
            if is_read_only and self._use_image(mount, service, build):
                return
            raise type(error)(f"{error}; {self._advice(mount, build, is_context=is_context)}") from error
        if not is_read_only:
            self.problems.warn(
                mount,
                "the service gets a read-only copy; if it writes there, name a volume instead of a path, "
                "or write bind.x-on-node: true for the node's path",
            )
        yield from self._copy(mount, found, contents, is_compressed=is_compressed)

    def _name(self, path: str) -> str:
        """The name for a path of the project. It is readable, and different for each stack and path."""
        relative = os.path.relpath(path, self.project.directory)
        readable = re.sub(r"[^a-zA-Z0-9.]+", "-", relative)[-30:].strip("-.")
        by_path, by_stack = (
            f"{self.project.name[:PREFIX]}_{readable}-{sha256(key.encode()).hexdigest()[:8]}"
            for key in (relative, f"{self.project.name}/{relative}")
        )
        if len(self.project.name) < PREFIX:
            return by_path
        name = by_path if self.deployed().keeps(by_path, by_stack) else by_stack
        return self.deployed().in_preview(self.project.name, name)

    # -------------------------------------------------------------------------------------------------------- volumes

    def _is_written(self, source: str) -> bool:
        services = self.project.model.value["services"].value.values()
        mounts = (mount for service in services for mount in service.get("volumes") or ())
        return any(mount.get("source") == source and not mount.get("read_only") for mount in mounts)

    def _check_data_stays(self, mount: Node, service: MountingService) -> None:
        """Raises InvalidArgument if the service would lose the data that it has at the mount's target.

        The same line can mean other data: without its node constraint, or in a checkout at another place."""
        source, target = mount.get("source"), mount.get("target")
        old = self.deployed().mount(service.name, target)
        if old.type == types.MOUNT_TYPE_BIND and old.source == source and not old.read_only:
            place, remedy = f"{source} on its node", "keep the constraint that names the node"
        elif old.type == types.MOUNT_TYPE_VOLUME and project_path(old.source) and old.source != self._name(source):
            place, remedy = f"the volume {old.source}", f"mount a volume with `name: {old.source}`"
        else:
            return
        raise InvalidArgument(
            f"the data of {target} is in {place}, and the service would lose it; {remedy}, or give it up with "
            f"`swarmctl service update --mount-rm {old.target} {service.name}`"
        )

    def _volume(self, mount: Node, service: MountingService, *, has_files: bool) -> Flags:
        source = mount.get("source")
        name = self._name(source)
        self.problems.warn(
            mount,
            f"the service keeps the volume {name}, and does not get the files in {source}; "
            "to get them instead, add :ro to each mount of this path"
            if has_files
            else f"{source} has no files, so the service gets the volume {name} instead",
        )
        if sharing := [spec.name for spec in self.deployed().others if name in _volumes([spec])]:
            message = f"{sharing[0]} of another stack has the same volume; to separate them, name a volume here"
            self.problems.gaps.append(Gap(mount, message, {service.key}, exists=True))
        fields = {"type": "volume", "source": name, "target": mount.get("target"), "readonly": mount.get("read_only")}
        yield "mount", [joined({**fields, "volume-label": f"{STACK_LABEL}={self.project.name}"})]

    # --------------------------------------------------------------------------------------------------------- images

    def _use_image(self, mount: Node, service: MountingService, build: Build | None) -> bool:
        """Whether the image's files can replace the mount. If so, warns of what differs. Raises InvalidArgument."""
        target = mount.get("target")
        if build is None or any(other in Path(target).parents for other in service.targets):
            return False
        left_out = self.files.left_out(build, mount.get("source"), target)
        if left_out is None:
            return False
        if not mount.get("read_only"):
            self._drop_writable(mount, service)
        missed = [path for path in left_out if Path(target, path) not in service.targets]
        without = f" (without the ignored {some_of(missed, MAX_NAMED)})" if missed else ""
        self.problems.warn(
            mount,
            f"not mounted, because the image has these files{without}; what a task writes to {target} is lost with the "
            "task, so mount volumes for data",
        )
        return True

    def _drop_writable(self, mount: Node, service: MountingService) -> None:
        target = mount.get("target")
        self._check_data_stays(mount, service)
        if not self.deployed().runs_without(service.name, target):
            raise InvalidArgument(
                f"tasks get these files from the image, so each update would lose what they write to {target}; "
                "remove the mount, add :ro, or replace it with a volume for the data"
            )
        self.dropped.setdefault(service.name, set()).add(target)

    def _advice(self, mount: Node, build: Build | None, *, is_context: bool) -> str:
        """The advice for files that do not fit into a copy."""
        source, target = mount.get("source"), mount.get("target")
        if build is not None and self.files.left_out(build, source, target) is not None:
            return "the image has these files, so remove the mount, or name a volume if the service writes there"
        if is_context:
            return f"add `COPY . {target}` to the Dockerfile, and remove the mount"
        return "put them into an image or a volume, or write bind.x-on-node: true if the node has them"

    # --------------------------------------------------------------------------------------------------------- copies

    def _contents(self, source: str, paths: Collection[str]) -> tuple[dict[str, bytes], bool]:
        """The contents by path, and whether they had to be compressed. Raises InvalidArgument if they do not fit."""
        if len(paths) > MAX_FILES:
            raise InvalidArgument(f"{source} has more than {MAX_FILES} files")
        contents, size = {}, 0
        for path in sorted(paths):
            contents[path] = self.files.read_found(str(Path(source) / path))
            size += len(contents[path])
            if size > MAX_UNPACKED_BYTES:
                raise InvalidArgument(f"{source} is larger than {MAX_UNPACKED_BYTES >> 20} MiB")
        if size <= MAX_BYTES:
            return contents, False
        contents = {path: gzip.compress(data, mtime=0) for path, data in contents.items()}
        if sum(map(len, contents.values())) > MAX_BYTES:
            raise InvalidArgument(f"{source} is larger than {MAX_BYTES >> 10} KiB even if compressed")
        return contents, True

    def _copy(
        self, mount: Node, permissions: Mapping[str, int], contents: Mapping[str, bytes], *, is_compressed: bool
    ) -> Flags:
        source, target = mount.get("source"), mount.get("target")
        if "" not in contents:
            yield "mount", [joined({"type": "tmpfs", "target": target, "tmpfs-mode": "0755", "readonly": True})]
        for path, data in contents.items():
            # What other users of this machine cannot read, other users of the swarm should not see either.
            kind, specs = ("config", self.configs) if permissions[path] & 0o004 else ("secret", self.secrets)
            name = self._name(str(Path(source) / path)) + (".gz" if is_compressed else "")
            specs[name] = types.FileSpec(name=name, data=data, labels={STACK_LABEL: self.project.name})
            mode = "0555" if permissions[path] & 0o111 else "0444"
            fields = {"source": name, "target": str(Path(target) / path), "mode": mode, "gzip": is_compressed}
            yield kind, [joined(fields)]
