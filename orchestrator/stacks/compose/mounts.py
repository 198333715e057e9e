"""Turns the volumes, directories and tmpfs of a service into values for `service create --mount`."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import OWNER_LABEL, STACK_LABEL
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.syntax.fields import propagation
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import TaskSpec

from orchestrator.stacks.compose.bind_sources import means_project_files
from orchestrator.stacks.compose.builds import image_of
from orchestrator.stacks.compose.gaps import UNLESS_RUNNING
from orchestrator.stacks.compose.loading import Project
from orchestrator.stacks.compose.nodes import Gap, Node, Problems, plain
from orchestrator.stacks.compose.project_files import MountingService, ProjectFiles
from orchestrator.stacks.compose.syntaxes import joined

_DOCKER_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")


class ComposeMounts:
    """Converts the mounts of one service.

    Each public method takes the key of a service that has its name, and yields flags with their values."""

    def __init__(self, key: str, service: Node, project: Project, files: ProjectFiles, problems: Problems) -> None:
        self._key, self._service = key, service
        self._project, self._files, self._problems = project, files, problems

    def volumes(self, node: Node) -> Iterator[tuple[str, Any]]:
        targets = [Path(mount.get("target")) for mount in node.value]
        targets += [Path(entry.partition(":")[0]) for entry in self._service.get("tmpfs") or ()]
        image = image_of(self._key, self._service, self._project)
        service = MountingService(self._key, self._project.service_name(self._key), image, targets)
        for mount in node.value:
            with self._problems.at(mount):
                is_of_project = mount.get("type") == "bind" and means_project_files(mount, service, self._files)
                is_replaced = is_of_project and (not self._names_node() or self._files.has_volume(mount, service))
                if (chosen := _propagation(mount)) and (is_replaced or mount.get("type") != "bind"):
                    raise InvalidArgument(
                        f"{chosen} is only for directories of the node; write an absolute path outside the project, "
                        "or leave the option out"
                    )
                if is_replaced:
                    yield from self._files.mount(mount, service)
                    continue
                if is_of_project:
                    self._check_already_mounted(mount, service.name)
                yield "mount", [self._mount(mount)]

    def _mount(self, mount: Node) -> str:
        kind, source = mount.get("type"), mount.get("source")
        fields = {"type": kind, "target": mount.get("target"), "readonly": mount.get("read_only")}
        if kind == "tmpfs":
            options = mount.get("tmpfs") or {}
            fields["tmpfs-exec"] = options.get("x-exec")
            return joined({**fields, "tmpfs-size": options.get("size"), "tmpfs-mode": options.get("mode")})
        if kind == "bind":
            # A directory would block the socket.
            if source not in _DOCKER_SOCKETS and (mount.get("bind") or {}).get("create_host_path"):
                fields["bind-create-src"] = True
            return joined({**fields, "source": source, "bind-propagation": _propagation(mount)})
        if kind != "volume":
            raise InvalidArgument(f"a mount of type {kind} is not possible; write volume, bind or tmpfs")
        options = mount.get("volume") or {}
        fields |= {"volume-nocopy": options.get("nocopy"), "volume-subpath": options.get("subpath")}
        fields |= {f"volume-{name}": options.get(f"x-{name}") for name in ("create-subpath", "shared-as")}
        fields["volume-mode"] = options.get("x-mode", "").replace("o", "")
        labels = options.get("labels") or {}
        if not source:
            return ",".join([joined(fields), *_pairs("volume-label", labels)])
        return self._named_volume(mount, fields, labels)

    def _named_volume(self, mount: Node, fields: dict[str, Any], labels: dict[str, str]) -> str:
        source = mount.get("source")
        declared = self._project.model.get("volumes")[source] or {}
        driver_options = declared.get("driver_opts") or {}
        device = driver_options.get("device", "")
        written = self._project.model.child("volumes").child(source).child("driver_opts").child("device")
        is_local = not device.startswith("/") or (
            written.uses_pwd and self._project.has_path(written) and not self._names_node()
        )
        has_plugin = declared.get("driver") not in (None, "", "local")
        if "bind" in driver_options.get("o", "").split(",") and is_local and not has_plugin:
            raise InvalidArgument(
                f"{source} is the directory {device} of this machine, and tasks run on any node; mount it as a path, so that "
                "the nodes get its files, or name a directory that the nodes have"
            )
        if has_plugin or driver_options:  # no error, because each claim of a manifest has these settings
            mode, owner = fields.pop("volume-mode"), labels.pop(OWNER_LABEL, None)
            if mode or owner:
                self._problems.warn(
                    mount, f"the swarm sets no owner or mode in the storage of {source}; set them there"
                )
        words = [joined({**fields, "source": declared["name"], "volume-driver": declared.get("driver")})]
        if not declared.get("external"):
            labels = {**(declared.get("labels") or {}), **labels, STACK_LABEL: self._project.name}
            words += [*_pairs("volume-label", labels), *_pairs("volume-opt", driver_options)]
        elif OWNER_LABEL in labels:
            words += _pairs("volume-label", {OWNER_LABEL: labels[OWNER_LABEL]})
        return ",".join(words)

    def _check_already_mounted(self, mount: Node, service: str) -> None:
        """Refuses a node's path in place of the project's files, unless the service mounts it already.

        The node may lack the project's path, and would give the service an empty directory."""
        source = mount.get("source")
        tasks = (spec.task for spec in self._files.deployed().services if spec.name == service)
        if any(source in _sources_in(task, source) for task in tasks):
            return
        message = (
            f"a constraint names the node, so the service would get {source} of that node instead of the project's files; "
            "write the mount in its long form with bind.x-on-node: true if you mean that, or choose the node by a label"
        )
        if self._problems.needs_inputs:
            raise InvalidArgument(message)
        self._problems.warn(mount, f"{UNLESS_RUNNING}: {message}")

    def _names_node(self) -> bool:
        """Whether a constraint names the node. The project's paths may then be on that node."""
        constraints = ((self._service.get("deploy") or {}).get("placement") or {}).get("constraints") or []
        return any(text.replace(" ", "").startswith(("node.hostname==", "node.id==")) for text in constraints)

    def x_path_constraints(self, node: Node) -> Iterator[tuple[str, Any]]:
        """The nodes that have a path. If the stack has used the path without them, its data may be elsewhere, so it stays."""
        stored = {spec.name: spec.task for spec in self._files.deployed().services}
        for path, constraints in node.value.items():
            wanted, users = (
                plain(constraints),
                sorted(name for name, task in stored.items() if _sources_in(task, path)),
            )
            names = stored.keys() & {*users, self._project.service_name(self._key)}
            had = _attributes(text for name in names for text in stored[name].placement.constraints)
            if users and wanted and had.isdisjoint(_attributes(wanted)):
                advice = _to_pin(users[0], _sources_in(stored[users[0]], path)[0], wanted[0])
                message = f"ignored: the stack has used {path} on any node; {advice}"
                self._problems.gaps.append(Gap(constraints, message, {self._key}, exists=True))
            else:
                yield "constraint", wanted

    def tmpfs(self, node: Node) -> Iterator[tuple[str, Any]]:
        for entry in node.value:
            target, _, options = entry.value.partition(":")
            given = dict(option.partition("=")[::2] for option in options.split(",") if option)
            chosen = {f"tmpfs-{name}": given.pop(name, None) for name in ("size", "mode", "uid", "gid")}
            chosen |= {"tmpfs-exec": given.pop("exec", None) is not None, "readonly": given.pop("ro", None) is not None}
            unknown = given.keys() - {"rw", "noexec", "nosuid", "nodev"}  # these are the defaults
            if unknown:
                raise InvalidArgument(
                    f"{entry.value!r}: the swarm does not know {', '.join(sorted(unknown))} here; "
                    "write only size, mode, uid, gid, exec and ro"
                )
            yield "mount", [joined({"type": "tmpfs", "target": target, **chosen})]

    def shm_size(self, node: Node) -> Iterator[tuple[str, Any]]:
        yield "mount", [joined({"type": "tmpfs", "target": "/dev/shm", "tmpfs-size": node.value, "tmpfs-mode": "1777"})]


def _propagation(mount: Node) -> str:
    return propagation((mount.get("bind") or {}).get("propagation", ""))


def _sources_in(task: TaskSpec, path: str) -> list[str]:
    """The directories in `path` that the task mounts, the writable ones first."""
    mounts = sorted((mount for each in containers_of(task) for mount in each.mounts), key=lambda each: each.read_only)
    return [mount.source for mount in mounts if Path(mount.source).is_relative_to(path)]


def _to_pin(service: str, directory: str, constraint: str) -> str:
    """Advice on how to pin a service to the node with its data.

    A directory that a task has changed binds its slot to the old node, so a constraint alone would let it wait."""
    pin = swarmctl("service update --detach --constraint-add {} {}", constraint, service)
    release = swarmctl("volume promote --empty {}", f"{service}:{directory}")
    return (
        f"when its data is on the right one, run `{pin}`. If the task then waits for its old node, run `{release}`, "
        "which deletes no files. Then deploy again"
    )


def _attributes(constraints: Iterable[str]) -> set[str]:
    return {re.split("[=!]=", text)[0].strip() for text in constraints}


def _pairs(field: str, values: dict[str, str]) -> list[str]:
    return [joined({field: f"{key}={value}"}) for key, value in values.items()]
