"""Turns the volumes, directories and tmpfs of a service into values for `service create --mount`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarm.errors import InvalidArgument
from swarm.names import STACK_LABEL

from orchestrator.stacks.compose.loading import Project
from orchestrator.stacks.compose.nodes import Node, Problems
from orchestrator.stacks.compose.project_files import ProjectFiles
from orchestrator.stacks.compose.syntaxes import joined


class Mounts:
    """Each public method takes the key of a service that has its name, and yields flags with their values."""

    def __init__(self, service: Node, project: Project, files: ProjectFiles, problems: Problems) -> None:
        self._service, self._project, self._files, self._problems = service, project, files, problems

    def volumes(self, node: Node) -> Iterator[tuple[str, Any]]:
        targets = [str(mount.get("target")).rstrip("/") for mount in node.value]
        for mount, target in zip(node.value, targets, strict=True):
            inner = [other for other in targets if other.startswith(f"{target}/")]
            with self._problems.at(mount):
                if mount.get("type") == "bind" and self._is_local(mount.get("source")):
                    yield from self._files.mount(mount, inner)
                else:
                    yield "mount", [self._mount(mount)]

    def _mount(self, mount: Node) -> str:
        kind, source = mount.get("type"), mount.get("source")
        fields = {"type": kind, "target": mount.get("target"), "readonly": mount.get("read_only")}
        if kind == "tmpfs":
            options = mount.get("tmpfs") or {}
            return joined({**fields, "tmpfs-size": options.get("size"), "tmpfs-mode": options.get("mode")})
        if kind == "bind":
            if source in ("/var/run/docker.sock", "/run/docker.sock"):
                self._problems.warn(
                    mount, "only nodes that run Docker, or `swarmctl docker-api` with this --socket, have this socket"
                )
            elif (mount.get("bind") or {}).get("create_host_path"):  # a directory would block the socket
                fields["bind-create-src"] = True
            return joined({**fields, "source": source})
        if kind != "volume":
            raise InvalidArgument(f"a mount of type {kind} is not possible; write volume, bind or tmpfs")
        options = mount.get("volume") or {}
        fields |= {"volume-nocopy": options.get("nocopy"), "volume-subpath": options.get("subpath")}
        if not source:
            return joined(fields)
        declared = self._project.model.get("volumes")[source] or {}
        driver_options = declared.get("driver_opts") or {}
        device = driver_options.get("device", "")
        if "bind" in driver_options.get("o", "").split(",") and (not device.startswith("/") or self._is_local(device)):
            raise InvalidArgument(
                f"{source} is the directory {device} of this machine, and tasks run on any node; mount it as a path, so that "
                "the nodes get its files, or name a directory that the nodes have"
            )
        words = [joined({**fields, "source": declared["name"], "volume-driver": declared.get("driver")})]
        if not declared.get("external"):
            labels = {
                **(declared.get("labels") or {}),
                **(options.get("labels") or {}),
                STACK_LABEL: self._project.name,
            }
            words += [joined({"volume-label": f"{key}={value}"}) for key, value in labels.items()]
            words += [joined({"volume-opt": f"{key}={value}"}) for key, value in driver_options.items()]
        return ",".join(words)

    def _is_local(self, source: str) -> bool:
        """Whether a path is on the user's machine and not on the node. With a constraint that names the node, it is there."""
        constraints = ((self._service.get("deploy") or {}).get("placement") or {}).get("constraints") or []
        chosen = any(text.replace(" ", "").startswith(("node.hostname==", "node.id==")) for text in constraints)
        is_local = source in self._project.local_paths or f"{source}/".startswith(f"{self._project.directory}/")
        return is_local and not chosen

    def tmpfs(self, node: Node) -> Iterator[tuple[str, Any]]:
        for entry in node.value:
            target, _, options = entry.value.partition(":")
            given = dict(option.partition("=")[::2] for option in options.split(",") if option)
            chosen = {f"tmpfs-{name}": given.pop(name, None) for name in ("size", "mode", "uid", "gid")}
            chosen |= {"tmpfs-exec": given.pop("exec", None) is not None, "readonly": given.pop("ro", None) is not None}
            unknown = given.keys() - {"rw", "noexec", "nosuid", "nodev"}  # these are the defaults
            if unknown:
                raise InvalidArgument(f"{entry.value!r}: the swarm does not know {', '.join(sorted(unknown))} here")
            yield "mount", [joined({"type": "tmpfs", "target": target, **chosen})]

    def shm_size(self, node: Node) -> Iterator[tuple[str, Any]]:
        yield "mount", [joined({"type": "tmpfs", "target": "/dev/shm", "tmpfs-size": node.value, "tmpfs-mode": "1777"})]
