"""Digests of assignments, so that a reconnecting agent gets only what changed.

A section is a part of the assignments that many nodes share: some peers, a network's content, or a large service.

An agent's hello has a digest of each section that it holds. The manager sends only the sections that differ. Both
sides compute digests from the serialized objects. If their versions serialize differently, the section is sent again.

A stored version number would not do: it could be wrong after an older release wrote the agent's file.
"""

import hashlib
import zlib
from collections.abc import Iterable

PEER_SECTIONS = 32  # a node that joins changes only one of them
MAX_SECTIONS = 1_000  # digests in one hello
MAX_WANTED = 1_000  # large services in one `Interest`


def peer_section(node_id: str) -> str:
    """The name of the section that has this peer. The section of a network has the network's id as its name."""
    return f"peers/{zlib.crc32(node_id.encode()) % PEER_SECTIONS}"


def digest(fragments: Iterable[bytes]) -> bytes:
    """The digest of a section. Each fragment is a serialized `Assignments` with one change and nothing else."""
    return hashlib.sha256(b"".join(sorted(fragments))).digest()[:16]
