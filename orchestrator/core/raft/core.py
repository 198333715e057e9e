"""One Raft member: our corrected subclass of the library `pysyncobj`, with its state machine and its snapshots.

`Core` is the last of a chain of subclasses, each with one subject and one module: engine, elections, replication,
configurations, compaction, handover, commands and quiet. `Core` fixes the defects E, H, I and K of docs/internals/raft.md.

Everything here runs on one thread, the *tick thread*. A *tick* is one pass of its loop, around the library's `SyncObj._onTick`:

1. Deliver received messages, and decide whether an election may start (elections.py).
2. Run the library's tick: start an election if allowed, advance the commit index, check the quorum, apply committed
   entries, send heartbeats, and append queued commands.
3. Send new entries, *then* sync the journal, so that the followers write at the same time as the leader. Only *then* send
   acknowledgements, and count our own copy of an entry towards its majority. Afterwards answer reads and publish who leads.
4. Wait for the next event or deadline.

Because of the order in step 3, no acknowledgement leaves before its records are synced to the *journal*, the log on disk.
A leader is *ready* once it has applied an entry of its own term.
"""

import logging
import random
from collections.abc import Callable

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Leadership, StateMachine
from orchestrator.core.raft import membership
from orchestrator.core.raft.callbacks import Background, Observer
from orchestrator.core.raft.config import CompactionPolicy, Timings
from orchestrator.core.raft.engine import MemberNode, RaftRole, use_library_clock
from orchestrator.core.raft.framing import RESPONSE_KINDS
from orchestrator.core.raft.journal import Journal
from orchestrator.core.raft.links import Links
from orchestrator.core.raft.quiet import HeartbeatPauses
from orchestrator.core.raft.reads import Done, PendingReads
from orchestrator.core.raft.snapshots import SnapshotStore

log = logging.getLogger(__name__)

_LONGEST_WAIT = 0.1  # seconds, except in a pause of the heartbeats
_RESPONSE_WINDOW = 2000  # milliseconds; older requests were probably left without a response


class _EventPoller:
    """Replaces the library's socket poller: the end of a tick waits here."""

    def __init__(self, core: Core) -> None:
        self._core = core

    def poll(self, timeout: float) -> None:
        self._core.wait(timeout)


def _term_to_adopt(message: pb.RaftMessage) -> int | None:
    """The term that the receiver must adopt if its own is earlier. None if the message never changes the receiver's term.

    A request for a pre-vote and a granted pre-vote name a future term, which no member has adopted yet.
    """
    match message.WhichOneof("kind"):
        case "request_vote" if not message.request_vote.prevote:
            return message.request_vote.term
        case "vote" if not (message.vote.prevote and message.vote.granted):
            return message.vote.term
        case "append_entries":
            return message.append_entries.term
        case "append_response":
            return message.append_response.term
    return None


class Core(HeartbeatPauses):
    """One Raft member, with its state machine and its snapshots. Runs on one thread, in ticks."""

    def __init__(
        self,
        own: MemberNode,
        *,
        journal: Journal,
        snapshots: SnapshotStore,
        machine: StateMachine,
        links: Links,
        background: Background,
        observer: Observer,
        timings: Timings,
        compaction: CompactionPolicy,
        clock: Callable[[], float],
        rng: random.Random,
        queue_size: int,
    ) -> None:
        """Restores the state from the newest snapshot.

        Raises InternalError if the journal or the snapshot is damaged: a member must not take part if it has lost
        anything that it once acknowledged.
        """
        self.machine = machine
        self.snapshots = snapshots
        self.links = links
        self.compaction = compaction
        self._background = background
        self._observer = observer
        self._reads = PendingReads()
        self._applied_alone: int | None = None
        self._last_sent = 0  # the last log index when entries were last sent
        self._published: Leadership | None = None
        self._asked: dict[str, int] = {}  # by member: when it sent the request that we respond to next, on its clock
        self.snapshot = snapshots.newest()
        if self.snapshot is not None:
            found = self.snapshot
            journal.align_with_snapshot(found.index, found.term, found.configuration, compaction.keep_entries)
            machine.restore(found.index, snapshots.chunks(found))
        self.history = self._read_configuration_history(journal)
        super().__init__(own, journal, links, timings, clock, rng, queue_size)
        journal.sync()
        self.set_applied_index(self.snapshot.index if self.snapshot else self.base_index)
        self.set_commit_index(max(self.commit_index, self.applied_index()))
        self._kept_bytes = sum(len(command) for command, index, _ in journal[:] if index <= self.applied_index())
        self._poller = _EventPoller(self)
        links.receiver = self
        self.addOnTickCallback(self._end_of_tick)
        self._adopt_configuration()
        if membership.voters(self.history.current) == {own.id}:
            self.election_deadline = 0.0  # there is no other voter to wait for

    def _read_configuration_history(self, journal: Journal) -> membership.ConfigurationHistory:
        start = self.snapshot.index if self.snapshot else journal[0][1]
        history = membership.ConfigurationHistory(start, journal.base_configuration)
        for command, index, _ in journal[:]:
            if index > start and (configuration := membership.decode(command)) is not None:
                history.add(index, configuration)
        return history

    # ---- the tick

    def tick(self, wait: float) -> None:
        """Runs one tick, then waits for events for at most `wait` seconds."""
        with use_library_clock(self.clock):
            self.links.deliver(0)
            self._check_quorum_or_start_election(self.clock())
            if self.role is RaftRole.LEADER and not self.voter_nodes:
                self._sync_journal()  # a single voter commits alone, so its entries must be durable first
            self.doTick(wait)

    def wait(self, longest: float) -> None:
        """Waits until an event arrives or something is due, at most `longest` seconds."""
        now = self.clock()
        due = (
            min(self.next_heartbeat_time(), self.commit_due_at)
            if self.role is RaftRole.LEADER
            else self.election_deadline
        )
        alone_behind = self.role is RaftRole.LEADER and not self.voter_nodes and self.commit_index < self.last_index
        may_apply = self.applied_index() < self.commit_index and not self.is_installing_snapshot()
        may_ask = self._reads.has_new_reads and self._is_ready_leader()
        if alone_behind or may_apply or may_ask or self.journal.has_unsynced_records:
            due = now
        pause = 0.0 if self.is_handing_over() else self.paused_until - now
        seconds = max(0.0, min(longest, due - now, max(0.0, pause) + _LONGEST_WAIT))
        self._extra_wait = max(0.0, seconds - _LONGEST_WAIT)
        self.links.deliver(seconds)

    def _end_of_tick(self) -> None:
        """Sends new entries, syncs the journal, and only then sends acknowledgements and answers reads."""
        if self.role is RaftRole.LEADER:
            self._do_leader_work_at_end_of_tick()
        else:
            self._reads.fail_all()
        self._sync_journal()
        self._send_queued_responses()
        if self.role is RaftRole.LEADER:
            self._reads.answer_confirmed_reads(self._majority_acknowledged_sequence(), self.applied_index())
        self._applied_alone = self.applied_index() if self._is_ready_leader() and not self.voter_nodes else None
        self._update_full_disk_reason()
        self._advance_handover()
        self._publish_leadership_if_changed()

    def _sync_journal(self) -> None:
        """Syncs the journal. Meanwhile the observer sends keepalives, so that this member does not look dead."""
        if not self.journal.has_unsynced_records:
            return
        leader = self.leader_node
        if self.role is RaftRole.LEADER:
            self.end_heartbeat_pause()  # the message below would end it for the followers
            peers = [node.id for node in self.peers()]
            message = pb.RaftMessage(append_entries=pb.AppendEntries(term=self.term, presence_only=True))
        else:
            peers = [leader.id] if leader is not None and not self.journal.has_unsynced_term_or_vote else []
            full = self._no_room_for is not None
            message = pb.RaftMessage(append_response=pb.AppendResponse(term=self.term, disk_full=full))
        self._observer.disk_sync_started(peers, message)
        try:
            self.journal.sync()
        finally:
            self._observer.disk_sync_ended()

    def _do_leader_work_at_end_of_tick(self) -> None:
        """Does a leader's work at the end of a tick.

        It asks the followers to confirm its leadership for new reads, promotes a learner that has caught up, and sends new
        entries and the commit index. If the log is idle, it pauses the heartbeats.
        """
        if self._reads.has_new_reads and self._is_ready_leader():
            self._reads.assign_sequence_to_new_reads(self.sequence + 1, self.commit_index)
            self._SyncObj__sendAppendEntries()
        self._promote_learners()
        if self.last_index != self._last_sent or self._is_sending_commit_index_due():
            self._last_sent = self.last_index
            self._SyncObj__sendAppendEntries()
        self._begin_heartbeat_pause()

    def _majority_acknowledged_sequence(self) -> int:
        """The sequence number of the newest message from this leader that a majority has acknowledged in this term."""
        others = sorted((self._last_sequence_acknowledged_by(node) for node in self.voter_nodes), reverse=True)
        needed = (len(others) + 1) // 2  # besides this leader
        return others[needed - 1] if needed else self.sequence + 1

    def _last_sequence_acknowledged_by(self, node: MemberNode) -> int:
        progress = self.progress.get(node.id)
        return progress.acknowledged if progress else 0

    def _is_ready_leader(self) -> bool:
        own_entry = self.no_op_entry_index()
        return self.role is RaftRole.LEADER and own_entry is not None and self.applied_index() >= own_entry

    def is_current(self) -> bool:
        """Whether this member's state is up to date: it is a ready leader, or it has caught up with the current leader.

        A follower has caught up once it has applied all entries that were committed when it first heard from that leader.
        """
        start = self.current_from
        return self._is_ready_leader() or (start is not None and self.applied_index() >= start)

    def is_follower_with_full_disk(self) -> bool:
        """Whether this member is a follower that refuses entries, because its disk has no room for them."""
        return self.role is RaftRole.FOLLOWER and self._no_room_for is not None

    def _publish_leadership_if_changed(self) -> None:
        """Notifies the observer if the term, the leader or this member's role has changed."""
        leader = self.leader_node
        if leader is None:
            self.current_from = None
        now = Leadership(
            self.term,
            leader.id if leader is not None else "",
            self.role is RaftRole.LEADER,
            self._is_ready_leader(),
            removed=self.is_removed and leader is None,
        )
        if now != self._published:
            self._published = now
            self._observer.leadership_changed(now)

    # ---- messages

    def message_received(self, node_id: str, message: pb.RaftMessage) -> None:
        """Adopts the sender's term if it is later than ours, and passes the message to the handler for its kind."""
        node, kind = self._member_node(node_id), message.WhichOneof("kind")
        self._track_response_times(node_id, message)
        if kind in ("request_vote", "check_leader"):
            self.end_heartbeat_pause()
        term = _term_to_adopt(message)
        if term is not None and not self._accept_term(term):
            return
        match kind:
            case "request_vote":
                self._on_request_vote(node, message.request_vote)
            case "vote":
                self._on_vote(node, message.vote)
            case "append_entries":
                self._on_append_entries(node, message.append_entries)
            case "append_response":
                self._on_append_response(node, message.append_response)
            case "timeout_now":
                self._on_request_to_take_over(node, message.timeout_now)
            case unknown if unknown != "check_leader":
                log.warning(
                    "ignored a Raft message of the unknown kind %s from manager %s, which may run a newer version",
                    unknown,
                    node_id,
                )

    def _accept_term(self, term: int) -> bool:
        """Adopts `term` if it is later than ours.

        Returns False if the disk has no room to store it. The caller then drops the message.
        """
        if term > self.term:
            if not self.journal.has_room_for_vote():
                return False
            self._adopt_term(term)
        return True

    def send_message(self, node_id: str, message: pb.RaftMessage) -> bool:
        """Sends a message. Our term and vote are synced to the disk first, because the message may reveal them."""
        if self.journal.has_unsynced_term_or_vote:
            self.journal.sync()
        now = self.clock()
        message.sent, message.delay = int(now * 1000), int(self.adaptive.delay * 1000)
        if message.WhichOneof("kind") in RESPONSE_KINDS:
            message.answered = self._asked.pop(node_id, 0)
        return self.links.transmit(node_id, message)

    def _track_response_times(self, node_id: str, message: pb.RaftMessage) -> None:
        """Uses the timestamps in a received message to measure response times, to which the timeouts adapt.

        For a response, it records the round-trip time. For a request, it saves the timestamp, which our response will echo.
        A message from the leader also carries the response time that the leader has measured, and this member adopts it.
        """
        now = self.clock()
        # One response may serve several requests: measure the oldest, but forget it if no response came for a while.
        waits = message.sent - _RESPONSE_WINDOW < self._asked.get(node_id, 0) <= message.sent
        if message.answered:
            self.adaptive.record_response_time(node_id, now - message.answered / 1000, now)
        elif message.WhichOneof("kind") not in RESPONSE_KINDS and not waits:
            self._asked[node_id] = message.sent
        if message.WhichOneof("kind") == "append_entries" and message.sent and message.append_entries.term >= self.term:
            self.adaptive.adopt_leader_delay(message.delay / 1000)
            self.adjust_timings()

    def _member_node(self, node_id: str) -> MemberNode:
        """The library's object for the member with this id, or a new one if our configuration does not list it."""
        for node in self.peers():
            if node.id == node_id:
                return node
        return MemberNode(node_id)

    def link_up(self, node_id: str) -> None:
        node = self._member_node(node_id)
        if node in self.voter_nodes or node in self.learner_nodes:
            self.connected.add(node)
            self._schedule_resend_of_unacked_entries(node_id)
            if self.role is RaftRole.LEADER:
                self.set_next_heartbeat_time(0.0)

    def link_down(self, node_id: str) -> None:
        self.connected.discard(MemberNode(node_id))
        self._schedule_resend_of_unacked_entries(node_id)
        self.peer_disconnected(node_id)
        self.end_heartbeat_pause()

    def peer_is_sending(self, node_id: str) -> None:
        """Restarts the election timeout when a part of a large message arrives from the leader.

        The leader's real heartbeats are queued behind that message.
        """
        if self.leader_node is not None and self.leader_node.id == node_id and self.role is RaftRole.FOLLOWER:
            self._follow_leader(self.leader_node)

    def peer_is_reading(self, node_id: str) -> None:
        """Refreshes a peer's response time while it reads a large message, so that this leader keeps its quorum.

        The peer cannot answer before it has all of the message. Commits and reads still need its real response.
        """
        node = self._member_node(node_id)
        if self.role is RaftRole.LEADER and node in self.last_response:
            self.last_response[node] = self.clock()

    def peer_disconnected(self, node_id: str) -> None:
        """Handles a broken connection from another member. It matters only if that member is our leader."""
        if self.leader_node is not None and self.leader_node.id == node_id and self.role is RaftRole.FOLLOWER:
            self._on_leader_connection_lost()

    def _schedule_resend_of_unacked_entries(self, node_id: str) -> None:
        """Makes the next message to a member repeat its unacknowledged entries, because a broken link may have lost them."""
        progress, node = self.progress.get(node_id), self._member_node(node_id)
        if progress is not None and progress.in_flight and node in self.next_index:
            self._resend_lost_batches(node, progress)

    def is_process_alive(self, node: MemberNode) -> bool:
        return self.links.is_process_alive(node.id, self.timings.heartbeat) is not False

    def can_receive(self) -> bool:
        return self.links.can_receive()

    # ---- leadership

    def _role_changed(self, old: int, new: int) -> None:
        if old == RaftRole.LEADER:
            self._on_leadership_lost()

    def _SyncObj__onBecomeLeader(self) -> None:
        self.progress.clear()
        self._last_sent, self.is_removed = 0, False
        self._prevotes, self._may_raise_term = None, False  # if the votes were late, the next election has begun
        self.journal.sync()
        super()._SyncObj__onBecomeLeader()
        self.journal.sync()
        log.info("this manager leads term %d", self.term)

    def _on_leadership_lost(self) -> None:
        log.info("this manager is no longer the leader (term %d)", self.term)
        self._postpone_election(self.clock())
        self.paused_until = 0.0
        self.progress.clear()
        self._reads.fail_all()
        self._finish_handover()
        self._shorten_proposal_deadlines()

    def read(self, done: Done) -> None:
        """Starts a linearizable read. `done` gets the applied index, or None if this member does not lead."""
        if self.role is RaftRole.LEADER:
            self._reads.add(done)
        else:
            done(None)

    def single_voter_read_index(self) -> int | None:
        """Returns the applied index if a read needs no confirmation by other members. Any thread may call this.

        It returns None unless this member was the leader and the only voter at the end of its last tick, and has applied its
        whole log. No other member can become the leader until an entry of this log makes it a voter.
        """
        index = self._applied_alone
        return index if index is not None and index == self.last_index else None

    def stop(self) -> None:
        """Fails all reads and writes that still wait for an answer, because this member stops."""
        self._reads.fail_all()
        self._fail_all_proposals()
