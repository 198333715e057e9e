"""Runs the two ends of rsync. They talk through any stream of bytes.

Each host sets the options of its own end, so no host decides what another one executes. rsync skips files whose size and
time are the same. It compares whole seconds by default and would miss a second change within one second. So these
options make it compare nanoseconds.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import tempfile
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from swarm.errors import InternalError, ResourceExhausted
from swarm.host.process import kill_group, missing_program, run

from agent.volumes.archive import DISK_FULL

PIECE_BYTES = 256 << 10
CHANGED_MEANWHILE = (23, 24)  # exit codes if files changed or vanished while rsync read them
# Databases change single pages. rsync's own blocks grow with the file, so it would send several times as much.
_PAGE_BYTES = 8192
_HUGE = "+32G"  # the checksums of all pages of such a file would take too much memory
_MAX_NAME = 250  # characters of a path in a rule
_MAX_COMPLAINT = 4096  # bytes
# With incremental recursion, both ends can wait for ever if a file with hard links vanishes during a pass.
_SENDER = ("-aHAXS", "--no-inc-recursive", "--blocking-io", "--numeric-ids", "--delete", "--modify-window=-1")
_RECEIVER = ("--server", "-lHogDtpAXrSe.LsfxCIvu", "--delete", "-@-1", "--numeric-ids")  # what rsync makes of _SENDER
# rsync starts a program that connects it to the other host, usually ssh. Here the connection is descriptor 3.
# Like ssh, the program ends when the other end has no more to say.
_CONNECT = '--rsh=/bin/sh -c "exec 4<&0; cat <&4 >&3 & exec cat <&3"'
_WITH_CONNECTION = ("/bin/sh", "-c", 'exec rsync "$@" 3<&0 </dev/null', "sh", _CONNECT)


@dataclass(frozen=True)
class End:
    """A running rsync."""

    _reader: asyncio.StreamReader
    _writer: asyncio.StreamWriter
    _process: asyncio.subprocess.Process
    _errors: IO[bytes]  # a file, because rsync would block on a pipe that nobody reads

    async def ended(self, accepted: Iterable[int] = ()) -> None:
        """Waits until rsync ends. Raises ResourceExhausted (disk full), or InternalError for an exit code other than 0
        that is not accepted."""
        code = await self._process.wait()
        if code == 0 or code in accepted:
            return
        self._errors.seek(0)
        lines = self._errors.read(_MAX_COMPLAINT).decode(errors="replace").strip().splitlines()
        complaint = lines[0] if lines else f"rsync ended with exit code {code}"
        if any(words in complaint for words in DISK_FULL):
            raise ResourceExhausted(f"the disk is full: {complaint}")
        raise InternalError(complaint)

    async def read(self) -> bytes:
        """What rsync says to the other end. Empty when it has ended; `ended` says why."""
        try:
            return await self._reader.read(PIECE_BYTES)
        except ConnectionError:  # it ended before it read everything
            return b""

    async def write(self, data: bytes) -> None:
        """Passes bytes on to rsync, unless it has ended."""
        with contextlib.suppress(ConnectionError):
            self._writer.write(data)
            await self._writer.drain()

    def close(self) -> None:
        """Tells rsync that the other end has no more to say."""
        with contextlib.suppress(OSError):  # it has ended
            self._writer.write_eof()


def sender(source: Path, rules: Iterable[str] = ()) -> contextlib.AbstractAsyncContextManager[End]:
    """Sends the content of a directory. The other end is a `receiver`, which keeps the files that `rules` leave out."""
    return _started(*_WITH_CONNECTION, *_SENDER, *rules, f"{source}/", "other:.")


def can_name(name: str) -> bool:
    """Whether rules can have this relative path. rsync would read some characters as a pattern."""
    return name.isprintable() and len(name) <= _MAX_NAME and not set(name) & set("*?[\\")


def all_but(names: Iterable[str]) -> list[str]:
    return [f"--exclude=/{name}" for name in names]


def nothing_but(names: Iterable[str]) -> list[str]:
    """The rules for these files and the directories above them."""
    paths = dict.fromkeys(path for name in names for path in (name, *map(str, Path(name).parents[:-1])))
    return [*(f"--include=/{path}" for path in paths), "--exclude=*"]


async def has_huge_file(directory: Path) -> bool:
    return bool((await run(["find", directory, "-size", _HUGE, "-print", "-quit"], timeout=600, check=False)).stdout)


def receiver(target: Path, *, huge: bool = False) -> contextlib.AbstractAsyncContextManager[End]:
    """Makes the directory `target` equal to the sender's. It replaces files and never writes into them."""
    blocks = () if huge else (f"--block-size={_PAGE_BYTES}",)
    return _started("rsync", *_RECEIVER, *blocks, ".", ".", directory=target, answers=True)


@contextlib.asynccontextmanager
async def _started(*words: str, directory: Path | None = None, answers: bool = False) -> AsyncIterator[End]:
    ours, theirs = socket.socketpair()
    with contextlib.ExitStack() as files:
        errors = files.enter_context(tempfile.TemporaryFile())
        files.callback(ours.close)
        with theirs:
            try:
                process = await asyncio.create_subprocess_exec(
                    *words,
                    stdin=theirs.fileno(),
                    stdout=theirs.fileno() if answers else asyncio.subprocess.DEVNULL,
                    stderr=errors,
                    cwd=directory,
                    start_new_session=True,
                )
            except FileNotFoundError as error:
                raise missing_program("rsync") from error
        try:
            reader, writer = await asyncio.open_connection(sock=ours, limit=PIECE_BYTES)
            try:
                yield End(reader, writer, process, errors)
            finally:
                writer.close()
        finally:
            await kill_group(process)
