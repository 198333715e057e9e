"""Slows the heartbeats while nothing is written, because they are most of what an idle manager does.

If the log has not grown for `Timings.quiet` seconds and all connected members have all its entries, each heartbeat announces
a *pause*. Once those members have responded, the leader sends nothing for about `Timings.quiet * Timings.quiet_periods`
seconds. The timeouts of the leader and of the followers start only after the pause.

A pause would delay the election if the network to the leader fails. So a follower that waits for the leader calls
`check_leader`: all members end the pause, and a live leader sends a heartbeat at once. A request for votes or a closed
connection also ends the pause.
Outside Raft, the managers exchange other heartbeats anyway, and call `check_leader` if one of these is late.

Only timeouts change. Commits and reads still need responses from a majority, so safety does not depend on this module.

The *tick thread* is the thread that runs the Raft protocol.
"""

import math
from typing import Any

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft.commands import Commands
from orchestrator.core.raft.engine import MemberNode, RaftRole

_WHOLE_SECONDS_FROM = 2.0  # seconds; a longer pause is shortened to end at a whole second of the clock


class HeartbeatPauses(Commands):
    """Pauses the heartbeats while nothing is written. Runs on the tick thread."""

    def __init__(self, *arguments: Any) -> None:
        self.paused_until = 0.0  # when the next heartbeat is due; 0: there is no pause
        self._grown = 0, math.inf  # the last index, and since when it is the last
        self._round = 0, 0.0  # the sequence number before the last heartbeats, and when they were sent
        super().__init__(*arguments)

    # ---- the leader

    def _SyncObj__sendAppendEntries(self) -> None:
        """Ends a running pause, and sends the next messages. If the log is idle, their heartbeats announce a new pause."""
        now = self.clock()
        if self._grown[0] != self.last_index:
            self._grown = self.last_index, now
        if self.paused_until:
            self.paused_until = 0.0
            self.last_response.update({node: min(when, now) for node, when in self.last_response.items()})
        is_quiet = now >= self._grown[1] + self.timings.quiet and self._is_log_committed_and_on_connected_peers()
        apart = self.timings.quiet * self.timings.quiet_periods
        if apart > _WHOLE_SECONDS_FROM:  # the process wakes at each whole second anyway
            apart = math.floor(now + apart) - now
        self.pause = max(0.0, apart - self.timings.heartbeat) if is_quiet else 0.0
        self._round = self.sequence, now
        super()._SyncObj__sendAppendEntries()

    def _is_log_committed_and_on_connected_peers(self, *, responded_after: int = 0) -> bool:
        """Whether the whole log is committed, and all connected peers have it.

        Each must also have answered a message whose sequence number is above `responded_after`.
        """
        return self.commit_index == self.last_index and all(
            (progress := self.progress.get(node.id)) is not None
            and progress.acknowledged > responded_after
            and self.match_index.get(node) == self.last_index
            for node in self.connected
        )

    def _begin_heartbeat_pause(self) -> None:
        """Begins the pause that the last heartbeats announced, if all members have responded to them."""
        sequence, sent = self._round
        if (
            self.pause
            and self._is_connected_to_majority()
            and self._is_log_committed_and_on_connected_peers(responded_after=sequence)
        ):
            self.last_response.update(dict.fromkeys(self.connected, sent + self.pause))
            self.paused_until, self.pause = sent + self.pause + self.timings.heartbeat, 0.0
            self.set_next_heartbeat_time(self.paused_until)

    # ---- the follower

    def _on_append_entries(self, node: MemberNode, message: pb.AppendEntries) -> None:
        super()._on_append_entries(node, message)
        if message.pause and message.term == self.term:
            self.paused_until = self.clock() + message.pause / 1000 + self.timings.heartbeat
            self._reset_election_timeout_for_heartbeat(self.paused_until)

    def _follow_leader(self, node: MemberNode) -> None:
        self.paused_until = 0.0
        super()._follow_leader(node)

    def _reset_election_timeout_for_heartbeat(self, due: float) -> None:
        """Moves the election timeout as if heartbeats had kept arriving, with the next one expected at `due`."""
        self._leader_heard = due - self.timings.heartbeat
        self._postpone_election(self._leader_heard)

    # ---- ending a pause

    def check_leader(self) -> None:
        """Ends a pause of the heartbeats, so that the loss of the leader is noticed soon. See `Consensus.check_leader`.

        The other voters are told to end their pauses too. Otherwise they would assume that the leader is alive, and refuse
        this member's request for a pre-vote.
        """
        if self.paused_until:
            for node in self.voter_nodes - {self.leader_node}:
                self._send_check_leader(node)
            self.end_heartbeat_pause()

    def end_heartbeat_pause(self) -> None:
        """Ends a pause of the heartbeats. A leader sends the next one at once, and a follower asks its leader for it."""
        if not self.paused_until:
            return
        if self.role is RaftRole.LEADER:
            self.set_next_heartbeat_time(0.0)
            return
        due, self.paused_until = self.paused_until, 0.0
        if (now := self.clock()) < due and not self._leader_lost:
            self._reset_election_timeout_for_heartbeat(now)
            if self.leader_node is not None:
                self._send_check_leader(self.leader_node)

    def _send_check_leader(self, node: MemberNode) -> None:
        """Tells a member to end its pause of the heartbeats.

        It bypasses `send_message`, because there is no response whose delay could be measured."""
        self.links.transmit(node.id, pb.RaftMessage(check_leader=pb.CheckLeader()))
