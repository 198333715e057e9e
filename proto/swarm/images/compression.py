"""Recognizes compressed layers and archives by their first bytes."""

import bz2
import gzip
import lzma
import zlib
from collections.abc import Callable, Mapping
from compression import zstd
from typing import IO, Any

DAMAGED = (EOFError, gzip.BadGzipFile, zlib.error, lzma.LZMAError, zstd.ZstdError)  # what reading may raise
type Formats = Mapping[bytes, Callable[[IO[bytes]], Any]]  # by their first bytes
GZIP = b"\x1f\x8b\x08"
# These need little memory, whatever the file says. A file in xz can demand gigabytes, so no daemon reads one.
BOUNDED: Formats = {GZIP: gzip.open, b"\x28\xb5\x2f\xfd": zstd.open, b"BZh91AY&SY": bz2.open}
XZ = b"\xfd7zXZ\x00"
EVERY: Formats = {**BOUNDED, XZ: lzma.open}


def uncompressed(stream: IO[bytes], formats: Formats) -> IO[bytes]:
    """Reads a seekable stream from its start. Returns the stream itself if it has none of these formats."""
    stream.seek(0)
    beginning = stream.read(16)
    stream.seek(0)
    return next((opened(stream) for magic, opened in formats.items() if beginning.startswith(magic)), stream)
