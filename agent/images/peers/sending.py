"""Reads a stored layer for a peer that takes it file by file. The generators block, and raise InternalError for damage.

The layer's tar-split has the headers and checksums, so only the files that the peer asks for are read. Nothing is hashed here:
if the result does not match, the peer asks for the whole archive, which `layer_archives` checks.
"""

from collections.abc import Generator, Iterable

from swarm.v1.image_peers_pb2 import LayerEntries

from agent.images.storage import layer_archives
from agent.images.storage.layer_archives import PIECE_BYTES, ArchiveMember
from agent.images.storage.layers import Layers

BATCH_BYTES = PIECE_BYTES * 3 // 4  # of headers; the rest of a frame is for the other fields and the last entry


def batches(layers: Layers, diff_id: str) -> Generator[tuple[bytes, list[ArchiveMember]]]:
    """Yields serialized `LayerEntries`, each with the files that it describes."""
    members: list[ArchiveMember] = []
    batch, size = LayerEntries(), 0
    with layer_archives.reading(layers, diff_id) as layer:
        for header, member in layer_archives.headers(layers.tar_split(layer)):
            if size >= BATCH_BYTES:
                yield batch.SerializeToString(), members
                batch, members, size = LayerEntries(), [], 0
            batch.entries.add(header=header, size=member.size, crc=member.crc)
            members.append(member)
            size += len(header)
    yield batch.SerializeToString(), members


def contents(layers: Layers, diff_id: str, members: Iterable[ArchiveMember], skipped: int) -> Generator[bytes]:
    """Yields the joined contents of the files in pieces, without the `skipped` bytes of the first one."""
    with layer_archives.reading(layers, diff_id) as layer:
        yield from layer_archives.in_pieces(layer_archives.filled(members, layers.own_files(layer), skipped))
