"""The replicated state of this member. It applies committed entries and offers snapshots and watches.

`apply` and `restore` run on the Raft thread, one at a time. They build the next snapshot and then replace the current one
with a single assignment. So readers on other threads need no lock and never see half an entry.

The store remembers the request id of a successful command for REQUEST_WINDOW entries. A second command with the same id
changes nothing and returns the result of the first.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from swarm.basics.errors import InternalError, SwarmError
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1.store_pb2 import Command, CommandResult

from orchestrator.core.store import levels, persistence
from orchestrator.core.store.audit import AuditLog, audit_records_of
from orchestrator.core.store.changes import from_action
from orchestrator.core.store.collector import WriteCounter, gc_paused_then_frozen
from orchestrator.core.store.encoding import wrap_key
from orchestrator.core.store.events import events_of
from orchestrator.core.store.history import EventHistory
from orchestrator.core.store.kinds import Key, Kind, key_of
from orchestrator.core.store.level6_quotas import check_level6_quotas
from orchestrator.core.store.persistence import AppliedRequest
from orchestrator.core.store.snapshot import ObjectChange, Snapshot, Stamp, apply_changes
from orchestrator.core.store.watch import DEFAULT_WATCH_LIMIT, Watch

REQUEST_WINDOW = 100_000  # entries for which a request id is remembered
MAX_REQUESTS = 20_000  # request ids that are remembered; the oldest are forgotten first
MAX_RECORDED = 500  # states in a recording; each keeps the objects that later entries have replaced


class Store:
    """This member's copy of the replicated state.

    It is a `consensus.StateMachine`. All methods except `apply`, `capture` and `restore` are safe on any thread."""

    def __init__(self, *, request_window: int = REQUEST_WINDOW, max_requests: int = MAX_REQUESTS) -> None:
        self._request_window, self._max_requests = request_window, max_requests
        self._snapshot = Snapshot()
        self._requests: dict[str, AppliedRequest] = {}
        self._request_order: deque[str] = deque()
        self._watches: set[Watch] = set()
        self._recordings: list[list[Snapshot]] = []
        self.history = EventHistory()
        self.audit = AuditLog()
        self._writes = WriteCounter()
        # Held while a snapshot is published and while a watch begins, so that a new watch misses no change.
        self._lock = threading.Lock()

    def snapshot(self) -> Snapshot:
        """The newest state. This call copies nothing."""
        return self._snapshot

    def watch(
        self, *only: Kind[Any], limit: int = DEFAULT_WATCH_LIMIT, loop: asyncio.AbstractEventLoop | None = None
    ) -> tuple[Snapshot, Watch]:
        """Returns the newest snapshot, and a watch that reports all later changes. With `only`, it reports only those kinds.

        `loop` is the reader's event loop (default: the running one).
        """
        loop = loop or asyncio.get_running_loop()
        with self._lock:
            watch = Watch(self._snapshot, loop, limit, self._unsubscribe, only)
            self._watches.add(watch)
            return self._snapshot, watch

    def changes(self, *only: Kind[Any]) -> Watch:
        """Returns a watch that reports all later changes, of the kinds in `only` if any are given.

        Unlike `watch`, it returns no snapshot. Prefer it in long loops: a variable that holds a snapshot keeps all its
        objects in memory."""
        return self.watch(*only)[1]

    @contextmanager
    def record_snapshots(self) -> Iterator[Sequence[Snapshot]]:
        """Yields a list that starts with the current snapshot. Each applied entry appends a snapshot, up to MAX_RECORDED."""
        with self._lock:
            self._recordings.append(states := [self._snapshot])
        try:
            yield states
        finally:
            with self._lock:
                self._recordings = [each for each in self._recordings if each is not states]

    def written_by(self, request_id: str) -> tuple[Key, ...] | None:
        """The keys of the objects that the command with this request id wrote. None if the store does not remember it.

        The API calls this before it checks a request. A repeated request would fail these checks because its first
        attempt succeeded ("the name is taken")."""
        known = self._requests.get(request_id) if request_id else None
        return None if known is None else known.written

    def _unsubscribe(self, watch: Watch) -> None:
        self._watches.discard(watch)

    # -------------------------------------------------------------------------------------------- the replicated log

    def apply(self, index: int, command: bytes) -> bytes:
        """Applies one committed entry and returns a serialised `CommandResult`.

        Raises InternalError if a newer version wrote the entry. This member must then stop, or its state would differ from
        that of the others."""
        entry = Command.FromString(command)
        levels.check_level_is_readable(entry.schema, f"entry {index} of the log")
        self._expire_requests(index)
        known = self._requests.get(entry.request_id) if entry.request_id else None
        if known is not None:
            self._publish_snapshot(self._snapshot.with_index(index), ())
            return _serialize_result(known.index, written=known.written, replayed=True)
        try:
            changes = [from_action(action) for action in entry.actions]
            stamp = Stamp(index, entry.at, corrects_times=entry.schema >= levels.CORRECTED_TIMES)
            snapshot, effects = apply_changes(self._snapshot, changes, stamp)
            if entry.schema < levels.LEADER_CHECKS_QUOTAS:
                check_level6_quotas(self._snapshot, snapshot, changes)
            levels.check_cluster_level_is_supported(snapshot.cluster)
        except SwarmError as error:
            if isinstance(error, InternalError):
                raise
            self._publish_snapshot(self._snapshot.with_index(index), ())
            return _serialize_result(index, error=error)
        written: tuple[Key, ...] = ()
        if entry.request_id:
            written = tuple(dict.fromkeys(key_of(effect.new) for effect in effects if effect.new is not None))
            self._remember_request(AppliedRequest(entry.request_id, index, written))
        self._publish_snapshot(snapshot, effects)
        self.history.add(index, entry.at, [*events_of(effects, snapshot), *entry.events])
        self.audit.add(entry.audit)
        records = list(audit_records_of(effects, entry)) if entry.HasField("actor") else []
        self.audit.add(records)
        self._writes.count_writes_and_collect_if_due(len(effects))
        return _serialize_result(index, written=written, is_audited=bool(records))

    def capture(self) -> Callable[[], Iterable[bytes]]:
        """Returns a function that serialises the current state for a Raft snapshot. It may run later and on another thread."""
        snapshot, requests, events = self._snapshot, tuple(self._requests.values()), self.history.serialized_after(0)
        audit = self.audit.serialized_records()
        return lambda: persistence.dump(snapshot, requests, events, audit)

    def restore(self, index: int, chunks: Iterable[bytes]) -> None:
        """Replaces the whole state by that in a Raft snapshot.

        Raises InternalError, and changes nothing, if the Raft snapshot is damaged or too new.
        """
        with gc_paused_then_frozen():
            snapshot, requests, events, audit = persistence.load(index, chunks)
            self.history.replace(events)
            self.audit = AuditLog(audit)
        self._requests = {request.request_id: request for request in requests}
        self._request_order = deque(self._requests)
        self._publish_snapshot(snapshot, None)

    def _publish_snapshot(self, snapshot: Snapshot, effects: Iterable[ObjectChange] | None) -> None:
        """Makes `snapshot` the current state, and notifies the watches. `effects` is None if the whole state was replaced."""
        changes = None if effects is None else tuple(effects)
        with self._lock:
            self._snapshot = snapshot
            for states in self._recordings:
                if len(states) < MAX_RECORDED:
                    states.append(snapshot)
            if changes is None or changes:
                for watch in tuple(self._watches):
                    watch.publish(snapshot, changes)

    def _remember_request(self, request: AppliedRequest) -> None:
        self._requests[request.request_id] = request
        self._request_order.append(request.request_id)

    def _expire_requests(self, index: int) -> None:
        """Forgets old request ids. Depends on index and count only, so that every member forgets the same ones."""
        order = self._request_order
        while order and (
            len(order) >= self._max_requests or self._requests[order[0]].index + self._request_window < index
        ):
            del self._requests[order.popleft()]


def _serialize_result(
    index: int,
    *,
    written: tuple[Key, ...] = (),
    replayed: bool = False,
    is_audited: bool = False,
    error: SwarmError | None = None,
) -> bytes:
    result = CommandResult(schema=SUPPORTED, index=index, replayed=replayed, is_audited=is_audited)
    result.written.extend(wrap_key(key) for key in written)
    if error is not None:
        result.error_kind, result.error = error.kind, str(error)
    return result.SerializeToString()
