"""Converts objects and their keys to and from the messages of the log and of Raft snapshots."""

from typing import Any, cast

from swarm.basics.packing import packed, unpacked
from swarm.v1 import store_pb2

from orchestrator.core.store.kinds import KINDS, Key, kind_of
from orchestrator.core.store.levels import NewerVersion
from orchestrator.core.store.objects import StoreObject, copy_of

# The kinds that have their own field in `StoredObject`. All others share the field `other`.
_FIELDS = frozenset(field.name for field in store_pb2.StoredObject.DESCRIPTOR.fields if field.name != "other")


def wrap(obj: StoreObject, stored: store_pb2.StoredObject | None = None) -> store_pb2.StoredObject:
    """Puts a copy of the object into a `StoredObject`, the message that can hold any kind. Fills in `stored` if it is given."""
    kind, message = kind_of(obj), cast("Any", obj)
    stored = store_pb2.StoredObject() if stored is None else stored
    if kind.name in _FIELDS:
        getattr(stored, kind.name).CopyFrom(message)
    else:
        stored.other.CopyFrom(packed(message))
    return stored


def unwrap_without_copy(stored: store_pb2.StoredObject) -> StoreObject:
    """The object in `stored`, without a copy. Copy it before you keep it: it may keep the whole message in memory.

    Raises NewerVersion if this program does not know the kind."""
    field = stored.WhichOneof("object")
    obj: Any = None
    if field == "other":
        obj = unpacked(stored.other)
    elif field is not None:
        obj = getattr(stored, field)
    if obj is None:
        what = stored.other.TypeName() if field == "other" else "an object"
        raise NewerVersion(f"the Raft log holds {what} of a kind that this version does not know; update this manager")
    return cast("StoreObject", obj)


def unwrap(stored: store_pb2.StoredObject) -> StoreObject:
    """A copy of the object in `stored`. Raises NewerVersion if this program does not know the kind."""
    return copy_of(unwrap_without_copy(stored))


def wrap_key(key: Key) -> store_pb2.ObjectKey:
    return store_pb2.ObjectKey(kind=key[0].name, id=key[1])


def unwrap_key(key: store_pb2.ObjectKey) -> Key:
    """The kind and the id in a stored key. Raises NewerVersion if this program does not know the kind."""
    kind = KINDS.get(key.kind)
    if kind is None:
        raise NewerVersion(f"the Raft log names an object of the unknown kind {key.kind!r}; update this manager")
    return kind, key.id
