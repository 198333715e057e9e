"""Layers of images travel in pieces. Each piece is one zstd frame, so the receiver can bound what it unpacks.

Import it late: zstd takes about 1 MiB.
"""

from __future__ import annotations

import sys

from swarm.errors import InvalidArgument

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

PIECE_BYTES = 1 << 20  # before compression


def compressed(piece: bytes, level: int | None = None) -> bytes:
    frame: bytes = zstd.compress(piece, level)
    return frame


def decompressed(frame: bytes) -> bytes:
    """Raises InvalidArgument."""
    decompressor = zstd.ZstdDecompressor()
    try:
        piece: bytes = decompressor.decompress(frame, PIECE_BYTES + 1)
    except zstd.ZstdError as error:
        raise InvalidArgument(f"a piece of a layer is damaged: {error}") from error
    if len(piece) > PIECE_BYTES or not decompressor.eof or decompressor.unused_data:
        raise InvalidArgument(f"a piece of a layer must be one zstd frame with at most {PIECE_BYTES >> 20} MiB")
    return piece
