"""Removes the debugging sections of a 64-bit little-endian ELF file, as `strip --strip-debug` does. Pure.

They are three quarters of Python's binaries. The client may have no `strip`, or none for the server's processor.
"""

import struct
from typing import NamedTuple

MAGIC = b"\x7fELF"
_SECTION = struct.Struct("<IIQQQQ24s")
_SEGMENT = struct.Struct("<8xQ16xQ")  # its offset and its size in the file
_TABLES_AT, _SECTION_TABLE_AT, _COUNTS_AT = 32, 40, 54  # places in the file's header
_IS_LOADED = 2
_ALIGNMENT = 8


class _Section(NamedTuple):
    name_at: int
    kind: int
    flags: int
    address: int
    offset: int
    size: int
    rest: bytes


def without_debugging(data: bytes) -> bytes:
    """Empties those sections, so that all others keep their numbers. The symbols stay, for profilers."""
    segments_at, sections_at = struct.unpack_from("<QQ", data, _TABLES_AT)
    segment_size, segment_count, _, section_count, names_index = struct.unpack_from("<5H", data, _COUNTS_AT)
    loaded = max(sum(_SEGMENT.unpack_from(data, segments_at + index * segment_size)) for index in range(segment_count))
    table = data[sections_at : sections_at + section_count * _SECTION.size]
    sections = [_Section(*fields) for fields in _SECTION.iter_unpack(table)]
    names_at = sections[names_index].offset
    kept = bytearray(data[:loaded])
    for index, section in enumerate(sections):
        if section.offset >= loaded and not section.flags & _IS_LOADED:
            size = 0 if data.startswith(b".debug_", names_at + section.name_at) else section.size
            kept += bytes(-len(kept) % _ALIGNMENT)
            sections[index] = section._replace(offset=len(kept), size=size)
            kept += data[section.offset : section.offset + size]
    kept += bytes(-len(kept) % _ALIGNMENT)
    struct.pack_into("<Q", kept, _SECTION_TABLE_AT, len(kept))
    return bytes(kept) + b"".join(_SECTION.pack(*section) for section in sections)
