"""Copies files from and to containers in any state. `copier` does the work in its own process."""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.basics.errors import InternalError, kind_named
from swarm.host.process import kill_group, start_helper
from swarm.text.escaping import as_text
from swarm.v1 import containers_pb2 as containers

from agent.runtime.interface import BindMount, Program, TmpfsMount, own_program

_PIECE = 1 << 18
_STATUS_TIMEOUT = 60.0  # seconds
_WRITE_TIMEOUT = 600.0  # after everything was sent


@dataclass(frozen=True)
class FileView:
    """Where the files of a container are on this host. Without those in memory, as in Docker."""

    rootfs: Path  # mounted
    mounts: Sequence[BindMount | TmpfsMount]
    volumes: Path  # directory of the named volumes
    read_only: bool = False

    def places(self) -> dict[str, object]:
        """The root directory and the mounts, as `copier.enter_rootfs` takes them."""
        mounts = [
            (str(mount.source), mount.target, mount.read_only) for mount in self.mounts if isinstance(mount, BindMount)
        ]
        return {
            "rootfs": str(self.rootfs),
            "mounts": mounts,
            "volumes": str(self.volumes),
            "read_only": self.read_only,
        }


@dataclass(frozen=True)
class ProcessView:
    """The files as the first process of a running container sees them."""

    pid: int
    container_id: str

    def places(self) -> dict[str, object]:
        """The process and its cgroup, as `copier.enter_process` takes them."""
        return {"pid": self.pid, "group": self.container_id}


def copier(view: FileView | ProcessView, action: str, path: str, **options: object) -> Program:
    """The command line of `agent.exec.copier`, which lists the actions."""
    return own_program("agent.exec.copier", json.dumps({"action": action, "path": path, **view.places(), **options}))


async def read(
    view: FileView | ProcessView, path: str, *, only_status: bool, pipe: str = ""
) -> AsyncGenerator[containers.FileChunk]:
    """Yields the status of a file, then a tar archive of it, unless `pipe` gets that. Raises NotFound, InvalidArgument."""
    async with _running(copier(view, "status" if only_status else "read", path, pipe=pipe)) as process:
        assert process.stdout is not None
        found = await _response(process.stdout)
        status = containers.FileStatus(
            name=as_text(found["name"]),
            size=found["size"],
            mode=found["mode"],
            link_target=as_text(found["link_target"]),
        )
        status.modified_at.FromNanoseconds(found["modified_ns"])
        yield containers.FileChunk(status=status)
        while piece := await process.stdout.read(_PIECE):
            yield containers.FileChunk(data=piece)
        if await process.wait() != 0:
            raise InternalError(f"{path} cannot be read completely; it may have changed meanwhile")


async def write(
    view: FileView | ProcessView,
    path: str,
    pieces: AsyncIterator[bytes],
    *,
    replace: bool = True,
    owner: tuple[int, int] | None = None,
    pipe: str = "",
) -> None:
    """Unpacks a tar archive, which may be compressed, into an existing directory. It comes in `pieces` or from `pipe`.

    `replace`: files may replace directories, and the reverse. `owner` gets all files, else they keep the owners in the
    archive. Raises NotFound, InvalidArgument, PermissionDenied (read-only) or ResourceExhausted."""
    async with _running(copier(view, "write", path, replace=replace, owner=owner, pipe=pipe)) as process:
        assert process.stdin is not None and process.stdout is not None
        try:
            async for piece in pieces:
                process.stdin.write(piece)
                await process.stdin.drain()
            process.stdin.close()
        except BrokenPipeError, ConnectionResetError:
            pass  # it says why
        await _response(process.stdout, None if pipe else _WRITE_TIMEOUT)  # with a pipe, the caller has the deadline


async def _response(stream: asyncio.StreamReader, timeout: float | None = _STATUS_TIMEOUT) -> dict[str, Any]:
    async with asyncio.timeout(timeout):
        line = await stream.readline()
    if not line:
        raise InternalError("the container's files cannot be reached")
    response: dict[str, Any] = json.loads(line)
    if "error" in response:
        raise kind_named(response["error"])(response["message"])
    return response


@asynccontextmanager
async def _running(program: Program) -> AsyncIterator[asyncio.subprocess.Process]:
    process = await start_helper(
        *program.arguments,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=4 * _PIECE,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        await asyncio.shield(kill_group(process))
