"""Gives a lab's containers their own host's Docker API. The hosts of a lab see the machine's files, and so its Docker."""

import posixpath
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from agent.runtime.interface import BindMount


@dataclass(frozen=True)
class LabSocket:
    own: Path
    of_machine: Path = Path("/run/docker.sock")

    def source_for(self, source: Path) -> Path:
        return self.own if _normalized(source) == self.of_machine else source

    def mounts_for(self, mount: BindMount) -> Iterator[BindMount]:
        """Yields the mounts that replace this one in a lab.

        A directory with the machine's socket gets the host's on top of it."""
        source = _normalized(mount.source)
        if source not in self.of_machine.parents or not self.of_machine.is_socket():
            yield replace(mount, source=self.source_for(mount.source))
            return
        # A shared mount would cover the socket for the machine too.
        yield replace(mount, propagation=mount.propagation.replace("shared", "slave"))
        yield BindMount(self.own, posixpath.join(mount.target, self.of_machine.relative_to(source)), mount.read_only)


def _normalized(path: Path) -> Path:
    """The path in its plain form, with /var/run as /run. It reads no links, because a file server may hang."""
    plain = Path("/", posixpath.normpath(path).lstrip("/"))
    return Path("/", plain.relative_to("/var")) if plain.is_relative_to("/var/run") else plain
