"""Reads and follows the logs that the monitor writes.

Each line of a log is a record, `TIME STREAM TAG TEXT` (the CRI format of Kubernetes). The monitor splits long output
lines into several records. TAG is F for the last piece of an output line and P for the pieces before it. This module
joins them.

A log consists of several files (`agent.logs.files`). A reader opens newer files before rotation deletes them, so it loses no
lines unless it falls very far behind. inotify notifies it when to read again.
"""

import asyncio
import contextlib
import os
from bisect import bisect_left
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator
from datetime import datetime
from functools import lru_cache
from itertools import accumulate, chain, dropwhile, takewhile
from pathlib import Path
from typing import BinaryIO, NamedTuple
from weakref import WeakKeyDictionary

from swarm.concurrency.task_groups import first_of
from swarm.rules.long_lines import PIECE_BYTES, Pieces, is_cut

from agent.host.inotify import SharedWatch
from agent.logs.files import NumberedFile, files_with_output

CHUNK = 64 * 1024
FIRST_TAIL_BYTES = 8 * 1024  # most tails are short, and all that is read is parsed
# How many unread files a reader keeps open, and how many bytes. Rotation may have deleted them.
FILES_AHEAD, BYTES_AHEAD = 64, 64 << 20

_watches: WeakKeyDictionary[asyncio.AbstractEventLoop, SharedWatch] = WeakKeyDictionary()


class LogLine(NamedTuple):
    """A line of output. `at_ns`: nanoseconds since the epoch. `stream`: stdout or stderr. `line`: without line feed.
    `whole`: whether there was one; a part of a very long line has none, and the last line of a container may have none."""

    at_ns: int
    stream: str
    line: bytes
    whole: bool = True


@lru_cache(maxsize=16)
def _whole_seconds(text: bytes, zone: bytes) -> int:
    return int(datetime.fromisoformat(text.decode() + zone.decode()).timestamp())


def parse_time(text: bytes) -> int:
    """Converts `2026-01-31T12:00:00.123456789+00:00` to nanoseconds since the epoch. Raises ValueError."""
    zone = text[19:].removeprefix(b".").lstrip(b"0123456789")
    fraction = text[20 : len(text) - len(zone)]
    return _whole_seconds(text[:19], zone or b"Z") * 1_000_000_000 + int(fraction[:9].ljust(9, b"0"))


class Joiner:
    """Joins records into whole lines. Skips malformed records, which a full disk can cause."""

    def __init__(self) -> None:
        self._pieces: dict[bytes, bytearray] = {}
        self._newest: dict[bytes, int] = {}  # time of the last piece of each stream whose line has not ended

    @property
    def idle(self) -> bool:
        """Whether no stream has an incomplete line."""
        return not any(self._pieces.values())

    def feed(self, record: bytes) -> LogLine | None:
        """Takes one record. Returns a line of output if the record completes it."""
        fields = record.split(b" ", 3)
        if len(fields) < 3 or fields[1] not in (b"stdout", b"stderr"):
            return None
        try:
            at = parse_time(fields[0])
        except ValueError:
            return None
        text = fields[3] if len(fields) == 4 else b""
        pieces = self._pieces.setdefault(fields[1], bytearray())
        pieces += text
        self._newest[fields[1]] = at
        whole = fields[2].startswith(b"F")
        if not whole and len(pieces) < PIECE_BYTES:
            return None
        line = LogLine(at, fields[1].decode(), bytes(pieces), whole)
        pieces.clear()
        if whole:
            del self._newest[fields[1]]
        return line

    def unfinished(self) -> list[LogLine]:
        """Returns the incomplete last lines of a container that exited without a line feed.

        One is empty if its line was cut at its very end. It tells readers that no further piece comes."""
        begun = [LogLine(at, name.decode(), bytes(self._pieces[name]), False) for name, at in self._newest.items()]
        self._pieces.clear()
        self._newest.clear()
        return begun


def _is_last_piece(record: bytes) -> bool:
    fields = record.split(b" ", 3)
    return len(fields) >= 3 and fields[2].startswith(b"F")


def _time_of(record: bytes) -> int | None:
    try:
        return parse_time(record.partition(b" ")[0])
    except ValueError:
        return None


def _without_early_lines(records: list[bytes], since_ns: int) -> list[bytes]:
    """Leaves out most records if all are before `since_ns`, which is much quicker than to parse them.

    A later line may have begun among them. So it keeps the last whole line, what follows it, and the other stream."""
    end = next((index for index in reversed(range(len(records))) if _is_last_piece(records[index])), 0)
    if not end or _time_of(records[end]) is None:
        return records
    latest = records[-1], max(records)  # they differ if the clock was set back
    if not all((at := _time_of(record)) is not None and at < since_ns for record in latest):
        return records
    other = b" stderr " if records[end].split(b" ")[1] == b"stdout" else b" stdout "
    return [record for record in records[:end] if other in record] + records[end:]


def _lines_until(records: list[bytes], until_ns: int | None) -> int:
    """Counts the lines that end in these records, up to `until_ns`. The records are sorted by time."""
    if until_ns is None:
        return sum(map(_is_last_piece, records))
    count = 0
    for record in records:
        at = _time_of(record)
        if at is not None and at > until_ns:
            break
        count += _is_last_piece(record)
    return count


async def tail_offset(stream: BinaryIO, lines: int, until_ns: int | None = None) -> tuple[int, int]:
    """Returns an offset from which at least the last `lines` whole lines up to `until_ns` can be read, and the number of
    lines from there.

    The offset may be a few lines too early, and it may be in the middle of an output line.
    """
    position = stream.seek(0, os.SEEK_END)
    found, behind, size = 0, b"", FIRST_TAIL_BYTES // 2
    while position > 0:
        size = min(2 * size, CHUNK, position)
        position -= size
        stream.seek(position)
        first, *complete = (stream.read(size) + behind).split(b"\n")
        behind = first
        found += _lines_until(complete, until_ns)
        # One extra line makes sure that the first wanted line has all its pieces.
        if found > lines and position > 0:
            return position + len(first) + 1, found
        if position:
            await asyncio.sleep(0)
    return 0, found + _lines_until([behind], until_ns)


def skip_to_line(stream: BinaryIO) -> None:
    """Moves from any offset to the start of the next line of output. In an endless line it stops at a record."""
    limit = stream.tell() + PIECE_BYTES
    stream.readline()
    while (record := stream.readline()) and not _is_last_piece(record) and stream.tell() < limit:
        pass


def _size_of(stream: BinaryIO) -> int:
    """The uncompressed size."""
    position = stream.tell()
    size = stream.seek(0, os.SEEK_END)
    stream.seek(position)
    return size


def _time_at(file: NumberedFile, offset: int) -> int | None:
    """The time of the first record that starts at `offset` or later."""
    with contextlib.suppress(FileNotFoundError), file.open() as stream:
        if offset:
            stream.seek(offset - 1)
            stream.readline()
        return next((at for record in stream if (at := _time_of(record)) is not None), None)
    return None


def _time_before(file: NumberedFile, offset: int) -> int | None:
    """The time of the record that ends at `offset`. None if none ends there."""
    with contextlib.suppress(FileNotFoundError), file.open() as stream:
        start = stream.seek(max(0, offset - CHUNK))
        *records, rest = stream.read(offset - start).split(b"\n")
        if records and not rest and stream.tell() == offset:
            return _time_of(records[-1])
    return None


async def read(
    path: Path,
    *,
    tail: int | None = None,
    since_ns: int | None = None,
    until_ns: int | None = None,
    follow: bool = False,
    exited: asyncio.Event | None = None,
) -> AsyncGenerator[list[LogLine]]:
    """Yields the lines of a log in batches, oldest first. Yields nothing if the file does not exist.

    `since_ns` and `until_ns` limit the time of the lines; both ends are included. `tail` limits the existing lines to
    the newest ones. `exited` is set when the container has exited.

    With `follow` it also yields new lines. It stops when `exited` is set and all lines are read, when the log's
    directory is removed, or at the first line after `until_ns`.
    """
    async for lines in _follow(path, tail, since_ns, until_ns, follow=follow, exited=exited):
        wanted, over = lines, False
        if until_ns is not None:
            wanted = list(takewhile(lambda line: line.at_ns <= until_ns, lines))
            over = len(wanted) < len(lines)
        if since_ns is not None:
            wanted = [line for line in wanted if line.at_ns >= since_ns]
        if wanted:
            yield wanted
        if over:
            return


def readers_watch() -> SharedWatch:
    """The one watch of all readers that follow a log."""
    return _watches.setdefault(asyncio.get_running_loop(), SharedWatch())


async def _follow(
    path: Path,
    tail: int | None,
    since_ns: int | None,
    until_ns: int | None,
    *,
    follow: bool,
    exited: asyncio.Event | None,
) -> AsyncIterator[list[LogLine]]:
    """Yields the lines of the tail and all later ones. May skip those before `since_ns` and after `until_ns`."""
    is_complete = exited is not None and exited.is_set()
    watch = readers_watch()
    with watch, LogFile(path) as file:
        if tail is not None:
            newest, later = await file.tail(tail, until_ns, is_complete)
            yield newest
            if later or not follow:
                return
        elif since_ns is not None:
            file.skip_to_time(since_ns)
        waits = follow and not is_complete
        while True:
            with watch.once(path.parent, writes=True) if waits else contextlib.nullcontext() as next_change:
                over = exited is not None and exited.is_set()  # checked before reading, so that no last line is missed
                while (lines := file.next_lines()) is not None:
                    yield lines
                    await asyncio.sleep(0)  # lets other tasks run while a long log is read
                if next_change is None or over or not path.parent.is_dir():
                    if over:
                        yield file.unfinished()
                    return
                await first_of(next_change(), (exited or asyncio.Event()).wait())


class Position(NamedTuple):
    """A position in a log."""

    inode: int
    offset: int


_readers: dict[Path, set[LogFile]] = {}


def open_ahead(path: Path) -> None:
    """Lets this process's readers of a log open the files that they have not read yet. Call it before deleting any."""
    for reader in _readers.get(path, ()):
        with contextlib.suppress(OSError):  # no free descriptors
            reader.open_newer()


class LogFile:
    """Reads the files of a log as one. It starts at the oldest line. Use it as a context manager.

    Use it only in the event loop that rotates the log, because rotation opens files for it (`open_ahead`).
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._streams: deque[BinaryIO] = deque()  # the first one is being read
        self._number = 0  # files up to this number were opened or skipped
        self._joiner, self._rest = Joiner(), b""
        self._skip_before_ns = 0
        self.position = Position(0, 0)  # behind the last returned line

    def __enter__(self) -> LogFile:
        _readers.setdefault(self._path, set()).add(self)
        return self

    def __exit__(self, *_: object) -> None:
        _readers[self._path].remove(self)
        if not _readers[self._path]:
            del _readers[self._path]
        for stream in self._streams:
            stream.close()

    def open_newer(self) -> None:
        """Opens the files behind those that are open, within the limits."""
        held = {status.st_ino: status.st_size for stream in self._streams if (status := os.fstat(stream.fileno()))}
        ahead = sum(list(held.values())[1:])
        for file in files_with_output(self._path):
            if file.inode not in held and not 0 < file.number <= self._number:
                if len(self._streams) > FILES_AHEAD or ahead > BYTES_AHEAD:
                    return
                with contextlib.suppress(FileNotFoundError):
                    stream = file.open()
                    if not file.number and os.fstat(stream.fileno()).st_ino != file.inode:  # it was just replaced
                        stream.close()
                        return
                    self._streams.append(stream)
                    ahead += os.fstat(stream.fileno()).st_size
            self._number = max(self._number, file.number)

    def _start_at(self, files: list[NumberedFile], index: int, offset: int) -> None:
        """Skips everything before an offset in one of the files. Call it before the first read."""
        self._number = max((file.number for file in files[:index]), default=0)
        while self._streams:
            self._streams.pop().close()
        self.open_newer()
        wanted = files[index]
        if not self._streams:
            return
        for file in files_with_output(self._path):
            # Compression changes the inode and keeps the offsets.
            same = file.inode == wanted.inode or (file.number, file.size) == (wanted.number, wanted.size)
            if same and file.inode == os.fstat(self._streams[0].fileno()).st_ino:
                self._streams[0].seek(offset)

    def _next_chunk(self, size: int) -> bytes:
        while True:
            if self._streams and (data := self._streams[0].read(size)):
                return data
            self.open_newer()
            if not self._streams:
                return b""
            # The monitor may have written more before it started the next file.
            stream = self._streams[0]
            if data := stream.read(size):
                return data
            if _size_of(stream) < stream.tell():  # an operator has emptied it
                stream.seek(0)
            elif len(self._streams) > 1:
                self._streams.popleft().close()
            else:
                return b""
            self._rest = b""

    def next_lines(self) -> list[LogLine] | None:
        """Returns the lines of the next chunk, or None at the end of the log."""
        data = self._next_chunk(CHUNK)
        return self._lines_in(data) if data else None

    def _lines_in(self, data: bytes) -> list[LogLine]:
        *complete, last = (self._rest + data).split(b"\n")
        self._rest = last if len(last) < 4 * PIECE_BYTES else b""  # the monitor never writes records this long
        if self._skip_before_ns:
            complete = _without_early_lines(complete, self._skip_before_ns)
        lines = [line for record in complete if (line := self._joiner.feed(record)) is not None]
        if self._skip_before_ns and (lines := list(dropwhile(lambda line: line.at_ns < self._skip_before_ns, lines))):
            self._skip_before_ns = 0
        if self._joiner.idle:
            self._advance()
        return lines

    def resume(self, position: Position, saved_ns: int) -> None:
        """Continues at a `position` behind a line of the time `saved_ns`. If rotation has replaced its file, at that time."""
        files = files_with_output(self._path)
        for index, file in enumerate(files):
            # A later or a shortened file may have got the inode of a deleted one.
            if (
                file.inode == position.inode
                and (at := _time_before(file, position.offset)) is not None
                and at <= saved_ns
            ):
                self._start_at(files, index, position.offset)
                self.position = position
                return
        if files and files[0].number:  # a log without rotation has only later lines
            self.skip_to_time(saved_ns)

    def skip_to_time(self, since_ns: int) -> None:
        """Skips the lines before a time, most of them by binary search."""
        self._skip_before_ns = since_ns
        files = files_with_output(self._path)
        starts = [0, *accumulate(file.size for file in files)]

        def located(position: int) -> tuple[int, int]:
            index = bisect_left(starts, position + 1) - 1
            return index, position - starts[index]

        def is_late(position: int) -> bool:
            index, offset = located(position)
            times = (_time_at(file, offset if file is files[index] else 0) for file in files[index:])
            return next((at >= since_ns for at in times if at is not None), True)

        # A line has the time of its last piece, so its first pieces may be older.
        first = bisect_left(range(0, starts[-1], CHUNK), True, key=is_late) * CHUNK - CHUNK - 2 * PIECE_BYTES
        if first > 0:
            self._start_at(files, *located(first))

    def unfinished(self) -> list[LogLine]:
        """Returns the incomplete last lines. Call it only after the container has exited."""
        if self._streams:
            self._advance()
        return self._joiner.unfinished()

    def _advance(self) -> None:
        stream = self._streams[0]
        self.position = Position(os.fstat(stream.fileno()).st_ino, stream.tell() - len(self._rest))

    async def tail(self, count: int, until_ns: int | None = None, exited: bool = False) -> tuple[list[LogLine], bool]:
        """Returns the last `count` whole lines up to `until_ns`, and whether the log has later ones."""
        files, missing, skipped = files_with_output(self._path), count, 0
        for index in reversed(range(len(files))):
            with contextlib.suppress(FileNotFoundError), files[index].open() as stream:
                offset, found = await tail_offset(stream, missing, until_ns)
                missing -= found
                if missing < 0:
                    skipped = max((file.number for file in files[:index]), default=0)
                    self._start_at(files, index, offset)
                    break
        newest = _Newest(count)
        # Later output is not part of the tail. A container may write faster than we read.
        left = sum(file.size for file in files_with_output(self._path) if not 0 < file.number <= skipped)
        left -= self._streams[0].tell() if self._streams else 0
        while left > 0 and (data := self._next_chunk(min(left, CHUNK))):
            left -= len(data)
            for line in self._lines_in(data):
                if until_ns is not None and line.at_ns > until_ns:
                    return newest.lines(), True
                newest.add(line)
            await asyncio.sleep(0)
        for line in self.unfinished() if exited else ():
            newest.add(line)
        return newest.lines(), False


class _Newest:
    """Keeps the last `count` lines, each with all its pieces."""

    def __init__(self, count: int) -> None:
        self._lines: deque[list[LogLine]] = deque(maxlen=max(0, count))
        self._pieces = Pieces[LogLine]()

    def add(self, piece: LogLine) -> None:
        if found := self._pieces.add(piece.stream, piece, is_cut(piece.line, piece.whole)):
            self._lines.append(found)

    def lines(self) -> list[LogLine]:
        self._lines.extend(self._pieces.unfinished())
        return list(chain.from_iterable(self._lines))
