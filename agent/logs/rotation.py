"""Rotates a container's log.

conmon cannot rotate. It can only replace its file with an empty one, at a size limit or on request. Hard links keep the
replaced files (`files`). `Rotation` makes these links ahead of time, asks for a new file when the current one is full, and
deletes the oldest output. It may also compress the closed files. The limits count uncompressed bytes, as in Docker.

conmon's own limit is at least MONITOR_LIMIT, so that it cannot go through the links faster than we make them. A file that
grew beyond its size in a burst is shortened later. Without the agent the disk use stays bounded: two files of conmon's limit
are kept, and a third one is replaced again and again.

A process for each container could rotate exactly, but would cost memory and start time, and its failure would lose all
output.
"""

import asyncio
import contextlib
import json
import logging
import os
from dataclasses import asdict, dataclass
from itertools import takewhile
from pathlib import Path

from swarm.basics.errors import InternalError
from swarm.host import durable

from agent.host.inotify import SharedWatch
from agent.logs import compressed, reading
from agent.logs.files import NumberedFile, draft, numbered, numbered_files, status_of

log = logging.getLogger(__name__)

MONITOR_LIMIT = 16 << 20  # bytes
SHORTEST_PAUSE, LONGEST_PAUSE = 0.05, 0.5  # seconds between two checks of a growing file
_FAST_OUTPUT = 16 << 20  # bytes a second; the pause is the time in which this would fill the file
_NEW_FILE = b"2 0 0\n"  # conmon's control message
LAST_COMPRESSION = 1.0  # seconds by which compression may delay the report of an exit; the rest stays plain


@dataclass(frozen=True)
class Rotation:
    """The log at `path`, in `files` files that have `limit` bytes together."""

    path: Path
    limit: int
    files: int
    compress: bool = False

    @property
    def size(self) -> int:
        return self.limit // self.files

    @property
    def monitor_limit(self) -> int:
        return max(self.size, MONITOR_LIMIT)

    @property
    def _next(self) -> Path:
        return self.path.with_name(f"{self.path.name}.tmp")

    def save(self, file: Path) -> None:
        file.write_text(json.dumps({**asdict(self), "path": str(self.path)}))

    @staticmethod
    def load(file: Path) -> Rotation | None:
        """Reads how a container's log is rotated.

        None if the container keeps no log, or if an older version started its monitor. Raises InternalError."""
        try:
            stored = json.loads(file.read_text())
            return Rotation(Path(stored["path"]), stored["limit"], stored["files"], stored.get("compress", False))
        except FileNotFoundError, ValueError:
            return None
        except OSError as error:
            raise InternalError(f"{file} cannot be read: {error.strerror}") from error

    def link(self) -> None:
        """Gives numbers to the current file and to its successor. Raises OSError.

        The successor comes first. If the monitor starts a new file in between, the numbers are still in order."""
        numbers = {file.inode: file.number for file in numbered_files(self.path)}
        with contextlib.suppress(FileNotFoundError):  # the monitor has just taken it; the watch reports that
            os.close(os.open(self._next, os.O_WRONLY | os.O_CREAT, 0o600))
            number = numbers.get(self._next.stat().st_ino)
            if number is None:
                number = max(numbers.values(), default=0) + 2
                os.link(self._next, numbered(self.path, number))
            if self.path.stat().st_ino not in numbers:
                current = numbered(self.path, number - 1)
                with contextlib.suppress(FileExistsError):
                    os.link(self.path, current)
                if current.samefile(numbered(self.path, number)):  # with two numbers, its lines would be kept twice
                    current.unlink()

    async def run(self, control: Path, watch: SharedWatch) -> None:
        """Rotates until it is cancelled. `control` is the monitor's control pipe."""
        with watch:
            await self._rotate(control, watch)

    async def _rotate(self, control: Path, watch: SharedWatch) -> None:
        asked_for = 0  # inode of the file that the monitor was asked to close
        small = self.size < self.monitor_limit  # the monitor closes larger files by itself
        while True:
            try:
                with watch.once(self.path.parent, writes=small) as next_change:
                    try:
                        self.link()
                    finally:
                        await self._trim()  # also on a full disk
                    current = self.path.stat()
                    if current.st_size > self.size and current.st_ino != asked_for:
                        _send(control, _NEW_FILE)
                        asked_for = current.st_ino
                    elif current.st_ino != asked_for:
                        asked_for = 0  # the file system reuses inodes
                    if await self._compress_one():
                        continue
                    await next_change()
                if small:
                    pause = (self.size - current.st_size) / _FAST_OUTPUT
                    await asyncio.sleep(min(max(pause, SHORTEST_PAUSE), LONGEST_PAUSE))
            except OSError as error:
                log.debug("%s cannot be rotated now: %s", self.path, error)
                await asyncio.sleep(LONGEST_PAUSE)

    async def finish(self) -> None:
        """Brings the log within its limit after the monitor has exited."""
        try:
            if self.path.stat().st_size > self.size:
                self.link()
                self._next.rename(self.path)
            await self._trim()
            async with asyncio.timeout(LAST_COMPRESSION):
                while await self._compress_one():
                    pass
        except OSError as error:  # includes TimeoutError
            log.debug("%s cannot be rotated: %s", self.path, error)

    def _closed_files(self) -> list[NumberedFile]:
        """The files that the monitor no longer writes to, oldest first."""
        in_use = {status.st_ino for path in (self._next, self.path) if (status := status_of(path))}
        return list(takewhile(lambda file: file.inode not in in_use, numbered_files(self.path)))

    async def _trim(self) -> None:
        """Deletes the oldest output, so that the current file has room to fill."""
        closed = self._closed_files()
        room = self.limit - self.size
        if sum(file.size for file in closed) > room:
            reading.open_ahead(self.path)
        for file in reversed(closed):
            if room <= 0 or not file.size:
                file.delete()
            elif file.size > room:
                try:
                    await self._rewrite(file, room, compress=file.is_compressed)
                except OSError:  # the disk has no room for the shorter file
                    file.delete()
            room -= file.size

    async def _compress_one(self) -> bool:
        """Compresses the newest closed file that is plain. Returns whether it did."""
        plain = [file for file in self._closed_files() if not file.is_compressed] if self.compress else []
        if not plain:
            return False
        try:
            await self._rewrite(plain[-1], plain[-1].size, compress=True)
        except OSError as error:
            log.debug("%s stays uncompressed for now: %s", plain[-1].path, error)
            return False
        return True

    async def _rewrite(self, file: NumberedFile, size: int, *, compress: bool) -> None:
        """Replaces a closed file with the whole lines in its last `size` bytes. Raises OSError.

        The file stays until its replacement is on disk, so a crash loses nothing."""
        new = draft(self.path)
        try:
            with file.open() as source, open(new, "wb", opener=_private) as target:  # noqa: ASYNC230 – in blocks
                if size < file.size:
                    source.seek(file.size - size)
                    reading.skip_to_line(source)
                size = file.size - source.tell()
                while block := source.read(compressed.BLOCK):
                    target.write(await asyncio.to_thread(compressed.member, block, size) if compress else block)
                    await asyncio.sleep(0)
                    self._keep_linked()
                target.flush()
                status = os.fstat(source.fileno())
                os.utime(target.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))
                synced = asyncio.ensure_future(asyncio.to_thread(durable.sync, new))
                try:
                    while not (await asyncio.wait([synced], timeout=SHORTEST_PAUSE))[0]:
                        self._keep_linked()
                    synced.result()
                finally:
                    synced.cancel()
            reading.open_ahead(self.path)  # a reader that opened the file before it had a number learns the number
            new.rename(file.compressed_path if compress else file.path)
            if compress:
                file.path.unlink(missing_ok=True)
        finally:
            new.unlink(missing_ok=True)

    def _keep_linked(self) -> None:
        """Links the monitor's next file if it is missing. The monitor may start several files while one is rewritten."""
        if not self._next.exists():
            self.link()


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _send(pipe: Path, message: bytes) -> None:
    descriptor = os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
    try:
        os.write(descriptor, message)
    finally:
        os.close(descriptor)
