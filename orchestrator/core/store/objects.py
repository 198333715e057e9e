"""The interface of all stored objects.

Objects are the protobuf messages of `types.proto`. All readers share the objects of a snapshot, so never change them in
place. Use `copy_of` and change the copy.
"""

from __future__ import annotations

from typing import Protocol, TypeVar

from swarm.v1.types_pb2 import Meta


class StoreObject(Protocol):
    """A message that the store can hold. Most kinds also have a `spec` with the user's `name` and `labels`."""

    @property
    def id(self) -> str: ...

    @property
    def meta(self) -> Meta: ...


ObjectT = TypeVar("ObjectT", bound=StoreObject)


def copy_of(obj: ObjectT) -> ObjectT:
    """A copy that the caller may change."""
    copy: ObjectT = obj.__deepcopy__(None)  # type: ignore[attr-defined]  # a third quicker than `CopyFrom`
    return copy
