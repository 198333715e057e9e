"""Decides when an election begins, and handles the votes.

It fixes defects of `pysyncobj` that docs/internals/raft.md lists: votes counted by message (D), no PreVote (N) and,
together with the journal, double votes (J).

The library starts an election whenever its deadline has passed. This module asks for *pre-votes* first, which change
no member's term. The library may raise the term only if a majority would vote for us and has not heard from a leader
recently. So a member that returns from a partition never deposes a healthy leader.

* Votes are counted by voter, not by message, and each response names the term of its request.
* If the leader's connection breaks, followers ask for pre-votes soon instead of after the election timeout: a killed
  process closes its connections. Pre-votes make a false alarm harmless.
* A member that was itself stopped or starved of CPU waits for another election timeout before it blames the leader.
* If the leader is silent but its kernel still accepts connections for it, its process only gets too little CPU
  time (see `swarm.rpc.probe`). Its followers then use the longest timeouts. A leader treats its followers in the same way.
* Some members never become candidates: learners, members that install a snapshot, and members whose disk has no room
  for a vote.
* Every newly created log gets a new *log id*. A member campaigns and votes only if the list of members in its log names it
  with its current log id. A manager with a new log has forgotten its vote and the entries that it acknowledged, so it could
  otherwise help to elect an outdated candidate.

The *tick thread* runs the Raft protocol, and a *tick* is one pass of its loop.
"""

import logging
from typing import Any

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft import membership
from orchestrator.core.raft.engine import Engine, MemberNode, RaftRole

log = logging.getLogger(__name__)

_SILENT_HEARTBEATS = 1.5  # after this many, followers begin to probe their leader
_STALL_HEARTBEATS = 2  # a tick that is late by this many heartbeats means that our own process stalled

_UNREACHABLE_ELECTIONS = 3  # a candidate reports members as unreachable after this many silent election timeouts


class Elections(Engine):
    """Decides when an election begins, and handles the votes. Runs on the tick thread."""

    history: membership.ConfigurationHistory

    def __init__(self, *arguments: Any) -> None:
        self._prevotes: set[str] | None = None  # members that would vote for us; None: we are not asking
        self._prevote_term = 0
        self._votes: set[str] = set()
        self._votes_term = 0
        self._may_raise_term = False
        self._campaign_until = 0.0  # until then we may take over, as the leader asked us to
        self._leader_heard = float("-inf")  # set below: a member that just started must not help to depose a leader
        self._leader_lost = False
        self._heard: dict[str, float] = {}  # when each member was last heard
        self._last_tick: float | None = None
        self._extra_wait = 0.0  # seconds by which the last tick meant to wait longer than usual
        self.is_removed = False  # as another member said when we asked for votes
        self.elections_started = 0
        super().__init__(*arguments)
        self._leader_heard = self.clock()

    # ---- implemented by subclasses

    def send_message(self, node_id: str, message: pb.RaftMessage) -> bool:
        raise NotImplementedError

    def installing_snapshot_index(self) -> int | None:
        """The index of the last entry in the snapshot that is being installed, or None."""
        raise NotImplementedError

    def is_installing_snapshot(self) -> bool:
        return self.installing_snapshot_index() is not None

    def is_process_alive(self, node: MemberNode) -> bool:
        """Whether a silent member's kernel still accepts connections for its process. True if that is not known yet."""
        raise NotImplementedError

    def can_receive(self) -> bool:
        """Whether this process could receive messages now. If not, the leader's silence proves nothing."""
        raise NotImplementedError

    # ---- campaigning

    def is_in_own_configuration(self) -> bool:
        """Whether the newest list of members in the log names this member with its current log id."""
        return membership.has_member(self.history.current, self.own_id, self.selfNode.log_id)

    def is_electable(self) -> bool:
        """Whether this member may become a candidate: it is a voter, installs no snapshot, and has disk space for a vote."""
        return (
            self.own_id in membership.voters(self.history.current)
            and self.is_in_own_configuration()
            and not self.is_installing_snapshot()
            and self.journal.has_room_for_vote()
        )

    def _is_connected_to_majority(self) -> bool:
        """Whether the connected voters and this member are a majority."""
        return (len(self.voter_nodes & self.connected) + 1) * 2 > len(self.voter_nodes) + 1

    def _check_quorum_or_start_election(self, now: float) -> None:
        """Runs before each tick. A leader without a quorum steps down, and a follower without a leader asks for pre-votes."""
        self._extend_timeouts_after_own_stall(now)
        self.adjust_timings()
        if self.role is RaftRole.LEADER:
            if not self._has_quorum(now):
                self.set_role(RaftRole.FOLLOWER)
                self.leader_node = None
            return
        slow = self._is_leader_silent_but_alive(now)
        if now < self._campaign_until:
            if self.is_electable() and self._is_connected_to_majority():
                self._campaign_until = 0.0
                self._allow_election()
            return
        if self._may_raise_term or now <= self.election_deadline:
            return
        if slow or not self.can_receive():
            # Check again soon: the leader may have died meanwhile, and a busy host may fail these checks at each deadline.
            self.election_deadline = now + self.timings.heartbeat / 2
            return
        self._postpone_election(now)
        asks = self.is_electable()
        if self.leader_node is not None:
            silent = now - self._leader_heard
            log.info(
                "no message from leader %s for %.2f s%s",
                self.leader_node.id,
                silent,
                "; trying to start an election" if asks else "",
            )
        self._leader_lost = True
        self.leader_node = None
        if asks:
            self._ask_prevotes()

    def _extend_timeouts_after_own_stall(self, now: float) -> None:
        """Gives the other members more time if this process was itself stopped, because their silence then proves nothing."""
        last, self._last_tick = self._last_tick, now
        if last is None:
            return
        stall = now - last - self._extra_wait - self.timings.heartbeat
        if stall < self.timings.heartbeat * _STALL_HEARTBEATS:
            return
        if self.role is RaftRole.LEADER:
            for node in self.last_response:
                self.last_response[node] = min(now, self.last_response[node] + stall)
        elif self.election_deadline <= now:
            self._postpone_election(now)

    def _is_leader_silent_but_alive(self, now: float) -> bool:
        """Whether the leader has missed a heartbeat, but its process seems to be alive.

        Returns False once the leader has been silent for the longest election timeout.
        """
        silent = now - self._leader_heard
        return (
            self.leader_node is not None
            and not self._leader_lost
            and self.timings.heartbeat * _SILENT_HEARTBEATS < silent < self.adaptive.longest.election_max
            and self.is_process_alive(self.leader_node)
        )

    def _has_quorum(self, now: float) -> bool:
        """Whether a majority responds to this leader. If not, it may be cut off and must step down (defect L)."""
        timings = self.adaptive.longest if self._are_followers_silent_but_alive(now) else self.timings
        answers = sum(self.last_response[node] > now - timings.quorum for node in self.voter_nodes)
        return answers >= (len(self.voter_nodes) + 1) // 2

    def _are_followers_silent_but_alive(self, now: float) -> bool:
        """Whether too few followers respond to this leader, but enough of them are alive, as far as we know."""
        since = now - self.timings.quorum / 2
        silent = [node for node in self.voter_nodes if self.last_response[node] < since]
        needed = (len(self.voter_nodes) + 1) // 2 - (len(self.voter_nodes) - len(silent))
        return needed > 0 and sum(self.is_process_alive(node) for node in silent) >= needed

    def _postpone_election(self, now: float) -> None:
        self.election_deadline = now + self._SyncObj__generateRaftTimeout()

    def _ask_prevotes(self) -> None:
        """Asks the voters whether they would vote for this member in the next term. This changes nobody's term."""
        self._prevote_term = self.term + 1
        self._prevotes = set()
        if not self.voter_nodes:
            self._allow_election()
            return
        request = pb.RequestVote(
            term=self._prevote_term,
            last_log_index=self.last_index,
            last_log_term=self.last_term,
            prevote=True,
        )
        for node in sorted(self.voter_nodes, key=lambda node: str(node.id)):
            self.send_message(node.id, pb.RaftMessage(request_vote=request))

    def _allow_election(self) -> None:
        """Lets the library start a real election in its next tick."""
        self._prevotes = None
        self._may_raise_term = True
        self.election_deadline = 0.0

    def _SyncObj__connectedToAnyone(self) -> bool:
        """The library's last check before it raises the term. True only if `_allow_election` permitted the election."""
        allowed, self._may_raise_term = self._may_raise_term, False
        if allowed:
            self.elections_started += 1
            self._votes, self._votes_term = set(), self.term + 1
        return allowed

    # ---- voting

    def _on_request_vote(self, node: MemberNode, request: pb.RequestVote) -> None:
        self._heard[node.id] = self.clock()
        if node == self.leader_node and request.term > self.term:
            self._leader_lost = True  # it is no longer the leader
        up_to_date = (request.last_log_term, request.last_log_index) >= (self.last_term, self.last_index)
        # A pre-vote promises the vote that follows, so it needs room on the disk too.
        may_vote = self.is_in_own_configuration() and up_to_date and self.journal.has_room_for_vote()
        if request.prevote:
            granted = may_vote and request.term > self.term and not self._has_live_leader()
            term = request.term if granted else self.term
        else:
            granted = (
                may_vote
                and request.term == self.term
                and self.role is not RaftRole.LEADER
                and self.voted_for in (None, node.id)
            )
            term = self.term
            if granted:
                self.set_term(self.term, node.id)
                self._postpone_election(self.clock())
        removed = (
            self.is_in_own_configuration()
            and not up_to_date
            and membership.member(self.history.current, node.id) is None
        )
        vote = pb.Vote(term=term, granted=granted, prevote=request.prevote, asked_term=request.term, removed=removed)
        self.send_message(node.id, pb.RaftMessage(vote=vote))

    def _has_live_leader(self) -> bool:
        """Whether this member is the leader, has heard from the leader recently, or knows that its process is alive."""
        if self.role is RaftRole.LEADER:
            return True
        now = self.clock()
        return self._is_leader_silent_but_alive(now) or (
            now - self._leader_heard < self.timings.election_min and not self._leader_lost
        )

    def _on_vote(self, node: MemberNode, vote: pb.Vote) -> None:
        self._heard[node.id] = self.clock()
        self.is_removed |= vote.removed
        if not vote.granted or node not in self.voter_nodes:
            return
        majority = (len(self.voter_nodes) + 1) // 2 + 1
        if vote.prevote:
            if self._prevotes is None or vote.asked_term != self._prevote_term or self.role is RaftRole.LEADER:
                return
            self._prevotes.add(node.id)
            if self._prevote_term == self.term + 1 and len(self._prevotes) + 1 >= majority:
                self._allow_election()
        elif self.role is RaftRole.CANDIDATE and vote.asked_term == self.term == self._votes_term:
            self._votes.add(node.id)
            if len(self._votes) + 1 >= majority:
                self._SyncObj__onBecomeLeader()

    def _on_request_to_take_over(self, node: MemberNode, message: pb.TimeoutNow) -> None:
        """Records that the leader asked this member to take over."""
        if message.term == self.term and node == self.leader_node:
            self._campaign_until = self.clock() + self.timings.election_min

    def _follow_leader(self, node: MemberNode) -> None:
        """Becomes a follower of `node`, which has sent a message as the leader of our term."""
        now = self.clock()
        self._leader_heard, self._leader_lost, self._heard[node.id] = now, False, now
        self._prevotes, self._may_raise_term, self.is_removed = None, False, False
        self._postpone_election(now)
        self.leader_node = node
        self.set_role(RaftRole.FOLLOWER)

    def _adopt_term(self, term: int) -> None:
        """Becomes a follower in a later term."""
        self.set_term(term, None)
        self._prevotes, self._may_raise_term, self._campaign_until = None, False, 0.0
        if self.role is RaftRole.LEADER:
            self._postpone_election(self.clock())
        self.set_role(RaftRole.FOLLOWER)
        self.leader_node = None

    # ---- connections

    def connected_member_ids(self) -> frozenset[str]:
        """The ids of the members that this member is connected to.

        During an election, members that did not reply recently are left out, because a stopped process keeps its
        connections.
        """
        connected = frozenset(node.id for node in set(self.connected))
        if self._prevotes is None and self.role is not RaftRole.CANDIDATE:
            return connected
        since = self.clock() - self.timings.election_max * _UNREACHABLE_ELECTIONS
        return frozenset(node_id for node_id in connected if self._heard.get(node_id, since - 1) >= since)

    def _on_leader_connection_lost(self) -> None:
        if self._leader_lost:
            return
        self._leader_lost = True
        soon = self.clock() + self.rng.uniform(self.timings.lost_leader_min, self.timings.lost_leader_max)
        self.election_deadline = min(self.election_deadline, soon)
