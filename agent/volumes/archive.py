"""Streams a volume as a tar archive. Neither side holds more than a few chunks in memory."""

import asyncio
import contextlib
import shutil
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from swarm.basics.errors import InternalError, InvalidArgument, ResourceExhausted
from swarm.host.process import kill_group, missing_program, start_helper

CHUNK_BYTES = 256 << 10
END = bytes(1024)  # every complete tar archive ends like this
MAX_STDERR_BYTES = 4096  # of tar's stderr
DISK_FULL = ("No space left on device", "Disk quota exceeded")
# Users see only the first line of tar's stderr, so it must not be a harmless warning.
_QUIET = "--warning=no-file-ignored", "--warning=no-timestamp", "--warning=no-unknown-keyword"
_KEEP = ("--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*")


async def pack(directory: Path) -> AsyncGenerator[bytes]:
    """Yields a tar archive of the directory's files in chunks. Raises InternalError if a file cannot be read."""
    async with _run_tar("--create", "--sparse", *_KEEP, "--directory", str(directory), ".") as tar:
        assert tar.process.stdout is not None
        while chunk := await tar.process.stdout.read(CHUNK_BYTES):
            yield chunk
        failure = await tar.wait_for_error()
    if failure:
        raise InternalError(f"the volume cannot be read: {failure}")


async def unpack(chunks: AsyncIterator[bytes], directory: Path) -> int:
    """Unpacks an archive into an empty directory. Returns the archive's size. Raises InvalidArgument (invalid or
    truncated archive), ResourceExhausted (disk full)."""
    size, last = 0, b""
    async with _run_tar(
        "--extract", "--same-permissions", "--same-owner", *_KEEP, "--directory", str(directory)
    ) as tar:
        stdin = tar.process.stdin
        assert stdin is not None
        with contextlib.suppress(ConnectionError):  # tar exited early; its stderr has the reason
            async for chunk in chunks:
                size += len(chunk)
                last = (last + chunk)[-len(END) :]
                stdin.write(chunk)
                await stdin.drain()
        stdin.close()
        failure = await tar.wait_for_error()
    # tar names no cause if it wrote a part of a block, and a full disk may have lost its stderr.
    if failure and (any(words in failure for words in DISK_FULL) or shutil.disk_usage(directory).free < CHUNK_BYTES):
        raise ResourceExhausted("the disk of this node is full; the volume was left as it was")
    if "Archive is compressed" in failure:
        raise InvalidArgument(
            "the archive is compressed; decompress it first, as in `zcat FILE | swarmctl volume restore NAME`; "
            "the volume was left as it was"
        )
    if failure or last != END:
        raise InvalidArgument(
            f"the input is not a complete tar archive ({failure or f'it ends after {size} bytes'}); "
            "the volume was left as it was"
        )
    return size


@dataclass(frozen=True)
class _TarProcess:
    process: asyncio.subprocess.Process
    errors: IO[bytes]  # a file, because tar would block on an unread pipe

    async def wait_for_error(self) -> str:
        """Waits until tar exits. Returns its error message, which is empty if it succeeded."""
        if await self.process.wait() == 0:
            return ""
        self.errors.seek(0)
        lines = self.errors.read(MAX_STDERR_BYTES).decode(errors="replace").strip().splitlines()
        return lines[0] if lines else f"tar exited with code {self.process.returncode}"


@contextlib.asynccontextmanager
async def _run_tar(*arguments: str) -> AsyncIterator[_TarProcess]:
    pipe = asyncio.subprocess.PIPE
    with tempfile.TemporaryFile() as errors:
        try:
            process = await start_helper(
                "tar", "--file=-", *_QUIET, *arguments, stdin=pipe, stdout=pipe, stderr=errors, start_new_session=True
            )
        except FileNotFoundError as error:
            raise missing_program("tar") from error
        try:
            yield _TarProcess(process, errors)
        finally:
            await kill_group(process)
