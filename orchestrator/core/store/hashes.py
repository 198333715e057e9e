"""Hashes of the store's objects, one for each kind (such as services), for comparing the states of managers. Pure.

A kind's hash is the XOR of those of its objects. So the order does not matter, and the XOR of two managers' hashes stays the
same as long as only objects change on which they agree. Two followers can therefore be compared by comparing each with the
leader, even at different indexes of the Raft log.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Any

import google.protobuf
from swarm.version import VERSION

from orchestrator.core.store.kinds import KINDS
from orchestrator.core.store.snapshot import Snapshot

# Other versions may write the same object as other bytes, for example if they do not know one of its fields.
METHOD = f"{VERSION} with protobuf {google.protobuf.__version__}"

type Difference = frozenset[tuple[str, int]]  # the kinds that differ, each with the XOR of both hashes


def hashes_by_kind(snapshot: Snapshot) -> dict[str, int]:
    """A hash of 64 bits for each kind, by its name. It reads every object, so it also notices one that was changed in place."""
    hashes = dict.fromkeys(KINDS, 0)
    obj: Any
    for name, kind in KINDS.items():
        for obj in snapshot.table(kind):
            hashes[name] ^= int.from_bytes(sha256(obj.SerializeToString(deterministic=True)).digest()[:8])
    return hashes


def differing_kinds(one: Mapping[str, int], other: Mapping[str, int]) -> Difference:
    """The kinds whose hashes differ between two managers, each with the XOR of the two hashes."""
    return frozenset((name, own ^ other.get(name, 0)) for name, own in one.items() if own != other.get(name, 0))
