"""Adds, promotes and removes members of a running Raft cluster. A *configuration* is the complete list of members.

It fixes defect K of docs/internals/raft.md: `pysyncobj` allows two changes of members at once.

A configuration is in force as soon as its entry is appended: this module then opens and closes links, and updates the
library's sets of voters and learners. If the entry is truncated, the previous configuration is in force again.

A *learner* is a member without a vote. The *tick thread* is the thread that runs the Raft protocol.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Committed
from orchestrator.core.raft import membership
from orchestrator.core.raft.callbacks import Observer
from orchestrator.core.raft.engine import MemberNode, RaftRole
from orchestrator.core.raft.links import Links
from orchestrator.core.raft.proposals import Proposal, Stage
from orchestrator.core.raft.replication import Replication

log = logging.getLogger(__name__)

_PROMOTION_LAG = 64  # a learner is promoted to a voter if it is at most this many entries behind

type Change = Callable[[pb.RaftConfiguration], pb.RaftConfiguration]


class Configurations(Replication):
    """Changes the members of a running Raft cluster. Runs on the tick thread."""

    links: Links
    _observer: Observer

    def __init__(self, *arguments: Any) -> None:
        self.configuration_published: pb.RaftConfiguration | None = None
        super().__init__(*arguments)

    # ---- implemented by subclasses

    def _is_ready_leader(self) -> bool:
        """Whether this member leads and has applied an entry of its own term."""
        raise NotImplementedError

    def _append_proposal(self, command: bytes, proposal: Proposal) -> bool:
        """Appends the command to the log, unless the proposal's caller has stopped waiting. Returns whether it did."""
        raise NotImplementedError

    # ---- changes

    def change_configuration(self, change: Change, proposal: Proposal) -> None:
        """Appends the list of members that `change` computes from the current one.

        The proposal fails if this member is not the leader, or if the previous change is not committed yet.
        """
        try:
            self._append_configuration(change, proposal)
        except SwarmError as error:
            proposal.end(error)

    def _append_configuration(self, change: Change, proposal: Proposal) -> None:
        if self.role is not RaftRole.LEADER:
            raise Unavailable("this manager is not the leader; nothing was changed, try again")
        if not self._is_ready_leader() or self.history.current_index > self.commit_index:
            raise FailedPrecondition(
                "a manager is still being added or removed, or the leader was only just elected; try again in a moment"
            )
        changed = change(self.history.current)
        if changed == self.history.current:
            proposal.mark_appended()
            proposal.end(Committed(self.history.current_index, b""))
            return
        if self.own_id not in membership.voters(changed):
            raise FailedPrecondition("the leader cannot remove itself; first make another manager the leader")
        command = membership.encode(changed)
        self.journal.reserve(len(command))
        if self._append_proposal(command, proposal):
            self.configuration_appended(self.last_index, changed)

    def _promote_learners(self) -> None:
        """Promotes a learner (a member without a vote) to a voter if it has caught up with the log.

        The learner must hold the log entry that added it, because a member votes only if its own configuration lists it.
        """
        if not self._is_ready_leader() or self.history.current_index > self.commit_index:
            return
        for node in sorted(self.learner_nodes, key=lambda node: str(node.id)):
            match = self.match_index.get(node, 0)
            if node in self.connected and match >= max(self.history.current_index, self.last_index - _PROMOTION_LAG):
                proposal = Proposal(b"", float("inf"), lambda _: None)
                self.change_configuration(partial(membership.with_learner_promoted, node_id=node.id), proposal)
                if proposal.stage is Stage.APPENDED:
                    log.info("manager %s has caught up and becomes a voter", node.id)
                return

    def configuration_appended(self, index: int, configuration: pb.RaftConfiguration) -> None:
        """Puts the list of members in entry `index` into force, without waiting for its commit."""
        self.history.add(index, configuration)
        self._adopt_configuration()

    def log_truncated(self, index: int) -> None:
        """Reverts the membership changes of truncated entries, from `index` on.

        Proposals for these entries keep waiting: another member may still hold the entries, and commit them as a later
        leader. Only another committed entry at the same index proves that a proposal was not written.
        """
        self.history.truncate_from(index)
        self._adopt_configuration()

    def _adopt_configuration(self) -> None:
        """Connects to new members, disconnects from removed ones, and updates the library's sets of voters and learners."""
        configuration = self.history.current
        wanted = {m.node_id: m for m in configuration.members if m.node_id != self.own_id}
        for node in self.peers():
            entry = wanted.get(node.id)
            same_log = entry is not None and membership.is_same_log(entry.log_id, node.log_id)
            if entry is None or entry.address != node.address or not same_log:
                self._remove_peer(node)
        for node_id, entry in sorted(wanted.items()):
            self._add_or_update_peer(node_id, entry)
        if configuration != self.configuration_published:
            self.configuration_published = configuration
            self._observer.configuration_changed(configuration)

    def _remove_peer(self, node: MemberNode) -> None:
        self.voter_nodes.discard(node)
        self.learner_nodes.discard(node)
        self.connected.discard(node)
        self.progress.pop(node.id, None)
        for known in (self.next_index, self.match_index, self.last_response):
            known.pop(node, None)
        self.links.disconnect(node.id)

    def _add_or_update_peer(self, node_id: str, entry: pb.RaftMember) -> None:
        node = next((known for known in self.peers() if known.id == node_id), None)
        if node is None:
            node = MemberNode(node_id, entry.address, entry.log_id)
            self.next_index[node] = self.last_index + 1
            self.match_index[node] = 0
            self.last_response[node] = self.clock()
            self.links.connect(node)
        node.log_id = entry.log_id
        group, other = self.learner_nodes, self.voter_nodes
        if not entry.learner:
            group, other = other, group
        other.discard(node)
        group.add(node)

    def recently_responding_ids(self) -> frozenset[str]:
        """The ids of this leader and of the members that responded to it recently.

        It reads a copy of the response times, because the event loop calls it while the tick thread runs.
        """
        since, answers = self.clock() - self.timings.quorum, list(self.last_response.items())
        return frozenset({self.own_id, *(node.id for node, when in answers if when >= since)})
