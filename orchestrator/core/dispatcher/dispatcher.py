"""The dispatcher of one manager: it serves the agents' sessions and reports to the leader.

`Dispatcher` connects three sides:

* The store: each batch of events updates the nodes' assignments, and is sent to the sessions that it affects.
* The agents: sessions start, report and end (`session_service`).
* The Raft leader: a `LeaderLink` handles the sessions' reports. On the leader it decides and writes (`leader/`), on a
  follower it relays them to the leader (`relay/`).

A node's *assignments* are the objects that its agent must hold. An *index* numbers the entries of the Raft log. The
*watermark* is the index up to which all live nodes have applied the changes of endpoints. Of a *large service*, which has
many tasks, an agent gets only a sample of endpoints unless it asks for all.

When the leader changes, the dispatcher replaces the leader link and announces all sessions to the new one. The agents do
not notice. A manager that misses its leader for two heartbeat periods ends its sessions. Its agents then find another
manager before the leader would declare them down.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterable

from swarm.basics.clock import Clock, timestamp
from swarm.basics.ids import IdSource
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.supervision import Loop
from swarm.rpc.call_priority import CallPriority
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import Leadership
from orchestrator.core.dispatcher.assignments.diff import AssignmentDiff
from orchestrator.core.dispatcher.assignments.large_services import LargeServiceThreshold
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.dispatcher.liveness import BEAT_MARGIN, LEADER_BEAT, LEADERLESS_CHECKS, LeaderContact
from orchestrator.core.dispatcher.sessions.leader_link import LeaderLink, run_until_leadership_changes
from orchestrator.core.dispatcher.sessions.outbox import Outbox
from orchestrator.core.dispatcher.sessions.send_queue import BATCH, SendQueue
from orchestrator.core.dispatcher.sessions.session import NO_LEADER, NO_MANAGER, AgentSession, wanted_large_services
from orchestrator.core.dispatcher.sessions.settings import SETTINGS_KINDS, SettingsSource, heartbeat_period_for
from orchestrator.core.dispatcher.sessions.statuses import StatusQueue
from orchestrator.core.store import Events, Snapshot, Store, Watch, kinds
from orchestrator.core.store.faults import STRICT, Faults

LARGE_DEPLOYMENT = 30  # sessions that get tasks from one batch of store events
IMPLICIT_ACK_INTERVAL = 0.1  # seconds between two acknowledgements for all sessions

type MakeLeaderLink = Callable[[Dispatcher, Leadership, str], LeaderLink | None]


class Dispatcher:
    """Serves the agents' sessions on one manager, and reports to the leader.

    Create it before the server starts, and keep its `loops` running for as long as the manager lives.

    `make_leader_link(dispatcher, leadership, previous_leader)` creates the link to the current leader, or returns
    None if there is no leader."""

    def __init__(
        self, store: Store, *, node_id: str, leadership: Callable[[], Leadership], make_leader_link: MakeLeaderLink,
        election_timeout: Callable[[], float], is_current: Callable[[], bool], check_leader: Callable[[], None],
        call_priority: CallPriority, clock: Clock, ids: IdSource, faults: Faults = STRICT,
    ) -> None:  # fmt: skip
        self.node_id = node_id
        self.clock = clock
        self.pulse = Pulse()
        self.statuses = StatusQueue()
        self._queue: SendQueue[Outbox] = SendQueue()
        self._enqueued = Pulse()
        self._call_priority = call_priority
        self._store = store
        self._ids = ids
        self._leadership = leadership
        self.election_timeout = election_timeout
        self._is_current = is_current
        self.check_leader = check_leader
        self._make_leader_link = make_leader_link
        self.assignments = AssignmentTracker(
            store.snapshot(), LargeServiceThreshold.configured(), seed=node_id, faults=faults
        )
        self._samples_changed = False
        self._implicit_acks_due = asyncio.Event()
        self._sessions: dict[str, AgentSession] = {}
        self._by_node: dict[str, set[str]] = {}
        self._leader_link: LeaderLink | None = None
        self._previous_leader = ""
        self._leadership_changed = asyncio.Event()
        self._leader_contact = LeaderContact()
        self._leader_beat = Pulse()
        self.dismissed = False  # whether the leader said that this node is no longer a manager
        self._period_from_leader: float | None = None
        self._watermark = 0
        self._watermark_moved = Pulse()
        self._watch: Watch | None = None
        self._settings = SettingsSource(self.snapshot, self.period)

    # ----------------------------------------------------------------------------------------------------------- state

    @property
    def snapshot(self) -> Snapshot:
        """The snapshot of the store from which the sessions' current assignments were computed."""
        return self.assignments.snapshot

    def store_snapshot(self) -> Snapshot:
        """The newest snapshot of the store. The sessions may not have received its changes yet."""
        return self._store.snapshot()

    @property
    def log_position(self) -> tuple[int, int]:
        """The swarm's epoch and the index of the newest applied log entry. Agents compare these to detect a stale manager.

        Each recovery or restore of the swarm begins a new epoch.
        """
        cluster = self.snapshot.cluster
        return (cluster.epoch if cluster is not None else 0, self._store.snapshot().index)

    def catch_up_with_store(self) -> int:
        """Applies pending store events to the nodes' assignments, and returns the index of the last log entry.

        That entry may have changed no object. All managers must count such entries, because an agent refuses assignments
        with a lower index than it has already received from any manager.
        """
        if self._watch is None:  # the loop that follows the store waits for its start
            return self.assignments.index
        index = self._store.snapshot().index
        events = self._watch.take()
        if events is not None:
            self._apply_events(events)
        return max(index, self.assignments.index)

    @property
    def session_count(self) -> int:
        return len(self._sessions)

    @property
    def period(self) -> float:
        """The heartbeat period in seconds: the one that the leader announced, or else this manager's own choice."""
        if self._period_from_leader is not None:
            return self._period_from_leader
        return self.preferred_period()

    def preferred_period(self) -> float:
        """The heartbeat period in seconds that this manager would choose as the leader."""
        return heartbeat_period_for(self.snapshot, self.election_timeout())

    @property
    def has_leader(self) -> bool:
        """Whether this manager is the leader, or has recently received a heartbeat from it."""
        return self._leader_contact.was_heard_recently(self.clock.monotonic(), self.period)

    def was_removed(self, node_id: str) -> bool:
        """Whether the node was removed from the swarm.

        Only the list of revoked nodes proves this. A node that is missing from the store may instead have joined so recently
        that this manager's replica does not have it yet.
        """
        cluster = self.snapshot.cluster
        return cluster is not None and any(revoked.node_id == node_id for revoked in cluster.revoked_nodes)

    # --------------------------------------------------------------------------------------------------- the agents' side

    def begin_session(self, node_id: str, hello: dispatcher.SessionHello) -> AgentSession:
        """Creates the session of an admitted agent. An earlier session of the same agent process on this manager ends."""
        session_id = f"{int(self.clock.wall() * 1000):013x}-{self._ids()}"
        settings = self._settings.for_node(node_id)
        start = dispatcher.SessionStart(session_id=session_id, settings=settings, now=timestamp(self.clock.wall()))
        outbox = Outbox(start, lambda: self._build_full_assignments(session), self._schedule_outbox)
        session: AgentSession = AgentSession(node_id, session_id, hello, outbox, settings=settings)
        session.index_to_acknowledge = self.assignments.index
        for other in [self._sessions[id_] for id_ in self._by_node.get(node_id, ())]:
            if other.hello.boot_id == hello.boot_id:
                other.outbox.end_session(
                    dispatcher.SESSION_END_REASON_UNSPECIFIED, "this node has opened a newer connection to the manager"
                )
        self._sessions[session_id] = session
        self._by_node.setdefault(node_id, set()).add(session_id)
        if self._watermark and self.assignments.has_stopping_task(node_id):
            session.outbox.queue_watermark(self._watermark)
        if self._leader_link is not None:
            self._leader_link.session_started(session, resumed=False)
        return session

    def finish_session(self, session: AgentSession) -> None:
        """Forgets a session whose stream has ended."""
        if self._sessions.pop(session.session_id, None) is None:
            return
        session.outbox.close()
        for id_ in list(session.reads):
            session.deliver_read_result(dispatcher.ReadResult(id=id_, outcome=dispatcher.ReadResult.OUTCOME_DECLINED))
        remaining = self._by_node[session.node_id]
        remaining.discard(session.session_id)
        if not remaining:
            del self._by_node[session.node_id]
        self.assignments.samples.forget_session(session.reader)
        self.statuses.forget_reporter(session.reporter_name)
        if self._leader_link is not None:
            self._leader_link.session_ended(session)

    def report_outdated_agent(self, node_id: str, description: types.NodeDescription) -> None:
        """Tells the leader the version of an agent that is too old for a session.

        If the report gets lost, the agent's next attempt repeats it.
        """
        if self._leader_link is not None:
            self._leader_link.agent_refused(node_id, description.engine_version, description.feature_level)

    def record_heartbeat(self, session: AgentSession) -> None:
        if self._leader_link is not None and session.session_id in self._sessions:
            self._leader_link.heartbeat_received(session.node_id)

    def request_leases(self, session: AgentSession, request: int) -> None:
        if self._leader_link is not None and session.session_id in self._sessions:
            self._leader_link.lease_requested(session, request)

    def report_leaving(self, session: AgentSession) -> None:
        """Tells the leader that the session's node leaves the swarm."""
        session.leaving = True
        if self._leader_link is not None and session.session_id in self._sessions:
            self._leader_link.node_leaving(session)

    def description_changed(self, session: AgentSession, description: types.NodeDescription) -> None:
        session.hello.description.CopyFrom(description)
        if self._leader_link is not None and session.session_id in self._sessions:
            self._leader_link.description_changed(session)

    def queue_statuses(self, session: AgentSession, batch: dispatcher.StatusBatch) -> None:
        """Queues the statuses that an agent reports.

        Raises ResourceExhausted if the queue is full, InvalidArgument if a status is too large.
        """
        # The queue holds one status for each task. Drop reports from other nodes, so that they cannot replace the
        # report of the task's own node.
        tasks = self._store.snapshot().tasks
        own = [
            update
            for update in batch.updates
            if (task := tasks.get(update.task_id)) is None or task.node_id in ("", session.node_id)
        ]
        self.statuses.add_report(session.reporter_name, batch.sequence, session.node_id, own)
        if self._leader_link is not None:
            self._leader_link.statuses_queued()

    def record_applied_index(self, session: AgentSession, index: int) -> None:
        """Records that an agent has applied all changes of endpoints and routes up to `index`, and tells the leader."""
        session.acknowledged = max(session.acknowledged, index)
        if self._leader_link is not None:
            self._leader_link.changes_applied(session.node_id, session.applied_index(self.assignments.index))

    def send_wanted_endpoints(self, session: AgentSession, interest: dispatcher.Interest) -> None:
        """Sends an agent all endpoints of the large services for which it has asked, instead of only a sample."""
        index = self.catch_up_with_store()
        changes = self.assignments.samples.set_wanted_large_services(session.reader, wanted_large_services(interest))
        if changes:
            session.outbox.queue_assignments(self.log_position[0], index, changes)

    def sessions(self) -> list[AgentSession]:
        return list(self._sessions.values())

    def session_of(self, node_id: str) -> AgentSession | None:
        """The node's only session on this manager, or None. If it has several, none is used: one may be from a cloned host."""
        ids = self._by_node.get(node_id, ())
        return self._sessions[next(iter(ids))] if len(ids) == 1 else None

    # --------------------------------------------------------------------------------------------------- the leader's side

    def record_leader_heartbeat(self, period: float | None = None) -> None:
        """Records that a leader is alive. `period` is the heartbeat period in seconds that it chose.

        `has_leader` becomes true only if this manager's replica is current, because agents act on the node roles that
        this manager sends them.
        """
        self.dismissed = False
        self._leader_beat.beat()
        had_one = self.has_leader
        if self._is_current():
            self._leader_contact.record_heartbeat(self.clock.monotonic())
        if period is not None and period != self._period_from_leader:
            self._period_from_leader = period
            self._send_changed_settings(())
        if not had_one:
            self.pulse.beat()

    def end_sessions_after_demotion(self) -> None:
        """Ends all sessions, because the leader says that this node was demoted or removed.

        This node's own agent must learn its new role. The other agents should find another manager without a timeout.
        """
        self.dismissed = True
        self.end_all_sessions(dispatcher.SESSION_END_REASON_NO_LEADER, NO_MANAGER)

    def acknowledge_statuses(self, sequences: dict[str, int]) -> None:
        """Notifies agents that their task statuses are committed.

        `sequences` has the number of each session's last committed batch of statuses.
        """
        for reporter, sequence in sequences.items():
            if session := self._sessions.get(reporter.removeprefix("session/")):
                session.outbox.queue_status_ack(sequence, urgent=not self._is_throttled)

    def send_leases(self, session_id: str, leases: dispatcher.Leases) -> None:
        """Sends an agent the leader's answer to its request for leases.

        A lease permits a node to keep running a task that must never run twice.
        """
        session = self._sessions.get(session_id)
        if session is not None:
            session.outbox.queue_leases(leases)

    def announce_watermark(self, index: int) -> None:
        """Notifies agents with stopping tasks that all live nodes have applied every change up to `index`."""
        if index <= self._watermark:
            return
        self._watermark = index
        self._watermark_moved.beat()
        for session in self._sessions_of(self.assignments.stopping_nodes):
            session.outbox.queue_watermark(index, urgent=not self._is_throttled)

    async def wait_for_watermark(self, index: int) -> None:
        """Returns when all live nodes have applied every change up to `index`. The caller sets the deadline."""
        await self._watermark_moved.wait_until(lambda: self._watermark >= index)

    def end_session(self, session_id: str, end: dispatcher.SessionEnd) -> None:
        """Ends a session of this manager at the leader's request."""
        session = self._sessions.get(session_id)
        if session is not None:
            session.outbox.end_session(end.reason, end.message)

    def end_all_sessions(self, reason: dispatcher.SessionEndReason.ValueType, message: str) -> None:
        for session in self._sessions.values():
            session.outbox.end_session(reason, message)

    # ---------------------------------------------------------------------------------------------------------- the loops

    def leadership_changed(self, _: Leadership | None = None) -> None:
        """Wakes the loop that keeps the link to the current leader.

        Call this when the leader changes, and when a leader's address may have changed.
        """
        self._leadership_changed.set()

    def loops(self) -> dict[str, Loop]:
        """The background loops, for a supervisor."""
        return {
            "assignments": self._watch_store,
            "network acknowledgements": self._send_implicit_acks,
            "send queue": self._let_outboxes_send,
            "node reports": self._run_link_to_each_leader,
            "leader contact": self._end_sessions_if_leader_is_silent,
        }

    async def _watch_store(self) -> None:
        snapshot, watch = self._store.watch()
        self._watch = watch
        try:
            self._apply_events(Events(snapshot, None))
            del snapshot  # or it would stay in memory forever
            async for events in watch:
                self._apply_events(events)
        finally:
            self._watch = None
            watch.close()

    def _apply_events(self, events: Events) -> None:
        keys = None if events.changes is None else [(change.kind, change.id) for change in events.changes]
        diff = self.assignments.apply(events.snapshot, keys)
        if diff is None:
            for session in self._sessions.values():
                session.index_to_acknowledge = self.assignments.index
                session.outbox.resend_all_assignments()
        else:
            self._queue_changes_for_sessions(diff)
            self._samples_changed |= diff.sampled
        if self._samples_changed and self.assignments.stopping_nodes:
            self._implicit_acks_due.set()
        if keys is None or any(kind in SETTINGS_KINDS for kind, _ in keys):
            node_ids = None if keys is None else [id_ for kind, id_ in keys if kind is kinds.NODE]
            self._send_changed_settings(node_ids)
            self._end_sessions_of_removed_nodes(node_ids)
        if self._leader_link is not None:
            self._leader_link.assignments_changed(diff)
        self.pulse.beat()

    def _queue_changes_for_sessions(self, diff: AssignmentDiff) -> None:
        """Queues each session's part of the changes. During a large deployment, changes that are not urgent are held back."""
        must_acknowledge, epoch = diff.nodes_that_must_acknowledge(), self.log_position[0]
        updates = [
            (
                session,
                changes,
                must_acknowledge is None or session.node_id in must_acknowledge or session.reader in diff.readers,
            )
            for session in self._sessions_of(diff.affected_nodes())
            if (changes := diff.changes_for_node(session.node_id, session.reader))
        ]
        if sum(not needs_ack for _, _, needs_ack in updates) >= LARGE_DEPLOYMENT:
            self._queue.throttle(self.clock.monotonic())
        throttled = self._is_throttled
        for session, changes, needs_ack in updates:
            if needs_ack:
                session.index_to_acknowledge = diff.index
            # New endpoints must not queue behind the tasks of a large deployment.
            bulk = (diff.may_be_delayed(changes) and not throttled) if needs_ack else throttled
            urgent = not bulk or session.node_id in diff.replacing
            session.outbox.queue_assignments(epoch, diff.index, changes, urgent=urgent, same_endpoints=not needs_ack)
            if self._watermark and self.assignments.has_stopping_task(session.node_id):
                session.outbox.queue_watermark(self._watermark, urgent=urgent)

    @property
    def _is_throttled(self) -> bool:
        return self._queue.is_throttled(self.clock.monotonic())

    def _schedule_outbox(self, outbox: Outbox, urgent: bool) -> None:
        ready_at = self._queue.ready_at()
        self._queue.put(outbox, self.clock.monotonic(), urgent=urgent)
        if self._queue.ready_at() < ready_at:
            self._enqueued.beat()

    async def _let_outboxes_send(self) -> None:
        """Lets the sessions send their queued messages, at the pace that the send queue sets."""
        while True:
            delay = self._queue.ready_at() - self.clock.monotonic()
            if delay > 0:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(delay if math.isfinite(delay) else None):
                        await self._enqueued.wait()
            batch = self._queue.take_ready(self.clock.monotonic())
            for outbox in batch:
                outbox.allow_sending()
            if len(batch) == BATCH:
                await self._call_priority.yield_to_calls()

    async def _send_implicit_acks(self) -> None:
        """Acknowledges changes of large services on behalf of the agents that did not need them.

        An agent with only a sample of a service's endpoints is not sent most changes, but the watermark waits for every node.
        This loop works only while a task is stopping. At other times the watermark may lag, so an update of the proxy's routes
        that waits for it may time out.
        """
        while True:
            await self._implicit_acks_due.wait()
            index = self.catch_up_with_store()
            self._implicit_acks_due.clear()
            self._samples_changed = False
            if self._leader_link is not None:
                for session in self._sessions.values():
                    self._leader_link.changes_applied(session.node_id, session.applied_index(index))
            await asyncio.sleep(IMPLICIT_ACK_INTERVAL)
            # The leader may have seen the changes in a batch with a later index.
            if self._watermark < self.assignments.index:
                self._samples_changed = True
                if self.assignments.index > index and self.assignments.stopping_nodes:
                    self._implicit_acks_due.set()

    def _build_full_assignments(self, session: AgentSession) -> tuple[int, int, list[bytes]]:
        """Builds the content of a message that replaces all of the agent's assignments: the epoch, the index and the objects.

        It first applies pending store events. Afterwards it discards the digests that the agent sent when it connected.
        """
        index = self.catch_up_with_store()
        fragments = self.assignments.all_assignments_of(session.node_id, session.held, session.reader)
        session.held = {}  # the digests describe what the agent held before this message
        return self.log_position[0], index, fragments

    def _end_sessions_of_removed_nodes(self, node_ids: Iterable[str] | None) -> None:
        for session in self._sessions_of(node_ids):
            if session.node_id not in self.snapshot.nodes:
                session.outbox.end_session(
                    dispatcher.SESSION_END_REASON_REMOVED, f"node {session.node_id} was removed from the swarm"
                )

    def _send_changed_settings(self, node_ids: Iterable[str] | None) -> None:
        """Sends changed settings to the sessions of these nodes. None means that any node may have changed."""
        if self._settings.update(self.snapshot, self.period):
            node_ids = None
        for session in self._sessions_of(node_ids):
            settings = self._settings.for_node(session.node_id)
            if settings != session.settings:
                session.settings = settings
                session.outbox.queue_settings(settings)

    def _sessions_of(self, node_ids: Iterable[str] | None) -> list[AgentSession]:
        """The sessions of these nodes. None means all sessions."""
        if node_ids is None:
            return list(self._sessions.values())
        return [self._sessions[id_] for node_id in node_ids for id_ in self._by_node.get(node_id, ())]

    async def _end_sessions_if_leader_is_silent(self) -> None:
        """Ends all sessions whenever this manager has received no heartbeat from a leader for two heartbeat periods.

        Raft pauses its own heartbeats in an idle swarm. So this loop asks Raft to check the leader as soon as a
        heartbeat of the leader's dispatcher is late.
        """
        is_on_time = False
        while True:
            leadership = self._leadership()
            if leadership.is_leader and leadership.ready:
                self.record_leader_heartbeat()
            if not self._leader_contact.was_heard_ignoring_pauses(self.clock.monotonic(), self.period):
                self.end_all_sessions(dispatcher.SESSION_END_REASON_NO_LEADER, NO_LEADER)
            timeout = LEADER_BEAT + BEAT_MARGIN if is_on_time else self.period / LEADERLESS_CHECKS
            if not (is_on_time := await self._leader_beat.within(timeout)):
                self.check_leader()

    async def _run_link_to_each_leader(self) -> None:
        """Runs the link that takes the sessions' reports to the leader, and replaces it if the leader changes."""
        while True:
            self._leadership_changed.clear()
            leadership = self._leadership()
            leader_link = self._make_leader_link(self, leadership, self._previous_leader)
            work = None if leader_link is None else self._run_leader_link(leader_link, leadership)
            try:
                await run_until_leadership_changes(leadership, work, self._leadership, self._leadership_changed)
            finally:
                self._leader_link = None
                self._previous_leader = leadership.leader_id or self._previous_leader

    async def _run_leader_link(self, leader_link: LeaderLink, leadership: Leadership) -> None:
        if leadership.is_leader:
            self._period_from_leader = None
            self.record_leader_heartbeat()
        self._leader_link = leader_link
        for session in self._sessions.values():
            leader_link.session_started(session, resumed=True)
            leader_link.changes_applied(session.node_id, session.applied_index(self.assignments.index))
        if self.statuses:
            leader_link.statuses_queued()
        await leader_link.run()
