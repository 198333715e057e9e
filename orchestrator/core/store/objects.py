"""The interface of all stored objects.

Objects are the protobuf messages of `types.proto`. All readers share the objects of a snapshot, so never change them in
place. Use `copy_of` and change the copy.
"""

from typing import Protocol

from swarm.v1.types_pb2 import Meta


class StoreObject(Protocol):
    """A message that the store can hold. Most kinds also have a `spec` with the user's `name` and `labels`."""

    @property
    def id(self) -> str: ...

    @property
    def meta(self) -> Meta: ...


def copy_of[ObjectT: StoreObject](obj: ObjectT) -> ObjectT:
    """A copy that the caller may change."""
    copy: ObjectT = obj.__deepcopy__(None)  # type: ignore[attr-defined]  # a third quicker than `CopyFrom`
    return copy
