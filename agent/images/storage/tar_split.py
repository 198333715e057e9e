"""Writes the file from which the store rebuilds a layer's archive. `layer_archives` describes and reads it."""

from __future__ import annotations

import gzip
import io
import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

FILE_ENTRY, RAW_ENTRY = 1, 2  # the types of lines
_ONES = (1 << 64) - 1


class TarSplit:
    """Takes the parts of an archive in their order."""

    def __init__(self, lines: IO[bytes]) -> None:
        self._lines = lines
        self._position = 0

    def raw(self, data: bytes) -> None:
        """Headers and padding."""
        self._add(RAW_ENTRY, b'"payload":"%s"' % b64encode(data))

    def member(self, name: bytes, size: int = 0, crc: int = 0) -> None:
        """Stands for the content after a header. `crc` is its `crc64`."""
        try:
            named = b'"name":%s' % json.dumps(name.decode()).encode()
        except UnicodeDecodeError:
            named = b'"name_raw":"%s"' % b64encode(name)
        content = b'"size":%d,"payload":"%s"' % (size, b64encode(crc.to_bytes(8))) if size else b'"payload":null'
        self._add(FILE_ENTRY, b"%s,%s" % (named, content))

    def _add(self, type_: int, fields: bytes) -> None:
        self._lines.write(b'{"type":%d,%s,"position":%d}\n' % (type_, fields, self._position))
        self._position += 1


@contextmanager
def writing(path: Path) -> Iterator[TarSplit]:
    """Blocks. Raises OSError."""
    with gzip.GzipFile(path, "wb", compresslevel=1) as packed, io.BufferedWriter(packed, 1 << 18) as lines:
        yield TarSplit(lines)


def crc64(data: bytes, crc: int = 0) -> int:
    """Continues a CRC-64/GO-ISO, which buildah checks when it pushes a file. Python's library lacks it.

    The data is one polynomial, whose highest power is the lowest bit. Modulo the generator, y^64 = (y + 1)(y^3 + 1) for
    y = x, x^2, x^4 and so on. Each round uses this to fold the front of the data onto the rest.
    """
    value, bits = int.from_bytes(data, "little") ^ crc ^ _ONES, 8 * len(data) + 64
    while bits > 64:
        step = 1 << ((bits - 1).bit_length() - 7)  # y = x^step
        cut = min(bits - 64 * step, 60 * step)
        front = value & ((1 << cut) - 1)
        front ^= front << step
        front ^= front << 3 * step
        value, bits = (value >> cut) ^ (front << (60 * step - cut)), bits - cut
    return value ^ _ONES
