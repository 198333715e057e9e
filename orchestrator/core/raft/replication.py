"""Sends entries and snapshots from the leader to the other members.

It fixes defects of `pysyncobj` that docs/internals/raft.md lists: commits of unverified entries (A), deletion of matching
entries (B), acknowledgements without a term (C), and batches that reset one another (O).

The leader keeps a `PeerProgress` for each peer. Every message carries a sequence number, and its response repeats this number
and the term. So the leader can ignore late responses to earlier terms or attempts. Until it knows where a peer's log
differs from its own, it sends one batch of entries at a time; afterwards several may be in flight. If there is no batch to
send, it sends heartbeats, which carry the last index that is known to match. Their responses prove that this member is still
the leader, which linearizable reads require.

A follower changes its log only from the first entry that differs from the leader's. It acknowledges only entries that it has
compared with the leader's *and* synced to disk, so responses wait for the end of the tick. It commits only up to the last
entry that the leader's current message has shown to match.

The *tick thread* runs the Raft protocol, and a *tick* is one pass of its loop.
"""

import logging
from collections import deque
from dataclasses import dataclass, field
from typing import Any

from swarm.basics.errors import InternalError
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft import membership
from orchestrator.core.raft.disk import DiskFull
from orchestrator.core.raft.elections import Elections
from orchestrator.core.raft.engine import MemberNode, RaftRole
from orchestrator.core.raft.snapshots import SnapshotFile

log = logging.getLogger(__name__)

BATCH_ENTRIES = 2000
BATCH_BYTES = 1 << 20
_MAX_IN_FLIGHT = 4  # batches in flight to one peer
# Batches are sent again if no response came for this many election timeouts. The wait doubles each time, because a link
# that is merely slow would otherwise carry the same entries again and again.
_RESEND_ELECTIONS = 3
_MAX_DOUBLINGS = 5  # the wait doubles at most this many times
# Followers must also learn that their entries are committed, but nothing waits for that. The commit index travels with the next
# entries, or alone after this many seconds. This saves half of all messages.
_COMMIT_DELAY = 0.002
_SNAPSHOT_RETRY = 2.0  # seconds until the next attempt if the member shows no sign of installing the snapshot


@dataclass(frozen=True)
class _Batch:
    """A batch of log entries that was sent to a peer and is not acknowledged yet."""

    sequence: int
    end: int  # its last entry
    sent: float


@dataclass
class PeerProgress:
    """How far the leader has replicated its log to one peer, and which batches or snapshot are in flight to that peer."""

    in_flight: deque[_Batch] = field(default_factory=deque)
    progressed: float = 0.0  # when its log last grew, or batches were last sent again
    resends: int = 0  # how often batches were sent again without progress
    probing: bool = True  # it is not known yet where the logs differ: send one batch at a time
    ignore_until: int = 0  # mismatches in responses up to this sequence are outdated
    acknowledged: int = 0  # highest sequence that it acknowledged in this term
    commit_sent: int = 0
    disk_full: bool = False  # it reported that its disk has no room
    transferring: int = 0  # last entry of the snapshot in transfer; 0: none
    snapshot_sent: int = 0  # last entry of the snapshot in transfer or being installed; 0: none
    snapshot_not_before: float = 0.0


class CommittedEntryConflict(InternalError):
    """Raft's safety is violated: a leader contradicts a committed entry, or two members lead one term. This member stops."""


class Replication(Elections):
    """Sends entries from the leader, and accepts them on a follower. Runs on the tick thread."""

    snapshot: SnapshotFile | None

    def __init__(self, *arguments: Any) -> None:
        self.progress: dict[str, PeerProgress] = {}
        self.sequence = 0
        self.pause = 0.0  # seconds; the heartbeats announce it (see `quiet`)
        self.commit_due_at = float("inf")  # when to send the followers a new commit index
        self._commit_sent = 0  # the commit index when entries were sent last
        self._responses: list[tuple[str, pb.AppendResponse]] = []  # these wait until the journal is synced
        self._no_room_for: tuple[int, int] | None = None  # bytes and number of the entries that the disk last refused
        self.current_from: int | None = None  # the commit index when this member first heard the current leader
        super().__init__(*arguments)

    # ---- implemented by subclasses

    def start_snapshot_transfer(self, node_id: str, snapshot: SnapshotFile) -> bool:
        raise NotImplementedError

    def configuration_appended(self, index: int, configuration: pb.RaftConfiguration) -> None:
        raise NotImplementedError

    def log_truncated(self, index: int) -> None:
        raise NotImplementedError

    # ---- the leader

    def _SyncObj__sendAppendEntries(self) -> None:
        """Sends each connected peer its next batch, or a heartbeat."""
        now = self.clock()
        self.set_next_heartbeat_time(now + self.timings.heartbeat)
        self.commit_due_at, self._commit_sent = float("inf"), self.commit_index
        for node in self.peers():
            if node in self.connected:
                self._send_entries_or_heartbeat(node, now)

    def _send_entries_or_heartbeat(self, node: MemberNode, now: float) -> None:
        """Sends a peer its next batch of entries or a heartbeat.

        Also starts to send a snapshot if the peer needs entries that the log has dropped.
        """
        progress = self.progress.setdefault(node.id, PeerProgress())
        timeout = self.timings.election_max * _RESEND_ELECTIONS * 2 ** min(progress.resends, _MAX_DOUBLINGS)
        if progress.in_flight and now - max(progress.in_flight[0].sent, progress.progressed) > timeout:
            progress.progressed, progress.resends = now, progress.resends + 1
            self._resend_lost_batches(node, progress)
        following, match = self.next_index[node], self.match_index.get(node, 0)
        if following <= self.base_index:
            self._send_snapshot_if_due(node, progress, now)
        full = len(progress.in_flight) >= (1 if progress.probing else _MAX_IN_FLIGHT)
        nothing_new = following > self.last_index and (bool(progress.in_flight) or match == following - 1)
        self.sequence += 1
        message = pb.AppendEntries(term=self.term, sequence=self.sequence, commit_index=self.commit_index)
        if full or nothing_new or following <= self.base_index:
            self._fill_heartbeat(message, match)
            message.pause = round(1000 * self.pause)
            progress.commit_sent = max(progress.commit_sent, min(self.commit_index, match))
        else:
            self._fill_batch(message, node, progress, now)
        self.send_message(node.id, pb.RaftMessage(append_entries=message))

    def _fill_batch(self, message: pb.AppendEntries, node: MemberNode, progress: PeerProgress, now: float) -> None:
        following = self.next_index[node]
        previous = self.entry(following - 1)
        assert previous is not None
        message.previous_index, message.previous_term = previous[1], previous[2]
        for command, _, term in self.entries(following, BATCH_ENTRIES, BATCH_BYTES):
            message.commands.append(command)
            message.terms.append(term)
        end = following - 1 + len(message.terms)
        progress.in_flight.append(_Batch(self.sequence, end, now))
        progress.commit_sent = min(self.commit_index, end)
        if not progress.probing:
            self.next_index[node] = end + 1

    def _resend_lost_batches(self, node: MemberNode, progress: PeerProgress) -> None:
        """Makes the next message repeat the batches that were lost on their way.

        Sending restarts after the last entry that the peer has acknowledged. If it has acknowledged none in this term, sending
        restarts at its unchanged next index: the peer usually has most of the log, and a restart at the first entry would force
        a snapshot transfer.
        """
        match = self.match_index.get(node, 0)
        self._restart_sending_at(node, progress, match + 1 if match else self.next_index[node])

    def _restart_sending_at(self, node: MemberNode, progress: PeerProgress, following: int) -> None:
        """Abandons the batches in flight, ignores their responses, and continues at entry `following`."""
        progress.in_flight.clear()
        progress.probing = True
        progress.ignore_until = self.sequence
        self.next_index[node] = following

    def _fill_heartbeat(self, message: pb.AppendEntries, match: int) -> None:
        """Makes `message` a heartbeat that names entry `match`, the last one that the peer is known to share with us.

        If our log no longer holds that entry, the message only shows that this leader is alive.
        """
        known = self.entry(match)
        if known is None:
            message.presence_only = True
        else:
            message.previous_index, message.previous_term = known[1], known[2]

    def _send_snapshot_if_due(self, node: MemberNode, progress: PeerProgress, now: float) -> None:
        """Starts to send the peer a snapshot, unless there is none, a transfer is running, or it is too early to retry."""
        if progress.transferring or now < progress.snapshot_not_before or self.snapshot is None:
            return
        progress.snapshot_not_before = now + _SNAPSHOT_RETRY
        begun = self.start_snapshot_transfer(node.id, self.snapshot)
        progress.transferring = progress.snapshot_sent = self.snapshot.index if begun else 0

    def snapshot_transfer_ended(self, node_id: str, term: int, index: int, delivered: bool) -> None:
        """Records the end of a snapshot transfer. Ignores transfers of other terms or snapshots."""
        progress = self.progress.get(node_id)
        if progress is not None and term == self.term and index == progress.transferring:
            progress.transferring = 0
            progress.snapshot_not_before = self.clock() + _SNAPSHOT_RETRY
            if not delivered:
                progress.snapshot_sent = 0

    def last_index_of_slowest_connected_member(self) -> int:
        """The last entry that every connected member has, or will have after installing the snapshot that it was sent.

        The log should keep the entries after it, because some member still needs them. If this member does not lead, or
        knows nothing about the others yet, the result is the last entry of the log.
        """
        if self.role is not RaftRole.LEADER:
            return self.last_index
        held = [self.last_index]
        for node in self.peers():
            progress = self.progress.get(node.id)
            if node in self.connected and progress is not None:
                held.append(max(progress.snapshot_sent, self.match_index.get(node, 0)) or self.last_index)
        return min(held)

    def _on_append_response(self, node: MemberNode, response: pb.AppendResponse) -> None:
        if self.role is not RaftRole.LEADER or response.term != self.term or node not in self.next_index:
            return
        progress = self.progress.setdefault(node.id, PeerProgress())
        self._record_peer_state(node, progress, response)
        before = self.match_index.get(node, 0)
        sent_up_to = self._pop_answered_batches(progress, response.sequence)
        if response.success:
            match = self._advance_match_index(node, progress, response.match_index)
            if sent_up_to > match:
                # The peer's disk is full, so it took only a part. Ask it again with the next heartbeat.
                self._restart_sending_at(node, progress, match + 1)
                return
            if sent_up_to or match > before:
                progress.probing = False
            self.next_index[node] = max(self.next_index[node], match + 1)
        elif response.mismatch and response.sequence > progress.ignore_until:
            self._restart_sending_at(node, progress, max(before + 1, min(response.try_next, self.next_index[node])))
        if sent_up_to or response.mismatch:
            self._schedule_next_message(node, progress)

    def _record_peer_state(self, node: MemberNode, progress: PeerProgress, response: pb.AppendResponse) -> None:
        """Records that the peer has responded, whether its disk is full, and whether it is installing a snapshot."""
        self.last_response[node] = max(self.last_response[node], self.clock())  # a pause sets it to its end
        progress.acknowledged = max(progress.acknowledged, response.sequence)
        if response.disk_full != progress.disk_full:
            progress.disk_full = response.disk_full
            news = (
                "has a full disk, and stores no writes until space is freed"
                if response.disk_full
                else "has disk space again"
            )
            log.warning("manager %s %s", node.id, news)
        if response.installing:
            progress.snapshot_not_before = self.clock() + _SNAPSHOT_RETRY
            progress.snapshot_sent = response.match_index  # perhaps the previous leader sent it

    def _advance_match_index(self, node: MemberNode, progress: PeerProgress, acknowledged: int) -> int:
        """Records that the peer's log equals ours up to entry `acknowledged`. Returns its match index, which never falls."""
        before = self.match_index.get(node, 0)
        match = self.match_index[node] = max(before, min(acknowledged, self.last_index))
        if progress.snapshot_sent and match >= progress.snapshot_sent:
            # Installed. If the log has moved past it meanwhile, the next snapshot may follow at once.
            progress.snapshot_sent, progress.snapshot_not_before = 0, 0.0
        if match > before:
            progress.progressed, progress.resends = self.clock(), max(0, progress.resends - 1)
        return match

    def _schedule_next_message(self, node: MemberNode, progress: PeerProgress) -> None:
        """Makes the next message due now if the peer lacks entries, or soon if it only lacks the commit index."""
        if self.base_index < self.next_index[node] <= self.last_index:
            self.set_next_heartbeat_time(0.0)
        elif progress.commit_sent < min(self.commit_index, self.match_index.get(node, 0)):
            self._send_commit_index_soon()

    @staticmethod
    def _pop_answered_batches(progress: PeerProgress, sequence: int) -> int:
        """Removes the batches in flight up to message `sequence`, which the peer has answered.

        Returns the index of their last entry, or 0 if there were none.
        """
        end = 0
        while progress.in_flight and progress.in_flight[0].sequence <= sequence:
            end = progress.in_flight.popleft().end
        return end

    def _is_sending_commit_index_due(self) -> bool:
        """Whether to send the followers the commit index now."""
        if self.commit_index != self._commit_sent:
            self._send_commit_index_soon()
        return self.commit_due_at <= self.clock()

    def _send_commit_index_soon(self) -> None:
        self.commit_due_at = min(self.commit_due_at, self.clock() + _COMMIT_DELAY)

    # ---- the follower

    def _on_append_entries(self, node: MemberNode, message: pb.AppendEntries) -> None:
        if message.term < self.term:
            self._queue_response(node, pb.AppendResponse(term=self.term, sequence=message.sequence))
            return
        if self.role is RaftRole.LEADER:
            raise CommittedEntryConflict(
                f"manager {node.id} and this one both lead term {message.term}, which is a bug; this manager stops"
            )
        self._follow_leader(node)
        if self.current_from is None and not message.presence_only:
            self.current_from = message.commit_index
        response = pb.AppendResponse(term=self.term, sequence=message.sequence)
        if (installing := self.installing_snapshot_index()) is not None:
            response.installing, response.match_index = True, installing
        elif not message.presence_only:
            verified = self._accept_entries(message, response)
            self._commit_up_to(min(message.commit_index, verified))
        response.disk_full = self._is_disk_full()
        self._queue_response(node, response)

    def _queue_response(self, node: MemberNode, response: pb.AppendResponse) -> None:
        """Keeps a response until the journal is synced, because it may acknowledge entries that are not durable yet."""
        if self._responses and response.success:
            asker, waiting = self._responses[-1]
            if asker == node.id and waiting.success and waiting.term == response.term:
                # One response can replace both, because they refer to the log of the same leader.
                response.match_index = max(response.match_index, waiting.match_index)
                self._responses.pop()
        self._responses.append((node.id, response))

    def _accept_entries(self, message: pb.AppendEntries, response: pb.AppendResponse) -> int:
        """Compares the message's entries with our log, appends the missing ones if the disk has room, and fills in `response`.

        Returns the last index up to which our log is known to equal the leader's, or 0 if the entry before them does not match.
        """
        previous = message.previous_index
        if previous >= self.base_index and not self._check_previous_entry(previous, message.previous_term, response):
            return 0
        end = previous + len(message.terms)
        missing = self._first_missing_or_conflicting_index(message)
        if missing <= end:
            needed = (sum(map(len, message.commands)), len(message.commands))
            try:
                self.journal.reserve(*needed)
            except DiskFull as error:
                if self._no_room_for is None:
                    log.warning("%s", error)
                self._no_room_for, end = needed, missing - 1
            else:
                self._overwrite_log_from(message, missing)
        # Entries up to the base of the log are committed, hence equal.
        verified = max(end, self.base_index)
        response.success, response.match_index = True, verified
        return verified

    def _is_disk_full(self) -> bool:
        """Whether this follower's disk still has no room for the entries that it last refused."""
        if self._no_room_for is not None:
            try:
                self.journal.reserve(*self._no_room_for)
                self._no_room_for = None
            except DiskFull:
                return True
        return False

    def _check_previous_entry(self, index: int, term: int, response: pb.AppendResponse) -> bool:
        """Whether our log has an entry of `term` at `index`. If not, `response` tells the leader where to try next."""
        ours = self.entry(index)
        if ours is not None and ours[2] == term:
            return True
        response.mismatch = True
        if ours is None:
            response.try_next = self.last_index + 1
            return False
        # Skip all entries of the differing term, but no committed ones: those are equal.
        while index > max(self.base_index, self.commit_index):
            before = self.entry(index - 1)
            if before is None or before[2] != ours[2]:
                break
            index -= 1
        response.try_next = index
        return False

    def _first_missing_or_conflicting_index(self, message: pb.AppendEntries) -> int:
        """The index of the first entry in the message that our log does not hold."""
        index = message.previous_index
        for index, term in enumerate(message.terms, message.previous_index + 1):
            if index <= self.base_index:
                continue
            ours = self.entry(index)
            if ours is None or ours[2] != term:
                return index
        return index + 1

    def _overwrite_log_from(self, message: pb.AppendEntries, first: int) -> None:
        """Appends the message's entries from index `first` on, and replaces any entries that our log has there."""
        if first <= self.last_index:
            if first <= self.commit_index:
                raise CommittedEntryConflict(
                    f"the leader's Raft entry {first} differs from a committed one, which is a bug; this manager stops"
                )
            self.log_truncated(first)
            self.journal.deleteEntriesFrom(first - self.base_index)
        start = first - message.previous_index - 1
        for offset, (command, term) in enumerate(zip(message.commands[start:], message.terms[start:], strict=True)):
            self.journal.add(command, first + offset, term)
            configuration = membership.decode(command)
            if configuration is not None:
                self.configuration_appended(first + offset, configuration)

    def _commit_up_to(self, index: int) -> None:
        if index > self.commit_index:
            self.set_commit_index(index)

    def _send_queued_responses(self) -> None:
        """Sends the responses that waited until the log was synced to the disk. Drops those of an earlier term."""
        if not self._responses:
            return
        responses, self._responses = self._responses, []
        for node_id, response in responses:
            if response.term == self.term:
                self.send_message(node_id, pb.RaftMessage(append_response=response))
