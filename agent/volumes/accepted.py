"""Remembers the options that a volume accepts although they differ from its own.

Releases up to level 10 could ignore such a difference, so a service may have run with it for months. It must start again.
Only a task that has run with the volume makes its options accepted. So no request that a node has refused ever gets the volume.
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
    """Remembers which requests may use a volume although their options differ from its own.

    The file `.NAME.accepted` in the directory of the volumes has a digest for each accepted request. All methods block."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unstored: dict[str, set[str]] = {}  # by volume; a full disk must not keep a service from starting

    def add(self, wanted: VolumeSpec, existing: VolumeSpec) -> None:
        if self.has(wanted, existing):
            return
        digests = {*self._digests(wanted.name), _digest(wanted, existing)}
        try:
            durable.write_atomically(self._file(wanted.name), "\n".join(sorted(digests)).encode())
        except OSError as error:
            log.warning("the accepted options of the volume %s cannot be stored: %s", wanted.name, error)
            self._unstored[wanted.name] = digests

    def has(self, wanted: VolumeSpec, existing: VolumeSpec) -> bool:
        return _digest(wanted, existing) in self._digests(wanted.name)

    def forget(self, name: str) -> None:
        """Forgets the options of a volume. Raises OSError."""
        self._unstored.pop(name, None)
        self._file(name).unlink(missing_ok=True)

    def _digests(self, name: str) -> set[str]:
        return {*text_or_empty(self._file(name)).split(), *self._unstored.get(name, ())}

    def _file(self, name: str) -> Path:
        return self._directory / f".{name}.accepted"


def _digest(wanted: VolumeSpec, existing: VolumeSpec) -> str:
    """The digest of an accepted request.

    It covers the volume's own options too, because level 10 leaves the file if it creates the volume again."""
    both = [(plugin_of(spec), sorted(spec.options.items())) for spec in (wanted, existing)]
    return hashlib.sha256(json.dumps(both).encode()).hexdigest()
