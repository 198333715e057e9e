"""Encodes the headers of a layer's archive. Pure.

`tarfile` takes longer for a header than it takes to read and hash a usual file. So it gets only the unusual ones.
"""

from __future__ import annotations

import struct
import tarfile

# POSIX's ustar header: name; mode, owner, group, size and time; checksum; type; magic and version.
_HEADER = struct.Struct("100s 48s 8s c 100x 8s 247x")
_NUMBERS, _NUMBERS_BYTES = b"%07o\0%07o\0%07o\0%011o\0%011o\0", 48
_FIXED_SUM = sum(b" " * 8 + tarfile.POSIX_MAGIC)  # the checksum counts itself as spaces


def encoded(header: tarfile.TarInfo) -> bytes:
    """The time must be in whole seconds, the owner a number, and the name of a directory must end with a slash."""
    numbers = _NUMBERS % (header.mode, header.uid, header.gid, header.size, int(header.mtime))
    is_plain = header.type in (tarfile.REGTYPE, tarfile.DIRTYPE) and header.name.isascii() and not header.pax_headers
    fits = len(header.name) <= tarfile.LENGTH_NAME and len(numbers) == _NUMBERS_BYTES and header.mtime >= 0
    if not is_plain or not fits:
        return header.tobuf(tarfile.PAX_FORMAT, "utf-8")
    name = header.name.encode()
    checksum = b"%06o\0 " % sum(name + numbers + header.type, _FIXED_SUM)
    return _HEADER.pack(name, numbers, checksum, header.type, tarfile.POSIX_MAGIC)
