"""Hands leadership to another voter: on request, before a planned stop, or if the leader's disk is full.

During a handover the leader accepts no commands: they stay queued until it has ended. If the leader's disk has no room
for a write, the write waits until another member leads, and its caller is redirected there. `full_disks` chooses that
member, or decides that the write must fail.

The *tick thread* is the thread that runs the Raft protocol.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from swarm.basics.errors import FailedPrecondition, NotLeader, SwarmError, Unavailable
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft import full_disks
from orchestrator.core.raft.compaction import Compaction
from orchestrator.core.raft.disk import DiskFull
from orchestrator.core.raft.engine import MemberNode, RaftRole
from orchestrator.core.raft.proposals import Proposal

log = logging.getLogger(__name__)

# Election timeouts that the new leader has to take over. Writes wait meanwhile, so do not wait long for a stopped one.
_TAKE_OVER_ELECTIONS = 2


@dataclass
class _HandoverAttempt:
    """A handover that is under way."""

    target: MemberNode
    until: float
    done: Callable[[SwarmError | None], None]
    takeover_deadline: float | None = None  # set when the target was asked to take over: its deadline


class Handover(Compaction):
    """Transfers the leadership to another voter. Runs on the tick thread."""

    def __init__(self, *arguments: Any) -> None:
        self._transfer: _HandoverAttempt | None = None
        self._held: list[tuple[Proposal, DiskFull]] = []  # writes that wait for a leader whose disk has room
        self._no_hand_over_before = 0.0
        self.full_disk_reason = ""  # why no majority can store a write because of full disks; empty if one can
        super().__init__(*arguments)

    # ---- implemented by subclasses

    def send_message(self, node_id: str, message: pb.RaftMessage) -> bool:
        raise NotImplementedError

    # ---- the transfer

    def is_handing_over(self) -> bool:
        return self._transfer is not None

    def transfer_leadership(
        self, node_id: str | None, timeout: float, done: Callable[[SwarmError | None], None]
    ) -> None:
        """Hands leadership to a voter that has caught up. `done` gets None on success, or an error."""
        if self.role is not RaftRole.LEADER:
            done(Unavailable("this manager is not the leader, so it cannot hand leadership over; try again"))
            return
        if self._transfer is not None:
            done(FailedPrecondition("the leader is already handing over to another manager; try again in a moment"))
            return
        candidates = [node for node in self.peers() if node in self.voter_nodes and node in self.connected]
        if node_id is not None:
            candidates = [node for node in candidates if node.id == node_id]
        if not candidates:
            done(
                FailedPrecondition(
                    "the leadership cannot be handed over, because no manager that could take it is connected; "
                    "check the managers with `swarmctl node ls`"
                )
            )
            return
        able = {voter.node_id for voter in self._voters_with_disk_state() if voter.can_write}
        target = max(
            candidates,
            key=lambda node: (node.id in able, self.match_index.get(node, 0), self.last_response.get(node, 0.0)),
        )
        self._transfer = _HandoverAttempt(target, self.clock() + timeout, done)
        self._advance_handover()

    def _advance_handover(self) -> None:
        """Asks the chosen voter to take over as soon as it has the whole log, and gives up if it misses the deadline."""
        transfer = self._transfer
        if transfer is None:
            return
        now = self.clock()
        if now > (transfer.until if transfer.takeover_deadline is None else transfer.takeover_deadline):
            self._transfer = None
            self._fail_writes_waiting_for_handover(handed_over=False)
            transfer.done(Unavailable(f"manager {transfer.target.id} did not take over leadership in time; try again"))
        elif transfer.takeover_deadline is None and self.match_index.get(transfer.target, 0) == self.last_index:
            transfer.takeover_deadline = min(transfer.until, now + self.timings.election_max * _TAKE_OVER_ELECTIONS)
            self.send_message(transfer.target.id, pb.RaftMessage(timeout_now=pb.TimeoutNow(term=self.term)))

    def _finish_handover(self) -> None:
        """Reports a handover as successful, because this member is no longer the leader."""
        if self._transfer is not None:
            transfer, self._transfer = self._transfer, None
            transfer.done(None)
        self._fail_writes_waiting_for_handover(handed_over=True)

    # ---- full disks

    def _update_full_disk_reason(self) -> None:
        full = self.role is RaftRole.LEADER and any(progress.disk_full for progress in self.progress.values())
        self.full_disk_reason = full_disks.why_no_majority_can_write(self._voters_with_disk_state()) if full else ""

    def _hand_over_or_refuse_write(self, proposal: Proposal, error: DiskFull) -> None:
        """Handles a write for which this leader's disk has no room.

        If another member could commit the write, a handover starts, and the write gets its answer when the handover ends.
        Otherwise, or if such a handover has failed recently, the write fails with `error` at once.
        """
        if self._transfer is None and self.clock() >= self._no_hand_over_before:
            target = full_disks.choose_new_leader(self._voters_with_disk_state(), self.own_id)
            if target is not None:
                log.warning("%s; leadership is handed to manager %s", error, target)
                self.transfer_leadership(target, self.timings.quorum, lambda _: None)
        if self._transfer is None:
            proposal.end(error)
        else:
            self._held.append((proposal, error))

    def _fail_writes_waiting_for_handover(self, *, handed_over: bool) -> None:
        """Fails the writes that waited for a handover: with NotLeader if it succeeded, and otherwise with DiskFull."""
        held, self._held = self._held, []
        if held and not handed_over:
            self._no_hand_over_before = self.clock() + full_disks.RETRY
        for proposal, error in held:
            proposal.end(
                NotLeader("this manager handed leadership over; nothing was written, try again")
                if handed_over
                else error
            )

    def _voters_with_disk_state(self) -> list[full_disks.Voter]:
        """All voters, with what the leader knows about their disks."""
        answering = self.recently_responding_ids()
        return [
            full_disks.Voter(
                member.node_id,
                member.address,
                answers=member.node_id in answering,
                full=(progress := self.progress.get(member.node_id)) is not None and progress.disk_full,
                match_index=self.match_index.get(MemberNode(member.node_id), 0),
            )
            for member in self.history.current.members
            if not member.learner
        ]
