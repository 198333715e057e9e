"""Takes snapshots when the log has grown, and installs snapshots from the leader.

It fixes two defects of `pysyncobj` that docs/internals/raft.md lists: unverified entries that a snapshot commits (A), and
snapshots that block the protocol (O).

The *tick thread*, which runs the protocol, only takes the state machine's copy-on-write view, and shortens the log once the
file is durable. Writing, checking and restoring run in the background, one at a time.
"""

import logging
from collections.abc import Callable, Iterable
from typing import Any

from swarm.basics.errors import InternalError
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import StateMachine
from orchestrator.core.raft import membership
from orchestrator.core.raft.callbacks import Background
from orchestrator.core.raft.config import CompactionPolicy
from orchestrator.core.raft.configurations import Configurations
from orchestrator.core.raft.engine import MemberNode, RaftRole
from orchestrator.core.raft.proposals import leadership_lost_error
from orchestrator.core.raft.snapshots import SnapshotFile, SnapshotStore

log = logging.getLogger(__name__)

_RETRY = 30.0  # seconds until the next attempt after a snapshot could not be stored
_QUIET = 1.0, 32 << 10  # the log is quiet if it has grown by fewer than this many bytes in this many seconds
_QUIET_COOLDOWN = 30  # after a snapshot, a quiet log triggers no other one for this many times its duration


class Compaction(Configurations):
    """Takes snapshots, and installs those from the leader. Runs on the tick thread."""

    machine: StateMachine
    snapshots: SnapshotStore
    compaction: CompactionPolicy
    _background: Background

    def __init__(self, *arguments: Any) -> None:
        self._snapshot_busy = False
        self._snapshot_not_before = float("-inf")
        self._kept_bytes = 0  # size of the log after the last compaction
        self._checked = float("-inf"), 0  # when `_poll_log_idle_and_applied` last checked, and the size of the log then
        self._installing: pb.RaftSnapshotOffer | None = None
        super().__init__(*arguments)

    # ---- implemented by subclasses

    def _accept_term(self, term: int) -> bool:
        raise NotImplementedError

    def _member_node(self, node_id: str) -> MemberNode:
        raise NotImplementedError

    # ---- taking

    def installing_snapshot_index(self) -> int | None:
        return self._installing.index if self._installing is not None else None

    def start_snapshot_transfer(self, node_id: str, snapshot: SnapshotFile) -> bool:
        return self.links.transmit_snapshot(node_id, snapshot, self.term)

    def _SyncObj__tryLogCompaction(self) -> None:
        """Overrides the library: takes a snapshot if the log has grown enough."""
        if self._snapshot_busy or self.is_installing_snapshot() or self.clock() < self._snapshot_not_before:
            return
        covered = self.snapshot.index if self.snapshot else self.base_index
        grown = self.applied_index() - covered
        added = self.journal.bytes_in_memory - self._kept_bytes
        if grown > 0 and (
            self.compaction.is_due(grown, added)
            or (added >= self.compaction.quiet_bytes and self._poll_log_idle_and_applied())
        ):
            self.take_snapshot()

    def _poll_log_idle_and_applied(self) -> bool:
        """Whether the log has hardly grown since the last check, and all its entries are applied.

        It checks at most once a second, and returns False in between.
        """
        (then, before), (seconds, growth) = self._checked, _QUIET
        if self.clock() < then + seconds:
            return False
        self._checked = self.clock(), self.journal.bytes_in_memory
        return self.journal.bytes_in_memory - before < growth and self.applied_index() == self.last_index

    def take_snapshot(self) -> None:
        """Writes the applied state to a snapshot file in the background, and then drops old entries from the log."""
        index, term, configuration, produce = self.capture_applied_state()
        self._snapshot_busy, began = True, self.clock()

        def write() -> SnapshotFile:
            snapshot = self.snapshots.write(index, term, configuration, produce())
            self.snapshots.remove_older_than(index)
            return snapshot

        def on_written(snapshot: Any, error: Exception | None) -> None:
            self._snapshot_busy = False
            self._checked = self.clock() + _QUIET_COOLDOWN * (self.clock() - began), 0
            if error is not None:
                log.warning("the Raft snapshot at entry %d could not be stored; will retry: %s", index, error)
                self._snapshot_not_before = self.clock() + _RETRY
            elif self.snapshot is None or snapshot.index > self.snapshot.index:
                self._compact_log(snapshot)

        self._background(write, on_written)

    def capture_applied_state(self) -> tuple[int, int, pb.RaftConfiguration, Callable[[], Iterable[bytes]]]:
        """The applied state as it is now: index, term, configuration, and a function that yields the state's bytes."""
        index = self.applied_index()
        entry = self.entry(index)
        assert entry is not None
        return index, entry[2], self.history.in_force_at(index), self.machine.capture()

    def _compact_log(self, snapshot: SnapshotFile) -> None:
        """Drops the log entries before the snapshot's index, but keeps some so that slow members can catch up from the log."""
        self.snapshot = snapshot
        self.history.compact_up_to(snapshot.index)
        keep_from, kept_bytes = snapshot.index, 0
        keep_entries = self.compaction.chosen_keep_entries() or self.compaction.keep_entries
        while keep_from > self.base_index and snapshot.index - keep_from < keep_entries:
            entry = self.entry(keep_from)
            assert entry is not None
            kept_bytes += len(entry[0])
            if kept_bytes > self.compaction.keep_bytes:
                break
            keep_from -= 1
        if (
            self.last_index - self.base_index <= self.compaction.catch_up_entries
            and self.journal.bytes_in_memory <= self.compaction.catch_up_bytes
        ):
            keep_from = max(self.base_index, min(keep_from, self.last_index_of_slowest_connected_member()))
        self.journal.start_new_segment_unless_small()
        self.journal.deleteEntriesTo(keep_from - self.base_index)
        self._kept_bytes = self.journal.bytes_in_memory

    # ---- installing

    def snapshot_received(self, node_id: str, offer: pb.RaftSnapshotOffer, name: str) -> None:
        """Restores the state machine from a snapshot that has arrived from the leader, and then adjusts the log to it.

        Our own entries after the snapshot stay uncommitted, because they may differ from the leader's (defect A).
        """
        if not self._accept_term(offer.term) or offer.term < self.term or self.is_installing_snapshot():
            return
        self._follow_leader(self._member_node(node_id))
        if offer.index <= self.applied_index():
            self._acknowledge_snapshot(self.applied_index())
            return
        self._installing = offer

        def restore() -> SnapshotFile:
            snapshot = self.snapshots.verify_received(name)
            self.machine.restore(snapshot.index, self.snapshots.chunks(snapshot))
            self.snapshots.remove_older_than(snapshot.index)
            return snapshot

        def on_restored(snapshot: Any, error: Exception | None) -> None:
            self._installing = None
            if error is not None:
                raise InternalError(
                    f"the Raft snapshot from manager {node_id} could not be installed: {error}"
                ) from error
            self._finish_installing_snapshot(snapshot)

        self._background(restore, on_restored)

    def _finish_installing_snapshot(self, snapshot: SnapshotFile) -> None:
        """Updates the log, the indexes and the members to match a snapshot that the state machine has just restored."""
        self.snapshot = snapshot
        ours = self.entry(snapshot.index)
        if ours is None or ours[2] != snapshot.term:
            self.journal.reset(snapshot.index, snapshot.term, snapshot.configuration)
            self.history = membership.ConfigurationHistory(snapshot.index, snapshot.configuration)
        self.set_applied_index(snapshot.index)
        self.set_commit_index(max(self.commit_index, snapshot.index))
        for index in [known for known in self.waiting_proposals() if known <= snapshot.index]:
            for _, proposal in self.waiting_proposals().pop(index):
                proposal.end(leadership_lost_error())
        self._kept_bytes = self.journal.bytes_in_memory
        self._adopt_configuration()
        self._acknowledge_snapshot(snapshot.index)

    def _acknowledge_snapshot(self, index: int) -> None:
        """Tells the leader that our log equals its own up to `index`. That is true, because those entries are committed."""
        if self.leader_node is not None and self.role is RaftRole.FOLLOWER:
            full = self._is_disk_full()
            response = pb.AppendResponse(term=self.term, success=True, match_index=index, disk_full=full)
            self._queue_response(self.leader_node, response)
