"""The changes that a transaction can commit.

`Create`, `Update` and `Remove` concern whole objects. `SetTaskStatus` and `SetDesiredState` each change one part of a task:
agents report the status, and controllers set the desired state. Neither state can return to an earlier one, so they
need no version check, and a status report never makes a controller's transaction fail.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from swarm.v1 import store_pb2
from swarm.v1.types_pb2 import Task, TaskState, TaskStatus

from orchestrator.core.store import kinds
from orchestrator.core.store.collector import acyclic
from orchestrator.core.store.encoding import unwrap_key, unwrap_without_copy, wrap, wrap_key
from orchestrator.core.store.kinds import Key, Kind, key_of
from orchestrator.core.store.levels import NewerVersion
from orchestrator.core.store.objects import StoreObject, copy_of

_FRAMING = 16  # bytes of tags and lengths around a change, at most


@acyclic
@dataclass(frozen=True, slots=True)
class Create:
    """Adds an object. Fails if its id or its unique name exists already."""

    object: StoreObject


@acyclic
@dataclass(frozen=True, slots=True)
class Update:
    """Replaces the object with the same id. Fails if the stored version differs from `object.meta.version`."""

    object: StoreObject


@dataclass(frozen=True, slots=True)
class Remove:
    """Removes an object, if it still exists. Fails if `version` is given and the stored version differs."""

    kind: Kind[Any]
    id: str
    version: int = 0


@acyclic
@dataclass(frozen=True, slots=True)
class SetTaskStatus:
    """Sets the observed status of a task. Ignored if it would move the state back, or if the task is gone or has ended."""

    task_id: str
    status: TaskStatus


@acyclic
@dataclass(frozen=True, slots=True)
class SetDesiredState:
    """Sets the desired state of a task: READY → RUNNING → SHUTDOWN → REMOVE. Ignored if it would move back."""

    task_id: str
    state: TaskState.ValueType


Change = Create | Update | Remove | SetTaskStatus | SetDesiredState


def key_of_change(change: Change) -> Key:
    if isinstance(change, (Create, Update)):
        return key_of(change.object)
    return (change.kind, change.id) if isinstance(change, Remove) else (kinds.TASK, change.task_id)


def to_action(change: Change, action: store_pb2.Action | None = None) -> store_pb2.Action:
    """Encodes the change as an `Action`, its protobuf form in the log. Fills in `action` if one is given."""
    action = store_pb2.Action() if action is None else action
    if isinstance(change, Create):
        wrap(change.object, action.create)
    elif isinstance(change, Update):
        wrap(change.object, action.update)
    elif isinstance(change, Remove):
        action.remove.key.CopyFrom(wrap_key((change.kind, change.id)))
        action.remove.version = change.version
    elif isinstance(change, SetTaskStatus):
        action.set_status.task_id = change.task_id
        action.set_status.status.CopyFrom(change.status)
    else:
        action.set_desired.task_id, action.set_desired.desired_state = change.task_id, change.state
    return action


def from_action(action: store_pb2.Action) -> Change:
    """Decodes an `Action`. The change shares its messages with `action`, so copy them to keep them.

    Raises NewerVersion if this program does not know the kind of action."""
    match action.WhichOneof("action"):
        case "create":
            return Create(unwrap_without_copy(action.create))
        case "update":
            return Update(unwrap_without_copy(action.update))
        case "remove":
            kind, id_ = unwrap_key(action.remove.key)
            return Remove(kind, id_, action.remove.version)
        case "set_status":
            return SetTaskStatus(action.set_status.task_id, action.set_status.status)
        case "set_desired":
            return SetDesiredState(action.set_desired.task_id, action.set_desired.desired_state)
    raise NewerVersion("the Raft log holds a change of a kind that this version does not know; update this manager")


def merge_changes(changes: Iterable[Change]) -> list[Change]:
    """Merges all changes of the same object into one. Only a task's status and its desired state stay separate changes.

    This combines the decisions of successive steps, each taken on a provisional snapshot (`Snapshot.with_changes`). For
    example, a task that was created, allocated and assigned becomes one `Create`. Objects keep the order in which they first
    occur.
    """
    merged: dict[Key, list[Change]] = {}
    for change in changes:
        key = key_of_change(change)
        merged[key] = _merge_with_earlier_changes(merged[key], change) if key in merged else [change]
    return [change for group in merged.values() for change in group]


def _merge_with_earlier_changes(earlier: list[Change], change: Change) -> list[Change]:
    """The changes that have the same effect as the `earlier` changes of an object followed by `change`."""
    first = earlier[0] if earlier else None  # None if the object was created and removed again
    if isinstance(change, Update):  # it was read from the provisional snapshot, so it includes all earlier changes
        return [Create(change.object) if isinstance(first, Create) else change]
    match change:
        case Remove() if isinstance(first, Create):
            return []
        case Remove(kind, id_) if isinstance(first, Update):
            return [Remove(kind, id_, first.object.meta.version)]
        case SetTaskStatus() | SetDesiredState() if isinstance(first, Create | Update) and isinstance(
            first.object, Task
        ):
            task = copy_of(first.object)
            if isinstance(change, SetTaskStatus):
                task.status.CopyFrom(change.status)
            else:
                task.desired_state = max(task.desired_state, change.state)
            return [type(first)(task)]
        case SetTaskStatus() | SetDesiredState():  # replaces only a change of the same type
            return [other for other in earlier if type(other) is not type(change)] + [change]
    return [change]


def split_changes(changes: Sequence[Change], limit_bytes: int) -> Iterator[list[Change]]:
    """Splits `changes` into groups whose log entries stay below `limit_bytes`, in order.

    Each group becomes its own transaction, so later groups may be lost. Use this only if the caller notices
    missing changes, and makes them again.
    """
    group: list[Change] = []
    size = 0
    for change in changes:
        cost = _max_encoded_bytes(change)
        if group and size + cost > limit_bytes:
            yield group
            group, size = [], 0
        group.append(change)
        size += cost
    if group:
        yield group


def _max_encoded_bytes(change: Change) -> int:
    """An upper bound for the bytes that the change adds to a log entry."""
    if isinstance(change, SetTaskStatus):
        return change.status.ByteSize() + len(change.task_id) + _FRAMING
    if isinstance(change, Create | Update) and isinstance(change.object, Task):
        return change.object.ByteSize() + _FRAMING
    return to_action(change).ByteSize() + _FRAMING
