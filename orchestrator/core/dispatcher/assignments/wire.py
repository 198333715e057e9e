"""Serializes *assignments*, the objects that a node's agent must hold, so that many sessions can share the bytes.

A changed endpoint is sent to every node on its network, so it is serialized only once. A *fragment* is one serialized
field of an `Assignments` message: a changed object, or the key of a removed one. A message to a node is a header
followed by fragments, wrapped as `ManagerMessage.assignments`. If the fragments exceed 3 MiB, they are split over several
messages, and all but the last have `more` set.

The generated protobuf classes can parse this output, and the tests compare the two.
"""

import zlib
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import NamedTuple

from google.protobuf.message import Message
from swarm.basics.packing import packed as packed_any
from swarm.network.mesh import MESH_KEY
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.store.collector import acyclic

CHUNK_BYTES = 3 << 20  # below the 4 MiB limit of a message, with room for the header

_CHANGE_TAG = b"\x2a"  # Assignments.changes = 5, length-delimited
_REMOVAL_TAG = b"\x32"  # Assignments.removals = 6, length-delimited
_KEPT_TAG = b"\x3a"  # Assignments.kept = 7, length-delimited
_PACKED_TAG = b"\x42"  # Assignments.packed = 8, length-delimited
_TASK_TAG = b"\x0a"  # AssignedObject.task = 1, length-delimited
_ENDPOINT_TAG = b"\x22"  # AssignedObject.endpoint = 4, length-delimited
_ASSIGNMENTS_TAG = b"\x12"  # ManagerMessage.assignments = 2, length-delimited


@acyclic
class Key(NamedTuple):
    """The kind and id of an object in a node's assignments. The id of an endpoint is `NETWORK/TASK`."""

    kind: int
    key: str


type Fragments = dict[Key, bytes]

MESH = Key(dispatcher.ASSIGNED_KIND_MESH, MESH_KEY)


def task_key(task_id: str) -> Key:
    return Key(dispatcher.ASSIGNED_KIND_TASK, task_id)


def revision_key(revision_id: str) -> Key:
    return Key(dispatcher.ASSIGNED_KIND_REVISION, revision_id)


def network_key(network_id: str) -> Key:
    return Key(dispatcher.ASSIGNED_KIND_NETWORK, network_id)


def endpoint_key(network_id: str, task_id: str) -> Key:
    return Key(dispatcher.ASSIGNED_KIND_ENDPOINT, f"{network_id}/{task_id}")


def service_key(network_id: str, service_id: str) -> Key:
    return Key(dispatcher.ASSIGNED_KIND_SERVICE, f"{network_id}/{service_id}")


def peer_key(node_id: str) -> Key:
    return Key(dispatcher.ASSIGNED_KIND_PEER, node_id)


def generic_object_key(type_: type[Message], id_: str) -> Key:
    """The key of an object whose type has no field of its own in `AssignedObject`."""
    return Key(dispatcher.ASSIGNED_KIND_OTHER, f"{type_.DESCRIPTOR.full_name}/{id_}")


def change_fragment(object_: dispatcher.AssignedObject) -> bytes:
    """Serializes a new or changed object as one field of an `Assignments` message."""
    return _encode_field(_CHANGE_TAG, object_.SerializeToString())


def generic_object_fragment(message: Message, *, memory_only: bool) -> bytes:
    """Serializes a new or changed object whose type has no field of its own in `AssignedObject`."""
    return change_fragment(dispatcher.AssignedObject(other=packed_any(message), memory_only=memory_only))


def task_fragment(task: types.Task) -> bytes:
    """Serializes a new or changed task. It is faster than `change_fragment`, because the task is not copied first."""
    return _encode_field(_CHANGE_TAG, _encode_field(_TASK_TAG, task.SerializeToString()))


def mesh_fragment(cluster: types.Cluster | None) -> bytes | None:
    """Serializes the settings of the WireGuard mesh that agents need. Returns None if the swarm has no mesh."""
    if cluster is None or not cluster.HasField("mesh"):
        return None
    whole = cluster.mesh
    mesh = types.Mesh(step=whole.step, path_mtu=whole.path_mtu, relay_id=whole.relay_id, cut_off=whole.cut_off)
    return change_fragment(dispatcher.AssignedObject(mesh=mesh))


def endpoint_fragment(endpoint: dispatcher.Endpoint) -> bytes:
    """Serializes a new or changed endpoint. It is faster than `change_fragment`, because the endpoint is not copied first."""
    return _encode_field(_CHANGE_TAG, _encode_field(_ENDPOINT_TAG, endpoint.SerializeToString()))


@lru_cache(maxsize=1024)
def kept_section_fragment(section: str) -> bytes:
    """The fragment that tells a node to keep a section (a named set of objects) that it holds already."""
    return _encode_field(_KEPT_TAG, section.encode())


def compress_fragments(fragments: Iterable[bytes]) -> list[bytes]:
    """Compresses the fragments of changed objects. Returns one fragment for each CHUNK_BYTES of input."""
    return [
        _encode_field(_PACKED_TAG, zlib.compress(b"".join(chunk), 1))
        for chunk in _split_by_size(fragments, CHUNK_BYTES)
    ]


def removal_fragment(key: Key) -> bytes:
    """Serializes the instruction to remove an object, as one field of an `Assignments` message."""
    body = dispatcher.AssignedKey(kind=dispatcher.AssignedKind.ValueType(key.kind), key=key.key).SerializeToString()
    return _encode_field(_REMOVAL_TAG, body)


def serialize_manager_messages(
    fragments: Iterable[bytes], *, epoch: int, index: int, complete: bool, chunk_bytes: int = CHUNK_BYTES
) -> Iterator[bytes]:
    """The serialized `ManagerMessage`s that carry `fragments`. There is always at least one."""
    chunks = _split_by_size(fragments, chunk_bytes)
    for chunk in chunks:
        yield _serialize_message(chunk, epoch, index, complete, more=chunk is not chunks[-1])


def _split_by_size(fragments: Iterable[bytes], limit: int) -> list[list[bytes]]:
    whole = list(fragments)
    if sum(map(len, whole)) <= limit:
        return [whole]
    chunks: list[list[bytes]] = [[]]
    size = 0
    for fragment in whole:
        if size and size + len(fragment) > limit:
            chunks.append([])
            size = 0
        chunks[-1].append(fragment)
        size += len(fragment)
    return chunks


def _serialize_message(fragments: list[bytes], epoch: int, index: int, complete: bool, *, more: bool) -> bytes:
    header = dispatcher.Assignments(epoch=epoch, index=index, complete=complete, more=more).SerializeToString()
    return _encode_field(_ASSIGNMENTS_TAG, b"".join((header, *fragments)))


def _encode_field(tag: bytes, body: bytes) -> bytes:
    return tag + _encode_varint(len(body)) + body


@lru_cache(maxsize=1024)
def _encode_varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
