"""A replicated log in the place of Raft, which has a simulation of its own.

All managers share one list of committed entries, but each applies them to its own store, and followers do so late. A leader
that has lost its majority keeps believing that it leads until an election timeout has passed.
"""

import asyncio
import contextvars
from collections import deque

from swarm.basics.errors import NotLeader, OutcomeUnknown

from orchestrator.core.consensus import Committed, ConsensusStatus, Leadership, MemberStatus
from orchestrator.core.store import Store
from tests.support.simulations.swarm.machines.processes import host_of
from tests.support.virtual_time import PROCESS

ELECTION_TIMEOUT = 0.6  # seconds
ROUND_TRIP = (0.002, 0.05)  # seconds
LAGS = (0.005, 0.05, 0.5, 2.0)  # seconds by which the store of a follower may trail


class Log:
    """`on_commit` gets the snapshot after each entry.

    `at_commit` may `depose` the leader. It is called twice with each entry, and learns whether that is committed yet."""

    def __init__(self, network, rng):
        self.network, self.loop, self.rng = network, network.loop, rng
        self.entries, self.members, self.replicas = [], [], []
        self.term, self.leader, self._successor = 0, None, None
        self.snapshot = Store().snapshot()  # after the last entry
        self.at_commit = self.on_commit = lambda *_: None
        self._changed = asyncio.Event()

    def majority(self):
        """The replicas that reach each other, if they are enough."""
        found = [each for each in self.replicas if not self.network.is_cut(each.host)]
        return found if 2 * len(found) > len(self.members) else []

    def review(self):
        """Call this after a manager or a link has come or gone."""
        self.replicas = [each for each in self.replicas if not self.loop.is_killed(each.process)]
        if self.leader not in self.majority():
            self.leader = None
        self._changed.set()

    def depose(self, successor=None):
        """`successor` is the node id of the manager that wins the election, if it can."""
        self.leader, self._successor = None, successor
        self._changed.set()

    async def hold_elections(self):
        while True:
            await self._changed.wait()
            self._changed.clear()
            if self.leader is None:
                await self._elect()
            for replica in self.replicas:
                replica.follow(self.leader if replica in self.majority() else None)

    async def _elect(self):
        await asyncio.sleep(self.rng.uniform(0.5, 1.5) * ELECTION_TIMEOUT)
        for replica in self.replicas:
            replica.follow(None)
        await asyncio.sleep(self.rng.uniform(*ROUND_TRIP))
        if candidates := self.majority():
            chosen, self._successor = [each for each in candidates if each.member.node_id == self._successor], None
            self.term, self.leader = self.term + 1, self.rng.choice(chosen or candidates)
            self.leader.announce(Leadership(self.term, self.leader.member.node_id, is_leader=True, ready=False))
            await asyncio.sleep(self.rng.uniform(*ROUND_TRIP))

    def commit(self, proposer, command):
        """Returns None if the proposer learns no outcome."""
        index = len(self.entries) + 1
        if proposer is self.leader:
            self.at_commit(command, False)
        if proposer is not self.leader:
            return None
        self.entries.append(command)
        result = proposer.apply_until(index)
        for replica in self.majority():
            replica.replicate(index)
        self.snapshot = proposer.store.snapshot()
        self.on_commit(self.snapshot)
        self.at_commit(command, True)
        return Committed(index, result) if proposer is self.leader else None


class Replica:
    """One manager's `Consensus`."""

    def __init__(self, log, member, store):
        self._log, self.member, self.store = log, member, store
        self.process, self.host = PROCESS.get(), host_of(PROCESS.get())
        self._lag, self._applied = log.rng.choice(LAGS), 0
        self._leadership = Leadership(0, "", is_leader=False, ready=False)
        self._callbacks, self._proposals, self._unanswered = [], deque(), []
        self._context = None

    # ---------------------------------------------------------------------------------------------------- for the log

    def follow(self, leader):
        term, leads = self._log.term, leader is self
        if leader is None:
            self.announce(Leadership(self._leadership.term, "", is_leader=False, ready=False))
            return
        if leads:
            self.apply_until(len(self._log.entries))
        self.replicate(len(self._log.entries))
        self.announce(Leadership(term, leader.member.node_id, is_leader=leads, ready=leads))

    def announce(self, leadership):
        if leadership == self._leadership:
            return
        self._leadership, lost, self._unanswered = leadership, self._unanswered, []
        for outcome in (*lost, *(outcome for _, outcome in self._proposals)):
            if not outcome.done():
                outcome.set_result(None)
        self._proposals.clear()
        for callback in self._callbacks:
            self._log.loop.call_soon(callback, leadership, context=self._context)

    def replicate(self, index):
        if index > self._applied:
            self._log.loop.call_later(self._lag, self.apply_until, index, context=self._context)

    def apply_until(self, index):
        result = b""
        while self._applied < index:
            self._applied += 1
            result = self.store.apply(self._applied, self._log.entries[self._applied - 1])
        return result

    # ------------------------------------------------------------------------------------------------ for the manager

    async def start(self, check=None):
        """Leaves out the check for old managers, because all hosts run one version."""
        self._context = contextvars.copy_context()
        self.apply_until(self._log.rng.randint(*self._on_disk()))
        self._log.replicas.append(self)
        self._log.review()

    def _on_disk(self):
        """A manager that starts may know only a part of the log."""
        return len(self._log.entries) // 2, len(self._log.entries)

    async def stop(self, *, transfer=True):
        self._log.review()

    async def propose(self, command, *, timeout):
        self._check_leading()
        outcome = self._log.loop.create_future()
        self._proposals.append((command, outcome))
        self._log.loop.call_later(self._log.rng.uniform(*ROUND_TRIP), self._commit_oldest)
        if committed := await outcome:
            return committed
        raise OutcomeUnknown("the leadership was lost before the entry was known to be committed")

    def _commit_oldest(self):
        """An entry is committed also if its proposer no longer waits."""
        if not self._proposals:
            return
        command, outcome = self._proposals.popleft()
        if (committed := self._log.commit(self, command)) is None:
            self._unanswered.append(outcome)
        elif not outcome.done():
            outcome.set_result(committed)

    async def read_barrier(self, *, timeout):
        self._check_leading()
        await asyncio.sleep(self._log.rng.uniform(*ROUND_TRIP))
        while self._proposals:
            self._commit_oldest()
        if self._log.leader is not self:
            await asyncio.sleep(2 * ELECTION_TIMEOUT)
            raise NotLeader("no majority confirms that this manager leads")
        return self._applied

    async def transfer_leadership(self, node_id, *, timeout):
        self._check_leading()
        self._log.depose(node_id)
        self.follow(None)

    def _check_leading(self):
        if not self._leadership.ready or self._log.loop.is_killed(self.process):
            raise NotLeader("this manager does not lead")

    def leadership(self):
        return self._leadership

    def on_leadership(self, callback):
        self._callbacks.append(callback)

    def check_leader(self):
        pass

    def is_current(self):
        return bool(self._leadership.leader_id)

    def election_timeout(self):
        return ELECTION_TIMEOUT

    def members(self):
        return tuple(self._log.members)

    def status(self):
        log, known = self._log, self._leadership
        reached = {each.member for each in log.replicas if log.network.connects(self.host, each.host)}
        members = tuple(
            MemberStatus(each, each in reached, each.node_id == known.leader_id, len(log.entries))
            for each in log.members
        )
        role = "leader" if known.is_leader else "follower"
        return ConsensusStatus(role, known.term, known.leader_id, self._applied, self._applied, members)

    def on_members(self, callback):
        """They never change."""

    def register(self, server):
        """It needs no service."""
