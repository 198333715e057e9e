"""The gzip format of rotated logs. `zcat` reads it, and our readers can seek in it.

A file is a series of gzip members (RFC 1952). Each holds BLOCK bytes of the log, except the last. An extra field in each
header has the length of that member and the uncompressed size of the file. So a reader unpacks only the blocks that it needs.
"""

import gzip
import io
import os
import struct
import zlib
from typing import Any

BLOCK = 256 << 10  # bytes; unpacking them takes about a millisecond
_LEVEL = 3  # twice as fast as the default of gzip, and logs get almost as small
_FIXED = 10  # bytes of a header before the extra field
_HAS_EXTRA = b"\x04"  # the flags, which are the fourth byte
_EXTRA = struct.Struct("<H2sHIQ")  # its length, our id, length of our data, length of the member, size of the file


def member(block: bytes, size: int) -> bytes:
    """Compresses one block of a file that has `size` bytes."""
    packed = gzip.compress(block, _LEVEL, mtime=0)
    extra = _EXTRA.pack(_EXTRA.size - 2, b"SW", _EXTRA.size - 6, len(packed) + _EXTRA.size, size)
    return packed[:3] + _HAS_EXTRA + packed[4:_FIXED] + extra + packed[_FIXED:]


class DecompressingReader(io.RawIOBase):
    """The uncompressed bytes of a file. A damaged file ends before the damaged block. Closing it closes `file`."""

    def __init__(self, file: io.FileIO) -> None:
        self._file = file
        self._starts = [0]  # offsets of the members that were found so far
        self._position = 0
        self._index, self._block = -1, b""
        _, self.size = self._header(0)

    def _header(self, offset: int) -> tuple[int, int]:
        """The length of a member and the size of the file. Zeros if no member starts here."""
        extra = os.pread(self.fileno(), _EXTRA.size, offset + _FIXED).ljust(_EXTRA.size, b"\0")
        _, name, _, length, size = _EXTRA.unpack(extra)
        return (length, size) if name == b"SW" and length < 2 * BLOCK else (0, 0)

    def _unpack(self, index: int) -> bytes:
        while len(self._starts) < index + 2:
            length, _ = self._header(self._starts[-1])
            if not length:
                return b""
            self._starts.append(self._starts[-1] + length)
        start, end = self._starts[index : index + 2]
        try:
            return gzip.decompress(os.pread(self.fileno(), end - start, start))
        except gzip.BadGzipFile, EOFError, zlib.error:
            return b""

    def readinto(self, buffer: Any) -> int:
        index, offset = divmod(self._position, BLOCK)
        if index != self._index:
            self._index, self._block = index, self._unpack(index)
        data = self._block[offset : offset + min(len(buffer), max(0, self.size - self._position))]
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + (0, self._position, self.size)[whence]
        return self._position

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._file.fileno()

    def close(self) -> None:
        self._file.close()
        super().close()
