"""Unpacks the archives of layers for `placing`.

buildah would copy each archive, hash it several times and only then unpack it. It still gets those that `tree` refuses.
"""

from contextlib import aclosing
from pathlib import Path

from swarm.host.operations import call

from agent.images.storage import unpacker
from agent.images.storage.layer_archives import on_threads
from agent.images.storage.placing import UnpackedLayer
from agent.images.storage.spans import Span
from agent.images.storage.unpacker import FILES, TAR_SPLIT, Unpacker, Unusual

PROCESS_TIMEOUT = 3600.0  # seconds


async def unpack(archive: Span, directory: Path) -> tuple[str, UnpackedLayer]:
    """Returns the layer with its diff id. It creates `directory`. Raises Unusual and ResourceExhausted."""
    work = Unpacker(directory)
    async with aclosing(on_threads(work.steps(archive), int)) as steps:
        async for _ in steps:
            pass
    return work.diff_id(), _layer_in(directory, work.tell())


async def unpack_in_process(archive: Span, directory: Path) -> tuple[str, UnpackedLayer]:
    """Like `unpack`, for large layers that are unpacked at the same time. Threads would wait for each other's Python code."""
    values = {"file": str(archive.file), "offset": archive.offset, "size": archive.size, "directory": str(directory)}
    result = await call(unpacker.__name__, "unpack", values, timeout=PROCESS_TIMEOUT)
    if "unusual" in result:
        raise Unusual(result["unusual"])
    return result["diff_id"], _layer_in(directory, result["size"])


def _layer_in(directory: Path, size: int) -> UnpackedLayer:
    return UnpackedLayer(directory / FILES, directory / TAR_SPLIT, size)
