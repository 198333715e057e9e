"""Resolves paths inside the root directory of an image or a context."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, ResourceExhausted, is_host_exhausted
from swarm.builds.patterns import follow

from agent.host.disk import disk_error


def resolve(root: Path, path: str) -> Path:
    """The path on the host, with links resolved as if `root` were `/`. It need not exist. Raises SwarmError."""
    with file_errors([root]):
        return root / follow(str(root), path)


@contextmanager
def file_errors(roots: Sequence[Path]) -> Iterator[None]:
    """Turns an OSError into a SwarmError that names the file as the Dockerfile does, without the root."""
    try:
        yield
    except OSError as error:
        path = str(error.filename2 or error.filename or "")
        inside = next((path[len(str(root)) :] for root in roots if path.startswith(f"{root}/")), path)
        kind = ResourceExhausted if is_host_exhausted(error) else FailedPrecondition
        reason = (error.strerror or str(error)).lower()
        raise disk_error(error, "this node", kind(f'"{inside}": {reason}' if inside else reason)) from error
