"""Remembers which mounts may use an existing volume although they ask for other driver options than it has.

Older releases (up to feature level 10) could ignore this difference, so a service may have run with it for months. That
service must be able to start again. A mount's options are recorded as accepted only after a task has run with them on
this node. So a mount that was refused because of its options stays refused.
"""

import hashlib
import json
import logging
from pathlib import Path

from swarm.host import durable
from swarm.specs.storage.volumes import plugin_of
from swarm.v1.types_pb2 import VolumeSpec

from agent.host.disk import text_or_empty

log = logging.getLogger(__name__)


class AcceptedOptions:
    """Remembers which mounts may use a volume although their options differ from the volume's own.

    The file `.NAME.accepted` in the directory of the volumes has a digest for each accepted set of options. All methods
    block."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unstored: dict[str, set[str]] = {}  # by volume; a full disk must not keep a service from starting

    def add(self, wanted: VolumeSpec, existing: VolumeSpec) -> None:
        """Records that a mount that asks for the driver options of `wanted` may use the volume `existing` as it is."""
        if self.has(wanted, existing):
            return
        digests = {*self._read_digests(wanted.name), _digest_of_options(wanted, existing)}
        try:
            durable.write_atomically(self._file(wanted.name), "\n".join(sorted(digests)).encode())
        except OSError as error:
            log.warning(
                "a task uses the volume %s with other driver options than the volume was created with; swarmd cannot "
                "save this exception, so after swarmd restarts, it may refuse to start that task: %s",
                wanted.name,
                error,
            )
            self._unstored[wanted.name] = digests

    def has(self, wanted: VolumeSpec, existing: VolumeSpec) -> bool:
        """Whether a mount that asks for the driver options of `wanted` may use the volume `existing` as it is."""
        return _digest_of_options(wanted, existing) in self._read_digests(wanted.name)

    def forget(self, name: str) -> None:
        """Forgets all mount options that were accepted for the volume. Raises OSError."""
        self._unstored.pop(name, None)
        self._file(name).unlink(missing_ok=True)

    def _read_digests(self, name: str) -> set[str]:
        return {*text_or_empty(self._file(name)).split(), *self._unstored.get(name, ())}

    def _file(self, name: str) -> Path:
        return self._directory / f".{name}.accepted"


def _digest_of_options(wanted: VolumeSpec, existing: VolumeSpec) -> str:
    """A digest of the plugin and the driver options, both those that the mount asks for and those that the volume has.

    The volume's own options are included because an older release (feature level 10) keeps the file of digests when it
    removes the volume and creates it with other options."""
    both = [(plugin_of(spec), sorted(spec.options.items())) for spec in (wanted, existing)]
    return hashlib.sha256(json.dumps(both).encode()).hexdigest()
