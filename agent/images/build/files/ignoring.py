"""Applies the ignore file to a context that arrived whole: as an archive, or from Git."""

import os
import stat
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.builds.patterns import Ignored, ignore_file_names, read_ignore_file, walk

from agent.images.build.files.roots import file_errors, resolve
from agent.images.build.files.threads import Checkpoint, in_thread

MAX_IGNORE_FILE_BYTES = 1 << 20


async def apply_ignore_file(root: Path, dockerfile: str) -> None:
    """Deletes the ignored files, which may include the Dockerfile. Raises SwarmError."""

    def work(checkpoint: Checkpoint) -> None:
        patterns = _patterns(root, dockerfile)
        if not patterns:
            return
        kept = {path for path, _ in walk(str(root), "", Ignored(patterns))}
        for path, status in reversed([entry for entry in walk(str(root)) if entry[0] not in kept]):
            checkpoint()
            (os.rmdir if stat.S_ISDIR(status.st_mode) else os.unlink)(f"{root}/{path}")

    with file_errors([root]):
        await in_thread(work)


def _patterns(root: Path, dockerfile: str) -> list[str]:
    for name in ignore_file_names(dockerfile):
        file = resolve(root, name)
        if file.is_file():
            if file.stat().st_size > MAX_IGNORE_FILE_BYTES:
                raise InvalidArgument(f"{name} is larger than {MAX_IGNORE_FILE_BYTES >> 20} MiB; use fewer patterns")
            return read_ignore_file(file.read_bytes())
    return []
