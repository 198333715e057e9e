"""Files and directories of the project that services mount, as `./nginx.conf:/etc/nginx/nginx.conf`.

They are on the user's machine, and tasks run on any node. So the swarm gets each file as a config, or as a secret if
other users of the machine cannot read it. A container sees what a read-only bind mount would show: a directory becomes
a read-only tmpfs with the files in it. If there are no files yet, the service gets a volume, because
it probably writes there.
"""

from __future__ import annotations

import os.path
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from swarm.errors import InvalidArgument
from swarm.names import STACK_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.nodes import Node, Problems
from orchestrator.stacks.compose.syntaxes import joined

MAX_FILES = 100  # of one directory
MAX_BYTES = 1000 << 10  # of one directory; the same as a single config may have


@dataclass(frozen=True)
class Files:
    """The user's files. Both functions take absolute paths."""

    read: Callable[[str], bytes]
    find: Callable[[str], Mapping[str, int]] = lambda path: {}
    """The permissions of each file below a directory, by its relative path. For a file: its own, by an empty path. Stops after
    MAX_FILES + 1 files."""


@dataclass
class ProjectFiles:
    """Collects the secrets and configs that the mounts of a stack need."""

    stack: str
    directory: str  # of the project
    files: Files
    problems: Problems
    secrets: dict[str, types.FileSpec] = field(default_factory=dict)  # by name
    configs: dict[str, types.FileSpec] = field(default_factory=dict)

    def mount(self, mount: Node, inner: Sequence[str]) -> Iterator[tuple[str, Sequence[str]]]:
        """The flags of `service create` that show the source of a bind mount in the container. `inner`: the targets of other
        mounts below this one, which hide its files. Raises InvalidArgument."""
        source, target, is_read_only = mount.get("source"), mount.get("target"), mount.get("read_only")
        found = self.files.find(source)
        if not found and (is_read_only or "." in Path(target).name):
            raise InvalidArgument(f"{source} does not exist, or has no files")
        if not found:
            name = self._name(source)
            self.problems.warn(mount, f"{source} has no files, so the service gets the volume {name} instead")
            label = f"{STACK_LABEL}={self.stack}"
            yield "mount", [joined({"type": "volume", "source": name, "target": target, "volume-label": label})]
            return
        if not is_read_only:
            self.problems.warn(
                mount, "the service gets a read-only copy; if it writes there, name a volume instead of a path"
            )
        hidden = tuple(f"{other}/" for other in inner)
        found = {path: mode for path, mode in found.items() if not f"{Path(target) / path}/".startswith(hidden)}
        if len(found) > MAX_FILES:
            raise InvalidArgument(f"{source} has more than {MAX_FILES} files; {_PUT_ELSEWHERE}")
        if "" not in found:
            yield "mount", [joined({"type": "tmpfs", "target": target, "tmpfs-mode": "0755", "readonly": True})]
        size = 0
        for path, permissions in sorted(found.items()):
            place = str(Path(source) / path)
            try:
                data = self.files.read(place)
            except InvalidArgument as error:
                raise InvalidArgument(f"{error}; {_PUT_ELSEWHERE}") from error
            size += len(data)
            if size > MAX_BYTES:
                raise InvalidArgument(f"{source} is larger than {MAX_BYTES >> 10} KiB; {_PUT_ELSEWHERE}")
            # What other users of this machine cannot read, other users of the swarm should not see either.
            kind, specs = ("config", self.configs) if permissions & 0o004 else ("secret", self.secrets)
            name = self._name(place)
            specs[name] = types.FileSpec(name=name, data=data, labels={STACK_LABEL: self.stack})
            mode = "0555" if permissions & 0o111 else "0444"
            yield kind, [joined({"source": name, "target": str(Path(target) / path), "mode": mode})]

    def _name(self, path: str) -> str:
        """Readable, and different for each path of the project."""
        relative = os.path.relpath(path, self.directory)
        readable = re.sub(r"[^a-zA-Z0-9.]+", "-", relative)[-30:].strip("-.")
        return f"{self.stack[:20]}_{readable}-{sha256(relative.encode()).hexdigest()[:8]}"


_PUT_ELSEWHERE = "put them into an image or a volume, or choose the node with the constraint node.hostname==NAME"
