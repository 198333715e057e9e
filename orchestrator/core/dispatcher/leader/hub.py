"""The leader's side of the dispatcher. It tracks all nodes, including those with sessions at other managers.

It decides which session of a node is the active one, which nodes are alive, and which reports are written to the store. It also
computes the *watermark*: the log index up to which all live nodes have applied the changes of endpoints. Pure modules make
these decisions (`registry`, `liveness`, `fitness`, `statuses`, `nodes`, `watermark`). This module gives them the agents'
reports and carries out their decisions.

A *relay* is the stream on which a follower passes on the reports of its sessions. A *lease* lets a node keep
running a task that must never run twice. A node is *unfit* if it sends heartbeats, but its disk or its tunnels are broken.

A new `LeaderSide` is created for each Raft term in which this manager leads. It inherits no state from the previous leader, so
all managers announce their sessions to it.
"""

import asyncio
import logging
from collections.abc import Sequence
from functools import partial
from typing import Protocol
from weakref import WeakValueDictionary

from swarm.basics.errors import Conflict, SwarmError
from swarm.basics.names import NODE_LEFT
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import aligned
from swarm.rpc.pacing import Pace
from swarm.rules.task_causes import is_out_of_service
from swarm.rules.upgrade_routes import agent_refusal, is_too_old
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.assignments.diff import AssignmentDiff
from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.leader.fitness import UnfitNodeDetector
from orchestrator.core.dispatcher.leader.leases import LeaseGranter, Reply
from orchestrator.core.dispatcher.leader.nodes import (
    AgentTooOld,
    FitnessVerdict,
    NodeCloned,
    NodeDown,
    NodeIntent,
    NodeReady,
    PendingNodeChanges,
)
from orchestrator.core.dispatcher.leader.registry import SessionClaim, SessionRegistry
from orchestrator.core.dispatcher.leader.slow_nodes import SlowNodeDetector
from orchestrator.core.dispatcher.leader.watermark import AcknowledgementTable
from orchestrator.core.dispatcher.liveness import LEADER_BEAT, TICK, HeartbeatDeadlines
from orchestrator.core.dispatcher.sessions.session import AgentSession
from orchestrator.core.dispatcher.sessions.settings import is_period_raised_by_swarm_size
from orchestrator.core.dispatcher.sessions.statuses import StatusBatch, status_changes
from orchestrator.core.store import Change, Transactions

log = logging.getLogger(__name__)

STATUS_BATCH_DELAY = 0.03  # seconds between two log entries with statuses; a single status is written at once
NODE_BATCH_DELAY = 0.015  # seconds to batch changes of nodes into one log entry, for each node in the entry before
MAX_NODE_BATCH_DELAY = 0.25  # seconds
WATERMARK_INTERVAL = 0.05  # seconds between two announcements, after a burst
COMMIT_RETRY_DELAY = 0.2


class RelayingFollower(Protocol):
    """A follower that relays its sessions to this leader."""

    manager_id: str
    number: int  # unique for each connection within this process

    def acknowledge_statuses(self, sequence: int) -> None: ...

    def send_watermark(self, index: int) -> None: ...

    def end_session(self, node_id: str, session_id: str, end: dispatcher.SessionEnd) -> None: ...

    def send_heartbeat(self, period: float, now: float) -> None: ...

    def send_leases(self, session_id: str, leases: dispatcher.Leases) -> None: ...

    def close(self) -> None:
        """Ends the connection. The follower then opens another one."""


class LeaderSide:
    """The part of the dispatcher that runs on the leader, and writes node states and task statuses to the store.

    It receives the reports of this manager's sessions as their `LeaderLink`, and the reports that followers relay.
    """

    def __init__(
        self, hub: Dispatcher, transactions: Transactions, slow_nodes: SlowNodeDetector, *, previous_leader: str = ""
    ) -> None:
        now = hub.clock.monotonic()
        self._hub = hub
        self._transactions = transactions
        self._slow_nodes = slow_nodes
        self._previous_leader = previous_leader
        self._registry = SessionRegistry()
        self._liveness = HeartbeatDeadlines(hub.preferred_period(), now)
        self._fitness = UnfitNodeDetector()
        self._acknowledgements = AcknowledgementTable()
        self._applied_index = hub.assignments.index
        self._intents = PendingNodeChanges()
        self._leases = LeaseGranter(lambda timeout: transactions.barrier(timeout=timeout), hub.store_snapshot)
        self._down: set[str] = set()  # nodes that this leader declared down
        self._leaving: set[str] = set()  # nodes that announced in their current session that they leave
        self._relays: dict[str, RelayingFollower] = {}
        self._expected: dict[str, float] = {}  # node → time until which the watermark waits for its first session
        self._statuses_waiting = asyncio.Event()
        self._intents_waiting = asyncio.Event()
        self._intents_written = asyncio.Event()  # set after the attempt to write those that wait now
        self._is_writing_nodes = False
        self._descriptions_written = WeakValueDictionary[str, asyncio.Event]()  # by node id
        self._watermark_stale = asyncio.Event()
        self._check_needed = Pulse()  # wakes `_check_nodes_and_send_heartbeats` before its next heartbeat
        self._give_live_nodes_time_to_connect(now)

    def _give_live_nodes_time_to_connect(self, now: float) -> None:
        """Gives the nodes that were alive before this term time to reach the new leader."""
        ready = [node.id for node in self._hub.snapshot.nodes if node.status.state == types.NODE_STATE_READY]
        suspects = {self._previous_leader} - {self._hub.node_id}
        unfit = [node.id for node in self._hub.snapshot.nodes if is_out_of_service(node)]
        self._liveness.set_first_deadlines(ready + unfit, suspects=suspects)
        self._down = set(self._hub.snapshot.nodes.ids_in_state(types.NODE_STATE_DOWN)).difference(unfit)
        for node_id in ready:
            self._acknowledgements.add_node(node_id, self._hub.assignments.index)
            self._expected[node_id] = now + self._liveness.period

    @property
    def period(self) -> float:
        """The current heartbeat period in seconds."""
        return self._liveness.period

    def has_heard_from_all_nodes(self) -> bool:
        return self._liveness.has_heard_from_all_nodes()

    # ------------------------------------------------------------------------------------------ this manager's sessions

    def session_started(self, session: AgentSession, *, resumed: bool) -> None:
        self.register_session(session.node_id, session.session_id, session.hello, via="", resumed=resumed)
        if session.leaving:
            self.node_leaving(session)

    def session_ended(self, session: AgentSession) -> None:
        self.unregister_session(session.node_id, session.session_id)

    def node_leaving(self, session: AgentSession) -> None:
        self.node_left(session.node_id, session.session_id)

    def description_changed(self, session: AgentSession) -> None:
        self.update_description(session.node_id, session.session_id, session.hello.description)

    def heartbeat_received(self, node_id: str) -> None:
        self.record_heartbeat(node_id)

    def lease_requested(self, session: AgentSession, request: int) -> None:
        reply = partial(self._hub.send_leases, session.session_id)
        self.request_lease(session.node_id, session.session_id, request, reply)

    def changes_applied(self, node_id: str, index: int) -> None:
        self._acknowledgements.record_acknowledgement(node_id, index)
        self._watermark_stale.set()

    def assignments_changed(self, diff: AssignmentDiff | None) -> None:
        snapshot = self._hub.snapshot
        index = self._hub.assignments.index
        affected = None if diff is None else diff.nodes_that_must_acknowledge()
        node_ids = snapshot.nodes.ids() if affected is None else affected
        self._acknowledgements.require_acknowledgement(node_ids, index, max(1, index - self._applied_index))
        self._applied_index = index
        self._check_needed.beat()
        self._watermark_stale.set()

    def statuses_queued(self) -> None:
        self._statuses_waiting.set()

    # --------------------------------------------------------------------------------------- sessions at any manager

    def register_session(
        self, node_id: str, session_id: str, hello: dispatcher.SessionHello, *, via: str, resumed: bool
    ) -> None:
        """Makes a new session the node's active one, ends the previous one, and marks the node as ready.

        The new session is ended instead if the node has a newer one, if its host is a clone, or if its agent is too old.
        `via` is the id of the manager that holds the session. It is empty for this manager.
        """
        claim = SessionClaim(node_id, session_id, hello.boot_id, hello.boot_counter, via, resumed)
        if is_too_old(hello.description):  # a follower of the previous release has admitted it
            why = agent_refusal(f"node {self._hub.snapshot.nodes.name_of(node_id)}")
            self._end_session(claim, dispatcher.SessionEnd(message=str(why)))
            self.agent_refused(node_id, hello.description.engine_version, hello.description.feature_level)
            return
        verdict = self._registry.choose_active_session(claim)
        if verdict.loser is not None:
            end = dispatcher.SessionEnd(reason=verdict.reason, message=verdict.message)
            self._end_session(verdict.loser, end)
            if verdict.reason == dispatcher.SESSION_END_REASON_CLONED:
                log.warning("node %s: %s", node_id, verdict.message)
                self._queue_node_change(node_id, NodeCloned(verdict.message))
        if not verdict.accepted:
            return
        self._liveness.record_heartbeat(node_id, self._hub.clock.monotonic(), via)
        self._expected.pop(node_id, None)
        self._acknowledgements.add_node(node_id, self._hub.assignments.index)
        self._down.discard(node_id)
        self._leaving.discard(node_id)
        self._queue_node_change(node_id, NodeReady(hello.boot_id, hello.description))

    def agent_refused(self, node_id: str, version: str, feature_level: int) -> None:
        """Records the version of an agent that was refused as too old. Does nothing if the node has an active session.

        The leader treats the node like an unreachable one: its containers may still run, and it gets no new leases.
        """
        if self._registry.active_session(node_id) is None:
            self._liveness.record_refused_session(node_id)
            self._queue_node_change(node_id, AgentTooOld(version, feature_level))

    def unregister_session(self, node_id: str, session_id: str) -> None:
        """Records that a session has ended. The node is not declared down until it has been silent for too long."""
        if self._registry.record_session_end(node_id, session_id):
            self._liveness.record_disconnect(node_id, self._hub.clock.monotonic())
            self._check_needed.beat()
            self._acknowledgements.remove_node(node_id)
            self._watermark_stale.set()

    def node_left(self, node_id: str, session_id: str) -> None:
        """Records that the node of this session leaves the swarm.

        The node is down from now on, even if the session still sends heartbeats. Its tasks are replaced at once, and
        the watermark no longer waits for it."""
        active = self._registry.active_session(node_id)
        if active is None or active.session_id != session_id:
            return
        log.info("node %s leaves the swarm", node_id)
        self._leaving.add(node_id)
        self._liveness.forget_node(node_id)
        self._acknowledgements.remove_node(node_id)
        self._watermark_stale.set()
        self._queue_node_change(node_id, NodeDown(NODE_LEFT, types.NODE_CAUSE_LEFT))

    def update_description(self, node_id: str, session_id: str, description: types.NodeDescription) -> None:
        """Queues the changed description of this session's node for the store.

        If the node is leaving the swarm, only the list of its used volumes is stored.
        """
        active = self._registry.active_session(node_id)
        if active is None or active.session_id != session_id:
            return
        if node_id in self._leaving:
            self._queue_node_change(node_id, NodeDown(NODE_LEFT, types.NODE_CAUSE_LEFT, description.used_volumes))
        else:
            self.record_heartbeat(node_id, active.via)
            self._queue_node_change(node_id, NodeReady(active.boot_id, description))
            self._descriptions_written[node_id] = self._intents_written

    def request_lease(self, node_id: str, session_id: str, request: int, reply: Reply) -> None:
        """Queues a node's request for leases, if it comes from the node's active session.

        So a host that runs a copy of the node's state directory gets no lease.
        """
        active = self._registry.active_session(node_id)
        if active is not None and active.session_id == session_id:
            self._leases.queue_request(node_id, request, reply)

    def record_heartbeat(self, node_id: str, via: str = "") -> None:
        """Records a heartbeat from a node whose session is at the manager `via`. An empty `via` means this manager."""
        active = self._registry.active_session(node_id)
        if active is None or active.via != via or node_id in self._leaving:
            return
        self._liveness.record_heartbeat(node_id, self._hub.clock.monotonic(), via)
        self._fitness.record_heartbeat(node_id, self._hub.clock.monotonic())
        self._acknowledgements.record_heartbeat(node_id)
        if node_id in self._down:  # the node was only slow
            self._down.discard(node_id)
            self._acknowledgements.add_node(node_id, self._hub.assignments.index)
            node = self._hub.snapshot.nodes.get(node_id)
            if node is not None:
                self._queue_node_change(node_id, NodeReady(active.boot_id, node.description))

    def relay_opened(self, relay: RelayingFollower) -> None:
        """Registers the connection of a follower. This replaces an older connection of the same follower."""
        self._relays[relay.manager_id] = relay
        relay.send_heartbeat(self.period, self._hub.clock.wall())
        relay.send_watermark(self._acknowledgements.watermark(self._hub.catch_up_with_store()))

    def relay_fell_silent(self, manager_id: str) -> None:
        """Extends the heartbeat deadlines of a silent follower's nodes, so that they have time to find another manager."""
        self._liveness.record_lost_follower(manager_id, self._hub.clock.monotonic())

    def relay_closed(self, relay: RelayingFollower) -> None:
        """Deactivates the sessions of a follower whose connection has ended.

        The follower announces them again when it reconnects."""
        if self._relays.get(relay.manager_id) is not relay:
            return
        del self._relays[relay.manager_id]
        self._liveness.record_lost_follower(relay.manager_id, self._hub.clock.monotonic())
        self._check_needed.beat()
        for claim in self._registry.deactivate_sessions_of_manager(relay.manager_id):
            self._acknowledgements.remove_node(claim.node_id)
        self._watermark_stale.set()

    def _queue_node_change(self, node_id: str, intent: NodeIntent) -> None:
        self._intents.put(node_id, intent)
        self._check_needed.beat()
        self._intents_waiting.set()

    def _end_session(self, loser: SessionClaim, end: dispatcher.SessionEnd) -> None:
        if loser.via == "":
            self._hub.end_session(loser.session_id, end)
        elif loser.via in self._relays:
            self._relays[loser.via].end_session(loser.node_id, loser.session_id, end)

    # ---------------------------------------------------------------------------------------------------------- the loops

    async def run(self) -> None:
        """Runs the leader's loops until this manager stops being the leader."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._check_nodes_and_send_heartbeats())
                group.create_task(self._write_statuses())
                group.create_task(self._write_nodes())
                group.create_task(self._announce_watermark())
                group.create_task(self._leases.run())
        finally:
            # If this manager leads again at once, its followers must reconnect now instead of waiting for a timeout.
            for relay in self._relays.values():
                relay.close()

    async def _check_nodes_and_send_heartbeats(self) -> None:
        """Checks in each tick which nodes are down or unfit, and sends the leader's heartbeats to the followers.

        While no node is late or faulty and no write or acknowledgement is pending, this loop wakes only to send heartbeats.
        """
        nodes, next_beat = None, 0.0
        while True:
            now = self._hub.clock.monotonic()
            self._update_period_and_record_own_heartbeat(now)
            if nodes is not self._hub.snapshot.nodes:
                nodes = self._hub.snapshot.nodes
                self._forget_removed_nodes()
            late = self._liveness.late_or_disconnected_nodes(now)
            self._declare_silent_nodes_down(late, now)
            self._acknowledgements.count_tick(alive=self._slow_nodes.answering_nodes)
            self._update_unfit_nodes(now)
            if now >= next_beat - TICK / 2:
                next_beat = now + aligned(LEADER_BEAT)
                for relay in self._relays.values():
                    relay.send_heartbeat(self.period, self._hub.clock.wall())
            self._watermark_stale.set()
            may_rest = not late and self._has_nothing_pending() and self._liveness.try_skip_checks_until(next_beat)
            if not may_rest or await self._check_needed.within(next_beat - self._hub.clock.monotonic()):
                await asyncio.sleep(aligned(TICK))

    def _has_nothing_pending(self) -> bool:
        is_waiting = self._expected or self._is_writing_nodes
        return not is_waiting and self._acknowledgements.is_all_acknowledged and self._fitness.is_idle

    def _declare_silent_nodes_down(self, late: Sequence[str], now: float) -> None:
        """Probes the nodes whose heartbeats are late, and marks those as down that have been silent for too long."""
        slow = self._slow_nodes.find_slow_nodes(filter(None, map(self._hub.snapshot.nodes.get, late)), now, self.period)
        gone = self._slow_nodes.gone if is_period_raised_by_swarm_size(self._hub.snapshot) else set()
        for node_id in self._liveness.take_expired_nodes(now, slow, gone):
            why = "its host does not answer" if node_id in gone else f"no heartbeat within {self._liveness.timeout:g} s"
            log.warning("node %s: %s; it is down", node_id, why)
            self._down.add(node_id)
            self._acknowledgements.remove_node(node_id)
            self._expected.pop(node_id, None)
            self._queue_node_change(node_id, NodeDown(why))
        for node_id in [node_id for node_id, until in self._expected.items() if until <= now]:
            del self._expected[node_id]
            self._acknowledgements.remove_node(node_id)

    def _update_unfit_nodes(self, now: float) -> None:
        if not self._is_writing_nodes:  # or the store may still have reports that were withdrawn long ago
            for node_id, unfit in self._fitness.judge_nodes(
                self._hub.store_snapshot(), self._hub.clock.wall(), now
            ).items():
                self._queue_node_change(node_id, FitnessVerdict(unfit))
        for node_id in self._fitness.nodes_out_of_service():
            self._acknowledgements.remove_node(node_id)

    def _update_period_and_record_own_heartbeat(self, now: float) -> None:
        period = self._hub.preferred_period()
        if period != self._liveness.period:
            self._liveness.change_period(period, now)
        self._hub.record_leader_heartbeat(period)

    def _forget_removed_nodes(self) -> None:
        nodes = self._hub.snapshot.nodes
        # Most removed nodes were already down, and `HeartbeatDeadlines` forgets nodes that are down.
        known = {*self._liveness.watched_nodes(), *self._leaving, *self._down, *self._registry.known_nodes()}
        for node_id in [node_id for node_id in known if node_id not in nodes]:
            self._liveness.forget_node(node_id)
            self._leaving.discard(node_id)
            self._down.discard(node_id)
            self._acknowledgements.remove_node(node_id)
            self._registry.forget_node(node_id)
            self._expected.pop(node_id, None)

    async def _announce_watermark(self) -> None:
        announced = 0
        pace = Pace(WATERMARK_INTERVAL)
        while True:
            await self._watermark_stale.wait()
            self._watermark_stale.clear()
            watermark = self._acknowledgements.watermark(self._hub.catch_up_with_store())
            if watermark <= announced:
                continue
            announced = watermark
            self._hub.announce_watermark(watermark)
            for relay in self._relays.values():
                relay.send_watermark(watermark)
            # Only stopping tasks and updates of routes wait for the watermark. Without this pause, each status of a starting
            # service would cause an announcement.
            await pace.pause()

    async def _write_statuses(self) -> None:
        queue = self._hub.statuses
        now = self._hub.clock.monotonic
        next_write_at = 0.0
        while True:
            await self._statuses_waiting.wait()
            self._statuses_waiting.clear()
            while queue:
                await asyncio.sleep(max(0.0, next_write_at - now()))
                batch = queue.take_batch()
                next_write_at = now() + STATUS_BATCH_DELAY
                committed = False
                try:
                    await self._wait_for_node_descriptions_to_be_written(batch)
                    committed = await self._commit_statuses(status_changes(self._hub.snapshot, batch))
                finally:  # also if the leadership ends meanwhile
                    if not committed:
                        queue.requeue(batch)
                if committed:
                    self._acknowledge_statuses(batch)

    async def _wait_for_node_descriptions_to_be_written(self, batch: StatusBatch) -> None:
        """If tasks have ended in this batch, waits for the pending write of their nodes' descriptions.

        A node's description may show why the task failed, for example that a plugin is down. The scheduler needs to know
        this before it places the replacement task.
        """
        nodes = {node_id for (_, node_id), status in batch.statuses.items() if status.state > types.TASK_STATE_RUNNING}
        for written in set(filter(None, map(self._descriptions_written.get, nodes))):
            await written.wait()

    async def _commit_statuses(self, changes: Sequence[Change]) -> bool:
        """Writes task statuses to the store, and returns whether all were written. Writing one twice does no harm."""
        try:
            await self._transactions.commit_in_parts(changes)
        except SwarmError as error:
            log.warning("cannot save the status of tasks in the Raft log; retrying: %s", error)
            await asyncio.sleep(COMMIT_RETRY_DELAY)
            return False
        return True

    def _acknowledge_statuses(self, batch: StatusBatch) -> None:
        self._hub.acknowledge_statuses(batch.sequences)
        for relay in self._relays.values():
            sequence = batch.sequences.get(reporter_name_of_relay(relay))
            if sequence is not None:
                relay.acknowledge_statuses(sequence)

    async def _write_nodes(self) -> None:
        now, next_write_at = self._hub.clock.monotonic, 0.0
        while True:
            await self._intents_waiting.wait()
            self._intents_waiting.clear()
            await asyncio.sleep(max(NODE_BATCH_DELAY, next_write_at - now()))
            intents = self._intents.take_all()
            written, self._intents_written = self._intents_written, asyncio.Event()
            changes = intents.changes(self._hub.store_snapshot(), self._hub.clock.wall())
            next_write_at = now() + min(MAX_NODE_BATCH_DELAY, NODE_BATCH_DELAY * len(changes))
            self._is_writing_nodes = True
            try:
                await self._transactions.commit_in_parts(changes)
            except SwarmError as error:
                self._intents.requeue(intents)
                self._intents_waiting.set()
                if not isinstance(error, Conflict):  # on a conflict, decide again at once
                    log.warning("cannot save the status of nodes in the Raft log; retrying: %s", error)
                    await asyncio.sleep(COMMIT_RETRY_DELAY)
            self._is_writing_nodes = False
            written.set()


def reporter_name_of_relay(relay: RelayingFollower) -> str:
    """The name that identifies this follower's connection in the status queue, so that it gets its acknowledgements."""
    return f"relay/{relay.manager_id}/{relay.number}"
