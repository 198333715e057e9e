"""Layers and build contexts travel in pieces. Each piece is one zstd frame, so the receiver can bound what it unpacks.

Import it late: zstd takes about 1 MiB.
"""

from compression import zstd

from swarm.basics.errors import InvalidArgument

PIECE_BYTES = 1 << 20  # before compression


def compressed(piece: bytes, level: int | None = None) -> bytes:
    frame: bytes = zstd.compress(piece, level)
    return frame


def decompressed(frame: bytes, subject: str = "a layer", max_bytes: int = PIECE_BYTES) -> bytes:
    """A piece of `subject`. Raises InvalidArgument."""
    decompressor = zstd.ZstdDecompressor()
    try:
        piece: bytes = decompressor.decompress(frame, max_bytes + 1)
    except zstd.ZstdError as error:
        raise InvalidArgument(f"a piece of {subject} is damaged: {error}") from error
    if len(piece) > max_bytes or not decompressor.eof or decompressor.unused_data:
        raise InvalidArgument(f"a piece of {subject} must be one zstd frame with at most {max_bytes >> 20} MiB")
    return piece
