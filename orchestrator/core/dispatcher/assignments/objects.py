"""Serializes stored objects for the assignments of a node.

Revisions and networks have their own fields and kinds in the protocol. All other kinds are sent as
`AssignedObject.other`.
"""

from typing import Any

from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.store import Key, Snapshot, kinds


def wire_key(key: Key) -> wire.Key:
    """The key under which the node stores the object."""
    kind, id_ = key
    if kind is kinds.REVISION:
        return wire.revision_key(id_)
    if kind is kinds.NETWORK:
        return wire.network_key(id_)
    return wire.generic_object_key(kind.message, id_)


def serialize_stored_object(snapshot: Snapshot, key: Key) -> bytes:
    """The current object, serialized. If it no longer exists, this is its removal."""
    kind, id_ = key
    obj: Any = snapshot.get(kind, id_)
    if obj is None:
        return wire.removal_fragment(wire_key(key))
    if kind is kinds.REVISION:
        return wire.change_fragment(dispatcher.AssignedObject(revision=obj))
    if kind is kinds.NETWORK:
        return wire.change_fragment(dispatcher.AssignedObject(network=obj))
    return wire.generic_object_fragment(obj, memory_only=not kind.on_disk)
