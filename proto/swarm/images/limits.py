"""The size limit of uploaded archives. Nodes enforce it, and clients check it first if they know the size."""

from swarm.basics.errors import ResourceExhausted

MAX_ARCHIVE_BYTES = 16 << 30


def check_archive_size(size: int, limit: int = MAX_ARCHIVE_BYTES) -> None:
    """Raises ResourceExhausted if the archive is larger than the limit."""
    if size > limit:
        raise ResourceExhausted(f"the archive is larger than the {limit >> 20} MiB that are allowed")
