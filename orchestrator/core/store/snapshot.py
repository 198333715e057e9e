"""The whole state at one index of the log, and how to apply changes to it.

A `Snapshot` never changes. `apply_changes` makes the next one. It is deterministic, and it applies all changes or none. It
has two callers:

* The store applies committed entries. A `Stamp` then sets the versions and times of the written objects.
* `Snapshot.with_changes` builds a provisional state, so that one decision can build on another before both are committed.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, cast

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import AlreadyExists, Conflict
from swarm.basics.names import PREDEFINED_NETWORKS
from swarm.rules.task_causes import is_silent
from swarm.v1.types_pb2 import (
    NODE_STATE_DOWN,
    TASK_STATE_ORPHANED,
    TASK_STATE_REJECTED,
    Cluster,
    Meta,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
)

from orchestrator.core.store import kinds
from orchestrator.core.store.changes import Change, Create, Remove, SetTaskStatus, Update
from orchestrator.core.store.collector import acyclic
from orchestrator.core.store.kinds import Key, Kind, key_of, kind_of
from orchestrator.core.store.objects import StoreObject, copy_of
from orchestrator.core.store.releases import ReleaseTable
from orchestrator.core.store.service_table import RevisionTable, ServiceTable
from orchestrator.core.store.states import is_final
from orchestrator.core.store.tables import Editor, NetworkTable, NodeTable, Table, VolumeTable
from orchestrator.core.store.task_table import TaskTable
from orchestrator.core.store.teams import TeamTable


class Snapshot:
    """An immutable view of all objects in the store, as they are after the log entry `index`."""

    __slots__ = (
        "__weakref__",
        "_tables",
        "cluster",
        "index",
        "networks",
        "nodes",
        "revisions",
        "services",
        "tasks",
        "volumes",
    )

    def __init__(self, index: int = 0, tables: Mapping[Kind[Any], Table[Any]] | None = None) -> None:
        self.index: Final = index
        self._tables: Final = {} if tables is None else tables  # a kind without objects may be missing
        # Shorthands for the most used tables. For other kinds use, for example, `snapshot.table(kinds.SECRET)`.
        table: Callable[[Kind[Any]], Any] = self.table
        self.cluster: Final[Cluster | None] = next(iter(table(kinds.CLUSTER)), None)  # None if the store is new
        self.nodes: Final[NodeTable] = table(kinds.NODE)
        self.services: Final[ServiceTable] = table(kinds.SERVICE)
        self.revisions: Final[RevisionTable] = table(kinds.REVISION)
        self.tasks: Final[TaskTable] = table(kinds.TASK)
        self.networks: Final[NetworkTable] = table(kinds.NETWORK)
        self.volumes: Final[VolumeTable] = table(kinds.VOLUME)

    @property
    def releases(self) -> ReleaseTable:
        return cast(ReleaseTable, self.table(kinds.RELEASE))

    @property
    def teams(self) -> TeamTable:
        return cast(TeamTable, self.table(kinds.TEAM))

    def table[ObjectT: StoreObject](self, kind: Kind[ObjectT]) -> Table[ObjectT]:
        """The objects of one kind."""
        found = self._tables.get(kind)
        return kind.table() if found is None else found

    def get[ObjectT: StoreObject](self, kind: Kind[ObjectT], id_: str) -> ObjectT | None:
        """The object of that kind and id, or None."""
        return self.table(kind).get(id_)

    def specs_of(self, service: Service) -> list[ServiceSpec]:
        """The specs from which the service gets new tasks: its own, and the new one that a canary deployment is trying."""
        canary = self.revisions.get(service.canary.revision_id)
        return [service.spec] if canary is None else [service.spec, canary.spec]

    def tasks_except_on_silent_nodes(self, service_id: str) -> list[Task]:
        """The tasks of a service, except those on nodes that are down because their heartbeats stopped.

        Tasks on those nodes may not be marked for shutdown yet, but their status may be long outdated."""
        silent = {id_ for id_ in self.nodes.ids_in_state(NODE_STATE_DOWN) if is_silent(self.nodes[id_])}
        return [task for task in self.tasks.of_service(service_id) if task.node_id not in silent]

    def describe_missing_object(self, task: TaskSpec) -> str:
        """The first missing object that a stored task spec refers to, for example `secret "key"`. Empty if none is missing."""
        if any(used.network not in self.networks and used.network not in PREDEFINED_NETWORKS for used in task.networks):
            return "a network"
        gone = (
            f'{kind.name} "{used.name}"'
            for kind, used in kinds.references_in_task_spec(task)
            if self.get(kind, used.id) is None
        )
        return next(gone, "")

    def object_count(self) -> int:
        """The number of objects of all kinds."""
        return sum(map(len, self._tables.values()))

    def with_index(self, index: int) -> Snapshot:
        """A snapshot with the same objects at a later log index, for an entry that changed nothing."""
        return Snapshot(index, self._tables)

    def with_tables(self, index: int, tables: Mapping[Kind[Any], Table[Any]]) -> Snapshot:
        """The state at `index` after `tables` replaced the current tables of their kinds."""
        return Snapshot(index, {**self._tables, **tables})

    def with_changes(self, changes: Iterable[Change]) -> Snapshot:
        """The state that `changes` would lead to. Raises what `apply_changes` raises.

        The objects keep their versions and timestamps. So changes that are computed from the returned snapshot can be merged
        with `changes` into one transaction (`merge_changes`)."""
        return apply_changes(self, changes, None)[0]


@acyclic
class ObjectChange(NamedTuple):
    """One object before and after a change. `old` is None if it was created, `new` is None if it was removed."""

    kind: Kind[Any]
    id: str
    old: StoreObject | None
    new: StoreObject | None


@dataclass(frozen=True)
class Stamp:
    """The index of a committed entry and the time when the leader wrote it. Changed objects get them as version and time."""

    index: int
    at: Timestamp
    corrects_times: bool = True  # False in the entries of feature levels below 10


def apply_changes(
    snapshot: Snapshot, changes: Iterable[Change], stamp: Stamp | None
) -> tuple[Snapshot, Sequence[ObjectChange]]:
    """The next snapshot, and the changed objects in order.

    Raises Conflict if an object has changed since it was read, and AlreadyExists if a new object's id is taken. Also raises
    one of these errors if a change breaks a rule of its kind (`Kind.check`), for example because a name or address is taken."""
    draft = _SnapshotDraft(snapshot, stamp)
    for change in changes:
        draft.apply(change)
    return draft.finish(), draft.effects


class _SnapshotDraft:
    """Applies changes on top of a snapshot, one by one. `finish` returns the next snapshot."""

    def __init__(self, base: Snapshot, stamp: Stamp | None) -> None:
        self.base = base
        self.stamp = stamp
        self.editors: dict[Kind[Any], Editor[Any]] = {}
        self.effects: list[ObjectChange] = []
        self.created = Meta()  # made only once because an entry may create thousands of objects
        if stamp is not None:
            self.created = Meta(
                version=stamp.index, updated_at=stamp.at, created_index=stamp.index, created_at=stamp.at
            )

    def editor(self, kind: Kind[Any]) -> Editor[Any]:
        found = self.editors.get(kind)
        if found is None:
            found = self.editors[kind] = self.base.table(kind).edit()
        return found

    def get(self, key: Key) -> StoreObject | None:
        kind, id_ = key
        return self.editor(kind).get(id_)

    def apply(self, change: Change) -> None:
        if isinstance(change, Create):
            self._create(change.object)
        elif isinstance(change, Update):
            self._update(change.object)
        elif isinstance(change, Remove):
            self._remove((change.kind, change.id), change.version)
        elif (task := self.editor(kinds.TASK).get(change.task_id)) is None:
            return
        elif isinstance(change, SetTaskStatus):
            self._set_task_status_unless_stale(task, change.status)
        elif task.desired_state < change.state:
            wanted = copy_of(task)
            wanted.desired_state = change.state
            self._check_and_put(task, wanted)

    def _create(self, obj: StoreObject) -> None:
        key = key_of(obj)
        if self.get(key) is not None:
            raise AlreadyExists(f"{key[0].name} {obj.id} exists already")
        self._check_and_put(None, copy_of(obj) if self.stamp is not None else obj)

    def _update(self, obj: StoreObject) -> None:
        key = key_of(obj)
        old = self.get(key)
        if old is None:
            raise Conflict(f"{key[0].name} {obj.id} was removed in the meantime")
        if old.meta.version != obj.meta.version:
            raise Conflict(
                f"{key[0].name} {obj.id} changed in the meantime (version {old.meta.version}, not {obj.meta.version}); "
                "read it again and repeat"
            )
        self._check_and_put(old, copy_of(obj) if self.stamp is not None else obj)

    def _remove(self, key: Key, version: int) -> None:
        old = self.get(key)
        if old is None:
            return
        if version and old.meta.version != version:
            raise Conflict(f"{key[0].name} {key[1]} was not removed, because it changed in the meantime; try again")
        self.editor(key[0]).delete(key[1])
        self.effects.append(ObjectChange(key[0], key[1], old, None))

    def _set_task_status_unless_stale(self, task: Task, status: Any) -> None:
        """Stores a task's status, unless it is unchanged, would move the state back, or comes after the task has ended.

        An ended task can still become ORPHANED. If the agent reports the end of an ORPHANED task, only `stopped` is set.
        """
        before = task.status
        stored = before.state
        if stored == TASK_STATE_ORPHANED and is_final(status.state) and status.state <= TASK_STATE_REJECTED:
            # The node is back, and its agent confirms that the orphaned task has stopped. This frees its addresses.
            if before.stopped:
                return
            confirmed = copy_of(task)
            confirmed.status.stopped = True
            self._check_and_put(task, confirmed)
            return
        if status.state < stored or (is_final(stored) and status.state != TASK_STATE_ORPHANED):
            return
        moved = copy_of(task)
        report = moved.status
        report.CopyFrom(status)
        report.recorded_at.CopyFrom(before.recorded_at)
        report.stopped = before.stopped
        if status.state != stored or report != before:
            self._check_and_put(task, moved)

    def _check_and_put(self, old: StoreObject | None, new: StoreObject) -> None:
        """Checks `new` against the rule of its kind, stores it, and records the change in `effects`.

        If there is a stamp, this sets the version and times of `new` in place, so the caller must pass a copy."""
        kind = kind_of(new)
        if self.stamp is not None:
            self._set_version_and_times(new, old, self.stamp)
        editor = self.editor(kind)
        kind.check(editor, old, new)
        editor.put(new)
        self.effects.append(ObjectChange(kind, new.id, old, new))

    def finish(self) -> Snapshot:
        tables = {kind: editor.finish() for kind, editor in self.editors.items()}
        return self.base.with_tables(self.base.index if self.stamp is None else self.stamp.index, tables)

    def _set_version_and_times(self, new: StoreObject, old: StoreObject | None, stamp: Stamp) -> None:
        meta = new.meta
        if old is None:
            meta.CopyFrom(self.created)
        else:
            was_ahead = 0 < meta.created_at.seconds <= stamp.at.seconds < old.meta.created_at.seconds
            corrected = Meta(created_at=meta.created_at) if was_ahead and stamp.corrects_times else None
            meta.CopyFrom(old.meta)
            if corrected is not None:
                meta.created_at.CopyFrom(corrected.created_at)
            meta.version = stamp.index
            meta.updated_at.CopyFrom(stamp.at)
        if isinstance(new, Task):
            before = old.status.state if isinstance(old, Task) else None
            if before != new.status.state:
                new.status.recorded_at.CopyFrom(stamp.at)
