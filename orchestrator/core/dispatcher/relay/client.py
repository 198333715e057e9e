"""Connects the dispatcher of a follower to that of the leader.

`RelayClient` is a follower's `LeaderLink`. It keeps one stream to the leader open and sends:

* the sessions that began, ended, or were refused;
* the nodes that were heard, up to four times per heartbeat period. An empty list is the follower's own heartbeat;
* the log index up to which each agent has applied the changes of endpoints;
* statuses in batches, with a few batches in flight at a time.

The leader sends acknowledgements, sessions that must end, its own heartbeats, and the *watermark*: the index up to which
all live nodes have applied those changes. If the stream breaks, the follower sends its sessions, applied indexes and
unacknowledged statuses again on the next stream. `server` is the leader's end of the stream.

A busy manager reads only a few messages of a stream each second. So queued messages are bundled.
"""

import asyncio
import logging
import math
import random
from collections.abc import AsyncIterator, Callable
from typing import Any

import grpc
from swarm.basics.clock import seconds_of
from swarm.basics.errors import NodeRemoved, PermissionDenied, Unavailable, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff
from swarm.concurrency.timers import Alarm, aligned
from swarm.rpc.pacing import Pace
from swarm.rpc.streams import start_call
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1.dispatcher_pb2_grpc import DispatcherRelayStub

from orchestrator.core.dispatcher.assignments.diff import AssignmentDiff
from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.liveness import FOLLOWER_BEAT, LEADER_BEAT, relay_interval
from orchestrator.core.dispatcher.sessions.session import AgentSession
from orchestrator.core.dispatcher.sessions.statuses import StatusBatch

log = logging.getLogger(__name__)

STATUS_BATCH_DELAY = 0.002  # seconds in which a follower batches statuses; the leader batches them again
ACK_INTERVAL = 0.02  # seconds between two messages with applied indexes, after a burst
MAX_IN_FLIGHT = 3  # unacknowledged batches of statuses
SILENCE_TIMEOUT = 3.0  # seconds by which the leader's heartbeat may be late, before the stream is reopened
SILENCE_ELECTIONS = 3.0  # the same in election timeouts; the longer time applies, and at least a heartbeat period
MAXIMUM_QUEUE = 10_000  # messages that wait for a slow peer
BUNDLE_BYTES = 64 << 10  # queued messages are bundled up to this size
_BACKOFF = Backoff(first=0.05, maximum=1.0)


class RelayClient:
    """A follower's `LeaderLink`, which relays the reports of its sessions to the leader.

    `open_channel` opens a channel to the leader."""

    def __init__(self, hub: Dispatcher, open_channel: Callable[[], grpc.aio.Channel], *, rng: random.Random) -> None:
        self._hub = hub
        self._open_channel = open_channel
        self._rng = rng
        self._queue: asyncio.Queue[dispatcher.RelayUp] | None = None
        self._heard: set[str] = set()
        self._beat = Alarm(self._send_heartbeat_and_schedule_next)
        self._beat_sent_at = self._beat_due_at = -math.inf  # by the event loop's clock; none is due without a stream
        self._advanced = Pulse()  # the store's index may have risen
        self._applied_indexes: dict[str, int] = {}
        self._watermark = 0
        self._responded = asyncio.Event()
        self._applied_indexes_waiting = asyncio.Event()
        self._statuses_waiting = asyncio.Event()
        self._batches: list[StatusBatch] = []  # sent but not acknowledged, in order
        self._batch_done = asyncio.Event()

    # ----------------------------------------------------------------------------------------------------- the sessions

    def session_started(self, session: AgentSession, *, resumed: bool) -> None:
        if not resumed:  # `_run_one_stream` announces the earlier sessions
            self._queue_or_abandon_stream(self._session_message(session, resumed=False))

    def session_ended(self, session: AgentSession) -> None:
        self._heard.discard(session.node_id)
        relayed = dispatcher.RelaySession(node_id=session.node_id, session_id=session.session_id, ended=True)
        self._queue_or_abandon_stream(dispatcher.RelayUp(session=relayed))

    def agent_refused(self, node_id: str, version: str, feature_level: int) -> None:
        refusal = dispatcher.RelayRefusal(node_id=node_id, version=version, feature_level=feature_level)
        self._queue_or_abandon_stream(dispatcher.RelayUp(refusal=refusal))

    def node_leaving(self, session: AgentSession) -> None:
        self._queue_or_abandon_stream(self._session_message(session, resumed=True))

    def description_changed(self, session: AgentSession) -> None:
        relayed = dispatcher.RelayDescription(
            node_id=session.node_id, session_id=session.session_id, description=session.hello.description
        )
        self._queue_or_abandon_stream(dispatcher.RelayUp(description=relayed))

    def heartbeat_received(self, node_id: str) -> None:
        self._heard.add(node_id)
        now, interval = asyncio.get_running_loop().time(), relay_interval(self._hub.period)
        # Wait one interval for the other nodes, and never send twice within an interval.
        has_heard_from_all_nodes = len(self._heard) >= self._hub.session_count
        due_at = (self._beat_sent_at if has_heard_from_all_nodes else now) + interval
        if due_at < self._beat_due_at:
            self._beat_due_at = due_at
            self._beat.set(due_at - now)

    def lease_requested(self, session: AgentSession, request: int) -> None:
        relayed = dispatcher.RelayLeaseRequest(node_id=session.node_id, session_id=session.session_id, request=request)
        self._queue_or_abandon_stream(dispatcher.RelayUp(lease_request=relayed))

    def changes_applied(self, node_id: str, index: int) -> None:
        self._applied_indexes[node_id] = index
        self._applied_indexes_waiting.set()

    def assignments_changed(self, diff: AssignmentDiff | None) -> None:
        self._advanced.beat()  # the leader computes the assignments itself

    def statuses_queued(self) -> None:
        self._statuses_waiting.set()

    def _queue_or_abandon_stream(self, message: dispatcher.RelayUp) -> None:
        if self._queue is None:
            return
        if self._queue.qsize() >= MAXIMUM_QUEUE:
            self._queue = None  # the stream is too slow: reopen it and announce everything again
            return
        self._queue.put_nowait(message)

    @staticmethod
    def _session_message(session: AgentSession, *, resumed: bool) -> dispatcher.RelayUp:
        return dispatcher.RelayUp(
            session=dispatcher.RelaySession(
                node_id=session.node_id,
                session_id=session.session_id,
                hello=session.hello,
                resumed=resumed,
                leaving=session.leaving,
            )
        )

    # ------------------------------------------------------------------------------------------------------- the stream

    async def run(self) -> None:
        """Keeps a stream to the leader open until cancelled."""
        delays = _BACKOFF.delays(self._rng)
        while True:
            began = self._hub.clock.monotonic()
            try:
                await self._run_one_stream()
            except Unavailable as error:
                raise_if_cancelled()
                log.info("lost the connection that passes the agents' reports to the leader; reconnecting: %s", error)
            if self._hub.clock.monotonic() - began > silence_timeout(self._hub):
                delays = _BACKOFF.delays(self._rng)
            await asyncio.sleep(next(delays))

    async def _run_one_stream(self) -> None:
        """Opens a stream to the leader, announces all sessions, and relays their reports. Raises Unavailable when it breaks."""
        queue: asyncio.Queue[dispatcher.RelayUp] = asyncio.Queue()
        self._queue, self._responded = queue, asyncio.Event()
        self._queue_or_abandon_stream(dispatcher.RelayUp(hello=dispatcher.RelayHello(manager_id=self._hub.node_id)))
        for session in self._hub.sessions():
            self._queue_or_abandon_stream(self._session_message(session, resumed=True))
            self._applied_indexes[session.node_id] = session.applied_index(self._hub.assignments.index)
            self._heard.add(session.node_id)
        self._applied_indexes_waiting.set()
        try:
            async with self._open_channel() as channel:
                call = start_call(DispatcherRelayStub(channel).Relay, self._outgoing_messages(queue))
                await self._exchange_until_stream_ends(call)
        finally:
            self._queue = None
            for batch in reversed(self._batches):  # newest first, so that newer statuses win
                self._hub.statuses.requeue(batch)
            self._batches.clear()

    async def _outgoing_messages(self, queue: asyncio.Queue[dispatcher.RelayUp]) -> AsyncIterator[dispatcher.RelayUp]:
        yield await queue.get()  # the hello
        await self._responded.wait()
        while True:
            message = await queue.get()
            size = message.ByteSize()
            while size < BUNDLE_BYTES and not queue.empty():
                message.more.append(queue.get_nowait())
                size += message.more[-1].ByteSize()
            yield message

    async def _exchange_until_stream_ends(self, call: Any) -> None:
        """Sends the agents' reports and handles the leader's messages. Raises Unavailable when the stream ends."""
        try:
            async with asyncio.TaskGroup() as group:
                self._send_heartbeat_and_schedule_next()
                loops = self._send_applied_indexes, self._repeat_applied_indexes, self._send_statuses
                senders = [group.create_task(loop()) for loop in loops]
                reason = await self._receive_messages(call)
                for sender in senders:
                    sender.cancel()
        finally:
            self._beat.cancel()
            self._beat_due_at = -math.inf
            call.cancel()
        raise Unavailable(reason)

    async def _receive_messages(self, call: Any) -> str:
        """Handles the leader's messages. Returns why the stream ended."""
        timeout = silence_timeout(self._hub)
        try:
            while self._queue is not None:
                timeout = silence_timeout(self._hub)
                async with asyncio.timeout(timeout):
                    message = await call.read()
                if message is grpc.aio.EOF:
                    return "the leader closed the connection"
                self._responded.set()
                for each in (message, *message.more):
                    self._handle_message(each)
        except TimeoutError:
            return f"the leader was silent for {timeout:g} s"
        except grpc.aio.AioRpcError as error:
            refusal = from_rpc(error, "leader")
            if isinstance(refusal, PermissionDenied | NodeRemoved):
                self._hub.end_sessions_after_demotion()
            return str(refusal)
        return f"the leader reads too slowly: {MAXIMUM_QUEUE} messages were waiting to be sent to it"

    def _handle_message(self, message: dispatcher.RelayDown) -> None:
        match message.WhichOneof("message"):
            case "status_ack":
                while self._batches and self._batches[0].number <= message.status_ack.sequence:
                    self._hub.acknowledge_statuses(self._batches.pop(0).sequences)
                self._batch_done.set()
            case "watermark":
                self._watermark = message.watermark.index
                self._hub.announce_watermark(message.watermark.index)
            case "leases":
                self._hub.send_leases(message.leases.session_id, message.leases.leases)
            case "supersede":
                self._hub.end_session(message.supersede.session_id, message.supersede.end)
            case "heartbeat_period":
                self._hub.record_leader_heartbeat(seconds_of(message.heartbeat_period))
            case "leader_alive":
                self._hub.record_leader_heartbeat()
                if self._is_watermark_behind():  # no event announces an entry that changes nothing
                    self._advanced.beat()
            case _:
                pass  # a message of a newer version

    def _send_heartbeat_and_schedule_next(self) -> None:
        """Tells the leader which nodes were heard, and schedules the next heartbeat.

        `heartbeat_received` moves the next heartbeat to an earlier time if a node is heard meanwhile.
        """
        self._queue_or_abandon_stream(dispatcher.RelayUp(alive=dispatcher.RelayAlive(node_ids=sorted(self._heard))))
        self._heard.clear()
        pause = FOLLOWER_BEAT if self._hub.session_count else aligned(LEADER_BEAT)
        self._beat_sent_at = asyncio.get_running_loop().time()
        self._beat_due_at = self._beat_sent_at + pause
        self._beat.set(pause)

    async def _repeat_applied_indexes(self) -> None:
        """Repeats the index that each agent has applied, for as long as the leader's watermark is behind the store.

        The leader may expect a later index from a node than the one that this manager sent to the node. So the reported
        index includes later entries that changed nothing for the node.
        """
        while True:
            await self._advanced.wait_until(self._is_watermark_behind)
            before = self._hub.catch_up_with_store()
            await asyncio.sleep(relay_interval(self._hub.period))
            if self._watermark < before:
                index = self._hub.catch_up_with_store()
                for session in self._hub.sessions():
                    if session.acknowledged:
                        self.changes_applied(session.node_id, session.applied_index(index))

    def _is_watermark_behind(self) -> bool:
        return self._watermark < self._hub.catch_up_with_store()

    async def _send_applied_indexes(self) -> None:
        pace = Pace(ACK_INTERVAL)
        while True:
            await self._applied_indexes_waiting.wait()
            self._applied_indexes_waiting.clear()
            acks = [dispatcher.RelayAcks.Ack(node_id=id_, index=index) for id_, index in self._applied_indexes.items()]
            self._applied_indexes.clear()
            if acks:
                self._queue_or_abandon_stream(dispatcher.RelayUp(acks=dispatcher.RelayAcks(acks=acks)))
                await pace.pause()

    async def _send_statuses(self) -> None:
        self._statuses_waiting.set()
        while True:
            await self._statuses_waiting.wait()
            self._statuses_waiting.clear()
            while self._hub.statuses:
                await asyncio.sleep(STATUS_BATCH_DELAY)
                batch = self._hub.statuses.take_batch()
                self._batches.append(batch)
                self._batch_done.clear()
                relayed = dispatcher.RelayStatuses(sequence=batch.number, nodes=batch.by_node())
                self._queue_or_abandon_stream(dispatcher.RelayUp(statuses=relayed))
                while len(self._batches) >= MAX_IN_FLIGHT:
                    await self._batch_done.wait()
                    self._batch_done.clear()


def silence_timeout(hub: Dispatcher) -> float:
    """Seconds for which one end of the stream between a follower and the leader waits for the other before it gives up."""
    return LEADER_BEAT + max(SILENCE_TIMEOUT, SILENCE_ELECTIONS * hub.election_timeout(), hub.period)
