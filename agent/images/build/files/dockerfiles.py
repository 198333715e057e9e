"""Finds the Dockerfile in a context that came as an archive or from a URL."""

import asyncio
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.builds.limits import MAX_DOCKERFILE_BYTES
from swarm.v1.builds_pb2 import BuildOptions

from agent.images.build.files.roots import file_errors, resolve


async def take_dockerfile(root: Path, options: BuildOptions) -> None:
    """Puts the Dockerfile of an unpacked context into the options, because the ignore file may exclude it."""
    if options.dockerfile:
        return
    names = [options.file] if options.file else ["Containerfile", "Dockerfile"]

    def read() -> None:
        for name in names:
            if (path := resolve(root, name)).is_file():
                with path.open("rb") as file:
                    options.file, options.dockerfile = name, file.read(MAX_DOCKERFILE_BYTES + 1)
                return
        raise InvalidArgument(f"the build context has no {' or '.join(names)}; name the file with --file")

    with file_errors([root]):
        await asyncio.to_thread(read)
    if not options.dockerfile:
        raise InvalidArgument(f"{options.file} is empty; a build begins with FROM")
