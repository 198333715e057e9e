"""The records of standalone containers: STATE/engine/containers/ID/record, a `LocalContainer`.

Exits, restarts and health checks are too frequent to wait for the disk. So a power cut may leave the record empty, and
`record.synced` keeps the last one that was synced.

A removal renames the record to `record.removed`, so that one sync of the directory makes it last.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.basics.errors import ResourceExhausted, is_host_exhausted
from swarm.host import durable
from swarm.host.paths import exists
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers.events import REMOVING
from agent.host.disk import disk_error
from agent.host.layout import ContainerOwner, Directories

log = logging.getLogger(__name__)

_SYNCED, _REMOVED = ".synced", ".removed"


def must_sync(old: LocalContainer, new: LocalContainer) -> bool:
    """Whether a user asked for this change, and it matters after a boot."""

    def lasting(record: LocalContainer) -> object:
        return record.name, record.spec, record.stopped, record.HasField("started_at")

    if new.state == REMOVING:
        return old.state != REMOVING
    return not new.spec.auto_remove and lasting(old) != lasting(new)


@contextmanager
def _writing(container: LocalContainer) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ResourceExhausted(f"the record of container {container.name} cannot be written: {error}") from error


class Records:
    def __init__(self, directories: Directories) -> None:
        self._directory = directories.containers(ContainerOwner.STANDALONE)

    def reserve(self, container_id: str) -> None:
        """Creates the container's directory. Without a record, `unknown` finds it. Raises SwarmError."""
        try:
            (self._directory / container_id).mkdir(parents=True, mode=0o711)
        except OSError as error:
            raise disk_error(error, self._directory) from error

    def write(self, container: LocalContainer) -> None:
        """Replaces the record in one step. Raises ResourceExhausted."""
        path = self._path(container.id)
        with _writing(container):
            if container.state == REMOVING:
                with suppress(FileNotFoundError):  # the removal has begun earlier
                    path.rename(path.with_suffix(_REMOVED))
            else:
                durable.write_atomically(path, container.SerializeToString(), synced=False)

    def sync(self, container: LocalContainer) -> None:
        """Lets a written record survive a power failure. `write` may run meanwhile. Blocks. Raises ResourceExhausted."""
        path = self._path(container.id)
        with _writing(container):
            if container.state == REMOVING:
                durable.sync(path.parent)
            else:
                durable.write_atomically(path.with_suffix(_SYNCED), container.SerializeToString())
                durable.sync(path, self._directory)

    def load(self) -> list[LocalContainer]:
        """All records. Logs a damaged one and leaves it on disk. Raises OSError if the host is out of resources."""
        found = []
        for path in sorted(self._directory.glob("*/record*")):
            try:
                if path.suffix in ("", _REMOVED):
                    found.append(_read(path))
            except (OSError, DecodeError) as error:
                if is_host_exhausted(error):
                    raise
                log.error("the record %s cannot be read; its container is not managed: %s", path, error)
        return found

    def unknown(self) -> list[str]:
        """The ids of containers that have no record: an earlier process was killed while it created or removed them.

        `load` returns some of the removed ones too."""
        return [path.name for path in self._directory.glob("*") if not exists(path / "record")]

    def _path(self, container_id: str) -> Path:
        return self._directory / container_id / "record"


def _read(path: Path) -> LocalContainer:
    record = LocalContainer.FromString(path.read_bytes() or path.with_suffix(_SYNCED).read_bytes())
    if path.suffix == _REMOVED:
        record.state = REMOVING
    return record
