"""Keeps the members of the log in sync with the roles of the nodes.

The leader compares members and nodes and takes one step at a time, the safest first:

* A demoted node leaves the log before its role changes. So it never counts for the quorum without running a manager.
  Its manager runs a moment longer and asks to join again, so the leader refuses that.
* A node that was removed from the swarm also leaves the log.
* No member is removed if fewer than a majority of the remaining members would be reachable.

A new manager joins the log by itself (`raft.admission`). The leader then writes its address to its node. Pure except
for `RoleKeeper`.
"""

import logging
from dataclasses import dataclass

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.timers import aligned
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import Consensus, ConsensusStatus
from orchestrator.core.store import Snapshot, Store, Transactions, Update, copy_of, kinds

log = logging.getLogger(__name__)

CHECK_INTERVAL = 2.0  # seconds until the next check, because members may be reachable again
CHANGE_TIMEOUT = 10.0


@dataclass(frozen=True)
class RemoveMember:
    node_id: str
    reason: str


@dataclass(frozen=True)
class HandOver:
    """This leader must leave the log. Another member takes over the leadership and then removes it."""

    reason: str


@dataclass(frozen=True)
class WriteNode:
    node: types.Node


@dataclass(frozen=True)
class Blocked:
    """A required step that is not possible now, described in a sentence."""

    sentence: str


Step = RemoveMember | HandOver | WriteNode | Blocked


def next_step(snapshot: Snapshot, status: ConsensusStatus, leader_id: str) -> Step | None:
    """The next step for the leader, or None if members and roles agree."""
    if snapshot.cluster is None:
        return None
    for member in status.members:
        if reason := why_unwanted(snapshot, member.member.node_id):
            return _removal(status, member.member.node_id, leader_id, reason)
    members = {member.member.node_id: member.member for member in status.members}
    for node in sorted(snapshot.nodes.managers(), key=lambda node: node.number):
        wanted = _with_membership(node, members[node.id].address if node.id in members else "")
        if wanted != node:
            return WriteNode(wanted)
    return None


def why_unwanted(snapshot: Snapshot, node_id: str) -> str:
    """Why the node must leave the log, and may not join it. Empty if it may be a member."""
    if snapshot.cluster is None:
        return ""
    if (node := snapshot.nodes.get(node_id)) is None:
        return "it was removed from the swarm"
    if types.NODE_ROLE_WORKER in (node.role, node.spec.desired_role):
        return "it was demoted"
    return ""


def _with_membership(node: types.Node, address: str) -> types.Node:
    """The node with the role and address that match its membership. `address` is empty if it is not a member."""
    wanted = copy_of(node)
    if address:
        wanted.manager.address = address
    elif node.role == types.NODE_ROLE_MANAGER and node.spec.desired_role == types.NODE_ROLE_WORKER:
        wanted.role = types.NODE_ROLE_WORKER
        wanted.ClearField("manager")
    return wanted


def _removal(status: ConsensusStatus, node_id: str, leader_id: str, reason: str) -> Step:
    others = [member for member in status.members if member.member.node_id != node_id and not member.learner]
    reachable = [member for member in others if member.reachable or member.member.node_id == leader_id]
    if not others:
        return Blocked(f"manager {node_id} is the last one and stays; promote another node first")
    if 2 * len(reachable) <= len(others):
        return Blocked(
            f"manager {node_id} stays a member although {reason}: of the other {len(others)} managers only "
            f"{len(reachable)} answer, which is no majority"
        )
    if node_id == leader_id:
        return HandOver(reason)
    return RemoveMember(node_id, reason)


class RoleKeeper:
    """Carries out the steps on the leader."""

    def __init__(self, store: Store, transactions: Transactions, consensus: Consensus, node_id: str) -> None:
        self._store = store
        self._transactions = transactions
        self._consensus = consensus
        self._node_id = node_id
        self._blocked = ""

    async def run(self) -> None:
        """Reconciles the roles of nodes until cancelled. Checks after each change of a node, and every few seconds."""
        with self._store.changes(kinds.NODE) as watch:
            while True:
                await self._reconcile()
                await watch.next_within(aligned(CHECK_INTERVAL))

    async def _reconcile(self) -> None:
        """Takes steps until none is left or one fails. The next check retries a failed step."""
        while True:
            step = next_step(self._store.snapshot(), self._consensus.status(), self._node_id)
            if isinstance(step, Blocked):
                if step.sentence != self._blocked:
                    log.warning("%s", step.sentence)
                self._blocked = step.sentence
                return
            self._blocked = ""
            if step is None:
                return
            try:
                await self._take(step)
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("cannot change the managers' membership; will retry: %s", error)
                return
            if isinstance(step, HandOver):
                return

    async def _take(self, step: RemoveMember | HandOver | WriteNode) -> None:
        match step:
            case RemoveMember(node_id, reason):
                log.info("manager %s leaves the log: %s", node_id, reason)
                await self._consensus.remove_member(node_id, timeout=CHANGE_TIMEOUT)
            case HandOver(reason):
                log.info("this manager hands leadership over: %s", reason)
                await self._consensus.transfer_leadership(None, timeout=CHANGE_TIMEOUT)
            case WriteNode(node):
                await self._transactions.commit([Update(node)], timeout=CHANGE_TIMEOUT)
