"""Appends proposals to the leader's log, applies committed entries and answers the callers.

It fixes two defects of `pysyncobj` that docs/internals/raft.md lists: entries that apply twice (I), and lost commands (M).

Every proposal gets exactly one response: the result of its entry, an error if it was not written, or OutcomeUnknown if
this member can no longer find out.

A *proposal* is a command whose caller waits for its commit.
The *tick thread* runs the Raft protocol, and a *tick* is one pass of its loop.
"""

import logging
import queue
from collections.abc import Iterator

from swarm.basics.errors import InternalError, NotLeader, SwarmError, Unavailable

from orchestrator.core.consensus import Committed, StateMachine
from orchestrator.core.raft import membership
from orchestrator.core.raft.disk import DiskFull
from orchestrator.core.raft.engine import RaftRole
from orchestrator.core.raft.handover import Handover
from orchestrator.core.raft.proposals import Proposal, entry_overwritten_error, leadership_lost_error

log = logging.getLogger(__name__)

REGULAR, _NO_OP = 0, 1  # the library's command types
_APPLY_PER_TICK = 512
_APPLY_BYTES_PER_TICK = 16 << 10  # about 10 ms; reads and commits wait for this member's responses meanwhile
_TAKE_PER_TICK = 512
_TAKE_BYTES_PER_TICK = 4 << 20


class Commands(Handover):
    """Appends proposals, applies committed entries and answers the callers.

    Everything except `propose` runs on the tick thread."""

    machine: StateMachine

    # ---- implemented by subclasses

    def _sync_journal(self) -> None:
        raise NotImplementedError

    # ---- appending

    def propose(self, proposal: Proposal) -> None:
        """Queues a proposal. May be called from any thread."""
        self._applyCommand(bytes([REGULAR]) + proposal.command, proposal)
        self.links.post(_wake_tick_thread)

    def _checkCommandsToApply(self) -> None:
        """Appends or refuses the queued commands, a bounded number per tick.

        This overrides the library, which loses track of commands that it forwards to the leader (defect M).
        """
        if self.is_handing_over() and self.role is RaftRole.LEADER:
            return  # the commands stay queued until the handover has ended
        commands, taken = self.command_queue(), 0
        for _ in range(_TAKE_PER_TICK):
            try:
                command, proposal = commands.get_nowait()
            except queue.Empty:
                return
            self._append_refuse_or_hand_over(command, proposal)
            taken += len(command)
            if taken > _TAKE_BYTES_PER_TICK:
                break
        self.links.post(_wake_tick_thread)  # wake the next tick: the queue may hold more

    def _append_refuse_or_hand_over(self, command: bytes, proposal: Proposal) -> None:
        """Appends a command to the log, unless this member is not the leader or a full disk prevents the write.

        If the leader's own disk is full, this may start a handover of the leadership.
        """
        if self.role is not RaftRole.LEADER:
            leader = self.leader_node
            where = f"the leader is {leader.id}" if leader is not None else "no leader is known at the moment"
            proposal.end(NotLeader(f"this manager is not the leader ({where}); nothing was written, try again"))
        elif self.full_disk_reason:
            proposal.end(DiskFull(f"{self.full_disk_reason}; nothing was written"))
        else:
            try:
                self.journal.reserve(len(command))
            except DiskFull as error:
                self._hand_over_or_refuse_write(proposal, error)
            else:
                self._append_proposal(command, proposal)

    def _append_proposal(self, command: bytes, proposal: Proposal) -> bool:
        """Appends the command to the log, and records the proposal as waiting for its commit.

        Returns False, and appends nothing, if the proposal's caller has already stopped waiting.
        """
        if not proposal.mark_appended():
            return False
        proposal.index = self.last_index + 1
        self.journal.add(command, proposal.index, self.term)
        self.waiting_proposals()[proposal.index].append((self.term, proposal))
        return True

    def logged_commands(self) -> Iterator[bytes]:
        """The state machine's commands in the log, the newest first."""
        return (command[1:] for command, _, _ in reversed(self.journal[:]) if command[:1] == bytes([REGULAR]))

    # ---- applying

    def _SyncObj__applyLogEntries(self) -> bool:
        """Overrides the library: applies committed entries, a bounded number per tick.

        The applied index advances before any callback runs, so a failing callback cannot make an entry apply twice
        (defect I).
        """
        if self.role is not RaftRole.LEADER:
            # Respond before applying: the leader and its client wait for this response, but nothing waits for the apply.
            self._sync_journal()
            self._send_queued_responses()
        end, room = min(self.commit_index, self.applied_index() + _APPLY_PER_TICK), _APPLY_BYTES_PER_TICK
        while not self.is_installing_snapshot() and self.applied_index() < end and room > 0:
            index = self.applied_index() + 1
            entry = self.entry(index)
            if entry is None:
                raise InternalError(f"entry {index} is committed, but missing from the Raft log; this is a bug")
            outcome = self._apply_entry(entry[0], index)
            self.set_applied_index(index)
            room -= len(entry[0])
            for term, proposal in self.waiting_proposals().pop(index, ()):
                proposal.end(outcome if term == entry[2] else entry_overwritten_error())
        self._expire_proposals()
        return False

    def _apply_entry(self, command: bytes, index: int) -> Committed | SwarmError:
        kind = command[0]
        if kind == REGULAR:
            return self._apply_command(command[1:], index)
        if kind == _NO_OP or membership.decode(command) is not None:
            return Committed(index, b"")
        raise InternalError(
            f"a newer version of swarmctl wrote entry {index} of the Raft log (kind {kind}); "
            "start this manager with the newer version"
        )

    def _apply_command(self, command: bytes, index: int) -> Committed | SwarmError:
        """Applies one command to the state machine.

        The state machine raises SwarmError for an entry that it must not apply, and this member stops. Any other exception
        is a bug in a deterministic function, so it happens on every member alike. The members stay equal if they all
        continue; if they stopped, the cluster could never get past this entry.
        """
        try:
            return Committed(index, self.machine.apply(index, command))
        except SwarmError, MemoryError:
            raise
        except Exception as error:
            log.exception(
                "entry %d of the Raft log could not be applied because of a bug; continuing with the next one", index
            )
            return InternalError(
                f"because of a bug, the committed write at Raft entry {index} could not be applied: {error}"
            )

    # ---- failing proposals

    def _expire_proposals(self) -> None:
        """If this member is no longer the leader, fails the appended proposals whose deadline has passed."""
        if self.role is RaftRole.LEADER or not self.waiting_proposals():
            return
        now = self.clock()
        for index, waiting in list(self.waiting_proposals().items()):
            if all(proposal.deadline <= now for _, proposal in waiting):
                for _, proposal in self.waiting_proposals().pop(index):
                    proposal.end(leadership_lost_error())

    def _shorten_proposal_deadlines(self) -> None:
        """Shortens the deadlines of the appended proposals to `Timings.outcome_timeout` from now.

        After losing the leadership, this member waits only that long to learn whether they were committed.
        """
        until = self.clock() + self.timings.outcome_timeout
        for waiting in self.waiting_proposals().values():
            for _, proposal in waiting:
                proposal.deadline = min(proposal.deadline, until)

    def _fail_all_proposals(self) -> None:
        """Answers every unfinished proposal with an error, because this member stops."""
        self._fail_writes_waiting_for_handover(handed_over=False)
        for waiting in list(self.waiting_proposals().values()):
            for _, proposal in waiting:
                proposal.end(leadership_lost_error())
        self.waiting_proposals().clear()
        self._fail_queued_proposals()

    def _fail_queued_proposals(self) -> None:
        while True:
            try:
                _, proposal = self.command_queue().get_nowait()
            except queue.Empty:
                return
            proposal.end(Unavailable("this manager is shutting down; nothing was written, try again"))


def _wake_tick_thread() -> None:
    """Does nothing. Posting any action to the tick thread ends its wait for events."""
