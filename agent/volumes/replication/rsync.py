"""Runs the two ends of rsync. They talk through any stream of bytes.

Each host sets the options of its own end, so no host decides what another one executes. rsync skips files whose size
and time are the same. It compares whole seconds by default and would miss a second change within one second. So this
module makes it compare nanoseconds.
"""

import asyncio
import contextlib
import os
import re
import signal
import socket
import tempfile
from collections.abc import AsyncIterator, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from swarm.basics.errors import InternalError, ResourceExhausted
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.process import kill_group, missing_program, run, start_helper

from agent.volumes.archive import DISK_FULL
from agent.volumes.inventory import is_empty

CHUNK_BYTES = 256 << 10
FILES_FAILED = 23  # exit code if some files were not copied, for any reason
FILES_VANISHED = 24
_NOT_FOUND = 127  # from the shell that starts the sender
# Databases change single pages. rsync's own blocks grow with the file, so it would send several times as much.
_PAGE_BYTES = 8192
_HUGE = "+32G"  # the checksums of all pages of such a file would take too much memory
_MAX_STDERR_BYTES = 65536  # bytes
# With incremental recursion, both ends can wait forever if a file with hard links vanishes during a pass.
_SENDER = ("-aHAXS", "--no-inc-recursive", "--blocking-io", "--numeric-ids", "--modify-window=-1")
_RECEIVER = ("--server", "-lHogDtpAXrSe.LsfxCIvu", "-@-1", "--numeric-ids")  # what rsync makes of _SENDER
# rsync starts a command that connects it to the other host, usually ssh. Here the connection is descriptor 3.
# Like ssh, the command exits when the other end closes the connection.
_CONNECT = '--rsh=/bin/sh -c "exec 4<&0; cat <&4 >&3 & exec cat <&3"'
_WITH_CONNECTION = ("/bin/sh", "-c", 'exec rsync "$@" 3<&0 </dev/null', "sh", _CONNECT)


@dataclass(frozen=True)
class RsyncProcess:
    """A running rsync process, either the sender or the receiver, and the byte stream to it."""

    _reader: asyncio.StreamReader
    _writer: asyncio.StreamWriter
    _process: asyncio.subprocess.Process
    _errors: IO[bytes]  # a file, because rsync would block on an unread pipe

    async def wait(self, accepted: Collection[int] = ()) -> int:
        """Waits until rsync exits, and returns its exit code. Raises ResourceExhausted if a disk is full, and InternalError
        if the code is neither 0 nor in `accepted`."""
        code = await self._process.wait()
        if code == 0:
            return code
        if code == _NOT_FOUND:
            raise missing_program("rsync")
        size = os.fstat(self._errors.fileno()).st_size
        printed = os.pread(self._errors.fileno(), _MAX_STDERR_BYTES, 0)
        if size > _MAX_STDERR_BYTES:  # a fatal error comes last
            printed += b"\n" + os.pread(self._errors.fileno(), _MAX_STDERR_BYTES, size - _MAX_STDERR_BYTES)
        lines = [line for line in printed.decode(errors="replace").splitlines() if line and "has vanished" not in line]
        if full := [line for line in lines if any(words in line for words in DISK_FULL)]:
            raise ResourceExhausted(f"the disk is full: {full[0]}")
        if code not in accepted:
            raise InternalError(lines[0] if lines else f"rsync exited with code {code}")
        return code

    async def read(self) -> bytes:
        """Reads the next bytes that rsync sends to the other end. Returns b"" after rsync has exited; `wait` tells why."""
        try:
            return await self._reader.read(CHUNK_BYTES)
        except ConnectionError:  # it exited before it read everything
            return b""

    async def write(self, data: bytes) -> None:
        """Writes to rsync, unless it has exited."""
        if self._writer.is_closing():  # asyncio would log a warning for each write
            return
        with contextlib.suppress(ConnectionError):
            self._writer.write(data)
            await self._writer.drain()

    def kill(self) -> None:
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)

    def close(self) -> None:
        """Sends EOF to rsync."""
        with contextlib.suppress(OSError):  # it has exited
            self._writer.write_eof()


def sender(
    source: Path, *, partial: bool = False, left_out: Collection[bytes] = ()
) -> contextlib.AbstractAsyncContextManager[RsyncProcess]:
    """Starts the rsync that sends the content of `source` to a `receiver`.

    If both ends are started with `partial`, the receiver does not delete the files that `source` lacks. The paths in
    `left_out` are neither sent nor deleted."""
    excluded = (f"--exclude=/{_exact_pattern(os.fsdecode(path))}" for path in left_out)
    return _run_rsync(*_WITH_CONNECTION, *_SENDER, _deletion_option(partial), *excluded, f"{source}/", "other:.")


def _exact_pattern(path: str) -> str:
    """The rsync pattern that matches exactly this path. A backslash escapes only in a pattern with a wildcard."""
    return re.sub(r"[*?[\\]", r"\\\g<0>", path) if re.search(r"[*?[]", path) else path


def _deletion_option(partial: bool) -> str:
    return "--force" if partial else "--delete"  # with --force, a file can still replace a directory


async def has_huge_file(directory: Path) -> bool:
    """Whether the directory tree has a file of more than 32 GiB, for which rsync must choose its own block size."""
    with contextlib.suppress(OSError):
        if is_empty(directory):
            return False
    return bool((await run(["find", directory, "-size", _HUGE, "-print", "-quit"], timeout=600, check=False)).stdout)


def receiver(
    target: Path, *, huge: bool = False, partial: bool = False
) -> contextlib.AbstractAsyncContextManager[RsyncProcess]:
    """Starts the rsync that makes the directory `target` equal to the sender's. It replaces files and never writes into
    them."""
    blocks = () if huge else (f"--block-size={_PAGE_BYTES}",)
    return _run_rsync(
        "rsync", *_RECEIVER, _deletion_option(partial), *blocks, ".", ".", directory=target, writes_to_socket=True
    )


@contextlib.asynccontextmanager
async def _run_rsync(
    *words: str, directory: Path | None = None, writes_to_socket: bool = False
) -> AsyncIterator[RsyncProcess]:
    ours, theirs = socket.socketpair()
    with contextlib.ExitStack() as files:
        errors = files.enter_context(tempfile.TemporaryFile())
        files.callback(ours.close)
        with theirs:
            try:
                process = await start_helper(
                    *words,
                    stdin=theirs.fileno(),
                    stdout=theirs.fileno() if writes_to_socket else asyncio.subprocess.DEVNULL,
                    stderr=errors,
                    cwd=directory,
                    start_new_session=True,
                )
            except FileNotFoundError as error:
                raise missing_program("rsync") from error
        watching = asyncio.create_task(_kill_children_on_failure(process))
        try:
            reader, writer = await asyncio.open_connection(sock=ours, limit=CHUNK_BYTES)
            try:
                yield RsyncProcess(reader, writer, process, errors)
            finally:
                writer.transport.abort()  # `close` would keep the socket in the event loop while bytes are unsent
        finally:
            await kill_group(process)
            await cancel_and_wait(watching)


async def _kill_children_on_failure(process: asyncio.subprocess.Process) -> None:
    """If rsync fails, kills its children. They would keep the connection open."""
    if await process.wait() not in (0, FILES_FAILED, FILES_VANISHED):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
