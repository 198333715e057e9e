"""Serialises the whole store for a Raft snapshot, as a stream of bytes, and reads it back.

A stream is a sequence of frames. Each frame has 4 bytes of length (big endian) and a `SnapshotFrame`. The last frame says
how many objects there are. `load` accepts the stream in chunks of any size. Objects are ordered by kind and id, but the
entries of protobuf map fields have no fixed order, so equal states may give different bytes. Use the module `hashes` to
compare states.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import DecodeError
from swarm.basics.errors import InternalError
from swarm.v1.store_pb2 import RequestRecord, SnapshotFrame

from orchestrator.core.store import levels
from orchestrator.core.store.encoding import unwrap, unwrap_key, wrap, wrap_key
from orchestrator.core.store.kinds import KINDS, Key, Kind, kind_of
from orchestrator.core.store.objects import StoreObject
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.tables import Editor

# A frame with a single larger object may exceed this. Frames are small because the writer can pause only between frames, to
# leave time for the manager's other work.
FRAME_BYTES = 64 * 1024
_LENGTH = struct.Struct(">I")
_LONGEST_FRAME = 64 * 1024 * 1024  # a greater length means that the stream is damaged


@dataclass(frozen=True)
class AppliedRequest:
    """An applied API request, remembered so that a retry changes nothing: its log index, and the objects that it wrote."""

    request_id: str
    index: int
    written: tuple[Key, ...]


def dump(
    snapshot: Snapshot, requests: Sequence[AppliedRequest], events: Iterable[bytes] = (), audit: Iterable[bytes] = ()
) -> Iterator[bytes]:
    """Yields the snapshot as a stream of frames.

    `events` come from `EventHistory.serialized_after`, and `audit` comes from `AuditLog.serialized_records`."""
    level = levels.stored_level(snapshot.cluster)  # the release that the swarm came from must be able to read it
    frame, size, objects = SnapshotFrame(schema=level), 0, 0
    for obj in _objects_sorted_by_kind_and_id(snapshot):
        stored = wrap(obj)
        if size and size + stored.ByteSize() > FRAME_BYTES:
            yield _frame_bytes(frame)
            frame, size = SnapshotFrame(schema=level), 0
        frame.objects.append(stored)
        size += stored.ByteSize()
        objects += 1
    for request in requests:
        record = RequestRecord(request_id=request.request_id, index=request.index)
        record.written.extend(wrap_key(key) for key in request.written)
        if size and size + record.ByteSize() > FRAME_BYTES:
            yield _frame_bytes(frame)
            frame, size = SnapshotFrame(schema=level), 0
        frame.requests.append(record)
        size += record.ByteSize()
    for field, serialized in (("events", events), ("audit", audit)):
        for data in serialized:
            if size and size + len(data) > FRAME_BYTES:
                yield _frame_bytes(frame)
                frame, size = SnapshotFrame(schema=level), 0
            getattr(frame, field).append(data)
            size += len(data)
    frame.end.index, frame.end.objects, frame.end.requests = snapshot.index, objects, len(requests)
    yield _frame_bytes(frame)


def load(index: int, chunks: Iterable[bytes]) -> tuple[Snapshot, list[AppliedRequest], list[bytes], list[bytes]]:
    """Reads what `dump` wrote: the state, the requests, the events and the audit records.

    Raises InternalError if the stream is damaged, incomplete, or of a newer schema."""
    objects: list[StoreObject] = []
    requests: list[AppliedRequest] = []
    events: list[bytes] = []
    audit: list[bytes] = []
    for frame in _parse_frames(chunks):
        levels.check_level_is_readable(frame.schema, "the Raft snapshot")
        objects += [unwrap(stored) for stored in frame.objects]
        requests += [
            AppliedRequest(record.request_id, record.index, tuple(unwrap_key(key) for key in record.written))
            for record in frame.requests
        ]
        events += frame.events
        audit += frame.audit
        if frame.HasField("end"):
            if (frame.end.objects, frame.end.requests) != (len(objects), len(requests)):
                raise InternalError(
                    f"the Raft snapshot at index {index} is damaged: it has {len(objects)} of {frame.end.objects} objects "
                    f"and {len(requests)} of {frame.end.requests} requests"
                )
            snapshot = _build_snapshot(index, objects)
            levels.check_cluster_level_is_supported(snapshot.cluster)
            return snapshot, requests, events, audit
    raise InternalError(f"the Raft snapshot at index {index} is damaged: it ends early")


def _objects_sorted_by_kind_and_id(snapshot: Snapshot) -> Iterator[StoreObject]:
    for kind in KINDS.values():
        table = snapshot.table(kind)
        yield from (table[id_] for id_ in _sorted_in_pieces(table.ids()))


def _sorted_in_pieces(ids: Iterable[str]) -> Iterator[str]:
    """Like `sorted`, but in pieces: sorting a hundred thousand ids at once would block every other thread."""
    pieces: dict[str, list[str]] = {}
    for id_ in ids:
        pieces.setdefault(id_[:2], []).append(id_)
    for start in sorted(pieces):
        yield from sorted(pieces[start])


def _frame_bytes(frame: SnapshotFrame) -> bytes:
    data = frame.SerializeToString()
    return _LENGTH.pack(len(data)) + data


def _parse_frames(chunks: Iterable[bytes]) -> Iterator[SnapshotFrame]:
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        while len(buffer) >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer)
            if length > _LONGEST_FRAME:
                raise InternalError(
                    f"the Raft snapshot is damaged: one of its parts claims an impossible size of {length} bytes"
                )
            end = _LENGTH.size + length
            if len(buffer) < end:
                break
            data = bytes(buffer[_LENGTH.size : end])
            del buffer[:end]
            try:
                yield SnapshotFrame.FromString(data)
            except DecodeError as error:
                raise InternalError("the Raft snapshot is damaged: one of its parts cannot be parsed") from error


def _build_snapshot(index: int, objects: Sequence[StoreObject]) -> Snapshot:
    empty = Snapshot()
    editors: dict[Kind[Any], Editor[Any]] = {kind: empty.table(kind).edit() for kind in KINDS.values()}
    # Slots list their tasks oldest first, so add the objects in the order of their creation.
    for obj in sorted(objects, key=lambda obj: (obj.meta.created_index, obj.id)):
        editors[kind_of(obj)].put(obj)
    return Snapshot(index, {kind: editor.finish() for kind, editor in editors.items()})
