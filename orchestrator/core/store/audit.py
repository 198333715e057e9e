"""Keeps the audit log, and derives its records from the changes that users make.

The log is part of the replicated state, like the events. So a change and its record are stored together or not at all, and
new managers and backups get the log with their Raft snapshot.

A *release* is a numbered state of a whole stack, and a *rehearsal* tries one on a clone of the stack.
A *feature level* is a version of the format of the Raft log.
"""

import threading
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from itertools import takewhile
from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.audit.methods import CHANGE
from swarm.audit.queue import cut, share_of, shortened
from swarm.basics.names import some_of
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.store_pb2 import Command
from swarm.v1.types_pb2 import UPDATE_STATE_ROLLBACK_STARTED, Service

from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import ObjectChange, Snapshot
from orchestrator.core.store.tables import node_name

CHANGE_BYTES, OTHER_BYTES = 4 << 20, 512 << 10  # limits for change records, and for each other group
MAX_FIELDS = 8  # named in one record
STACK_SETTINGS = 9  # the feature level from which they have records; all managers must derive the same ones
SERVICE_VERBS = 11  # the level from which a stop, a start, a promotion and a rollback are no "service update"
# Changes of these kinds get no record, because users change them only through other objects.
_IMPLIED = (
    kinds.REVISION,
    kinds.RELEASE_FILE,
    kinds.SERVICE_LOGINS,
    kinds.TASK,
    kinds.CREDENTIAL,
    kinds.VERIFIED_IMAGE,
)


class AuditLog:
    """The audit records of the swarm. All methods are safe on any thread. Records are kept serialised, which saves memory."""

    def __init__(self, records: Iterable[bytes] = ()) -> None:
        """Starts with `records`, which are what `serialized_records` returned."""
        self._shares: defaultdict[str, deque[tuple[int, bytes]]] = defaultdict(deque)
        self._bytes: Counter[str] = Counter()
        self._newest = 0
        self._lock = threading.Lock()
        for data in records:
            self._store_record_and_trim_group(AuditRecord.FromString(data))

    def add(self, records: Iterable[AuditRecord]) -> None:
        for record in records:
            record.number = self._newest + 1
            self._store_record_and_trim_group(record)

    def _store_record_and_trim_group(self, record: AuditRecord) -> None:
        """Adds a record to its group, and drops the group's oldest records while the group exceeds its size limit.

        Each type of record is a group, but records from nodes and refusals of anonymous callers have their own (`share_of`).
        """
        share, data = share_of(record), record.SerializeToString(deterministic=True)
        with self._lock:
            self._newest = record.number
            self._shares[share].append((record.number, data))
            self._bytes[share] += len(data)
            while self._bytes[share] > (CHANGE_BYTES if share == CHANGE else OTHER_BYTES):
                self._bytes[share] -= len(self._shares[share].popleft()[1])

    def changes_since(self, at: Timestamp) -> list[AuditRecord]:
        """The records of changes from the time `at` on, the oldest first."""
        with self._lock:
            kept = list(self._shares[CHANGE])
        records = (AuditRecord.FromString(data) for _, data in reversed(kept))
        return list(takewhile(lambda each: each.at.ToNanoseconds() >= at.ToNanoseconds(), records))[::-1]

    def serialized_records(self) -> list[bytes]:
        """The serialised records, the oldest first."""
        with self._lock:
            kept = [each for share in self._shares.values() for each in share]
        return [data for _, data in sorted(kept)]


def audit_records_of(changes: Sequence[ObjectChange], entry: Command) -> Iterator[AuditRecord]:
    """Yields a record for each object that a user changed in a log entry. A record names the changed fields, never their
    values."""
    described = (_audit_fields_of_change(change, entry.schema) for change in changes if is_audited_kind(change.kind))
    for action, target, detail in dict.fromkeys(filter(None, described)):  # a secret is removed with all its versions
        record = shortened(AuditRecord(type=CHANGE, actor=entry.actor, action=action, target=target, detail=detail))
        record.MergeFrom(AuditRecord(at=entry.at, count=1))
        yield record


def with_target_name(snapshot: Snapshot, record: AuditRecord) -> AuditRecord:
    """The record with the object's name as its target, if the target is an id.

    Clients send ids, but users search the log by name."""
    for kind in filter(is_audited_kind, kinds.KINDS.values()):
        if (found := snapshot.get(kind, record.target)) is not None:
            named = deepcopy(record)
            named.target = cut(_target_name(kind, None, found))
            return named
    return record


def is_audited_kind(kind: kinds.Kind[Any]) -> bool:
    """Whether changes of this kind get audit records. Kinds that users change only through other objects get none."""
    return kind not in _IMPLIED


def _audit_fields_of_change(change: ObjectChange, level: int) -> tuple[str, str, str] | None:
    """The action, target and detail of a change's audit record, or None if it gets none. `level` is the feature level."""
    kind = change.kind
    old: Any = change.old
    new: Any = change.new
    if kind is kinds.RELEASE:
        return _audit_fields_of_new_release(new) if old is None else None
    noun = "swarm" if kind is kinds.CLUSTER else kind.name.replace("_", "-")
    name = _target_name(kind, old, new)
    if new is None or getattr(new, "removing", False):
        return f"{noun} remove", name, ""
    if kind is kinds.STACK:
        return _audit_fields_of_stack_change(old or stacks.Stack(), new) if level >= STACK_SETTINGS else None
    if old is None:
        is_version = kind.versioned and new.number > 1
        return (f"{noun} update", name, f"version {new.number}") if is_version else (f"{noun} create", name, "")
    fields = [path for path in _changed_field_paths(old, new) if not path.startswith(("meta.", "previous_spec"))]
    settings = [path.removeprefix("spec.") for path in fields if path.startswith("spec.")]
    if kind is kinds.SERVICE and level >= SERVICE_VERBS:
        verb, settings = _service_verb_and_fields(old, new, settings or fields)
        return f"service {verb}", name, some_of(settings, MAX_FIELDS)
    return f"{noun} update", name, some_of(settings or fields, MAX_FIELDS)


def _service_verb_and_fields(old: Service, new: Service, fields: list[str]) -> tuple[str, list[str]]:
    """The verb of the command that makes this change, such as `stop` or `rollback`, and the fields for its audit record."""
    if old.spec == new.spec and old.stopped != new.stopped:
        return "stop" if new.stopped else "start", []
    if old.spec == new.spec and old.canary != new.canary:
        return "update" if new.HasField("canary") else "rollback", ["canary"]
    if old.revision_id == new.revision_id:
        return "update", fields
    if new.revision_id == old.canary.revision_id:
        return "promote", fields
    return "rollback" if new.update_status.state == UPDATE_STATE_ROLLBACK_STARTED else "update", fields


def _audit_fields_of_stack_change(old: stacks.Stack, new: stacks.Stack) -> tuple[str, str, str] | None:
    """The action, target and detail for a change of a stack's release policy or scheduled rehearsal. Otherwise None."""
    settings = {"x-release": old.policy != new.policy, "scheduled rehearsal": old.scheduled != new.scheduled}
    changed = [name for name, differs in settings.items() if differs]
    return ("stack update", new.spec.name, ", ".join(changed)) if changed else None


def _audit_fields_of_new_release(release: stacks.Release) -> tuple[str, str, str] | None:
    """The action, target and detail for a new release. None if it only records services that were changed directly."""
    if release.source == stacks.RELEASE_SOURCE_ADOPTED:
        return None
    if release.HasField("rehearsal"):
        return "stack rehearse", release.stack, f"rehearsal {release.number}"
    if release.source == stacks.RELEASE_SOURCE_DEPLOY or not release.restores:
        return "stack deploy", release.stack, f"release {release.number}"
    automatic = "automatically " if release.source == stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK else ""
    return "stack rollback", release.stack, f"release {release.number}, {automatic}back to {release.restores}"


def _target_name(kind: kinds.Kind[Any], old: Any, new: Any) -> str:
    obj = new or old
    if kind is kinds.NODE:
        return node_name(obj)
    if kind is kinds.IMAGE:
        return ", ".join(sorted({each.name for image in (old, new) if image for each in image.names})) or str(obj.id)
    return str(obj.spec.name if hasattr(obj, "spec") else obj.id)


def _changed_field_paths(old: Any, new: Any) -> Iterator[str]:
    """The paths of the fields that differ, such as `spec.task.container.env`.

    A path ends at a list or a map, because the keys of a map are text that users wrote.
    """
    for field in new.DESCRIPTOR.fields:
        before, after = getattr(old, field.name), getattr(new, field.name)
        if before == after and not (field.has_presence and old.HasField(field.name) != new.HasField(field.name)):
            continue
        is_ours = field.message_type and field.message_type.file.package == "swarm.v1" and not field.is_repeated
        inner = [f"{field.name}.{path}" for path in _changed_field_paths(before, after)] if is_ours else []
        yield from inner or [field.name]
