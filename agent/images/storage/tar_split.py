"""Writes the file from which the store rebuilds a layer's archive. `layer_archives` describes and reads it."""

import gzip
import io
import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

FILE_ENTRY, RAW_ENTRY = 1, 2  # the types of lines


class TarSplit:
    """Takes the parts of an archive in their order."""

    def __init__(self, lines: IO[bytes]) -> None:
        self._lines = lines
        self._position = 0

    def raw(self, data: bytes) -> None:
        """Adds an entry for headers or padding."""
        self._add(RAW_ENTRY, b'"payload":"%s"' % b64encode(data))

    def member(self, name: bytes, size: int = 0, crc: int = 0) -> None:
        """Adds an entry that stands for the content after a header. `crc` is its `crc64`."""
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
    """Opens a compressed tar-split file for writing. Blocks. Raises OSError."""
    with gzip.GzipFile(path, "wb", compresslevel=1) as packed, io.BufferedWriter(packed, 1 << 18) as lines:
        yield TarSplit(lines)


def crc64(data: bytes, crc: int = 0) -> int:
    """Continues the checksum that buildah checks when it pushes a file."""
    import fastcrc  # not all nodes need it

    return fastcrc.crc64.go_iso(data, crc)
