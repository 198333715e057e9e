"""The leader's end of the *relays*: the streams on which followers pass on the reports of their agents (see `client`)."""

import asyncio
import itertools
import logging
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any

import grpc
from swarm.basics.clock import duration, timestamp
from swarm.basics.errors import (
    InvalidArgument,
    NotLeader,
    PermissionDenied,
    ResourceExhausted,
)
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.timers import Alarm
from swarm.rpc.servers import current_peer
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1.dispatcher_pb2_grpc import DispatcherRelayServicer

from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.leader.hub import LeaderSide, reporter_name_of_relay
from orchestrator.core.dispatcher.liveness import BEAT_MARGIN, FOLLOWER_BEAT, relay_interval
from orchestrator.core.dispatcher.relay.client import MAXIMUM_QUEUE, silence_timeout

log = logging.getLogger(__name__)

SILENT_TICKS = 6  # relay intervals without a message, after which a follower's nodes get time to find another manager


class RelayConnection:
    """The leader's end of one follower's stream. `number` is unique for each connection within this process."""

    def __init__(self, manager_id: str, number: int) -> None:
        self.manager_id = manager_id
        self.number = number
        self.queue: asyncio.Queue[dispatcher.RelayDown | None] = asyncio.Queue()
        self._period = 0.0

    def acknowledge_statuses(self, sequence: int) -> None:
        self._queue_or_close_if_full(dispatcher.RelayDown(status_ack=dispatcher.StatusAck(sequence=sequence)))

    def send_watermark(self, index: int) -> None:
        self._queue_or_close_if_full(dispatcher.RelayDown(watermark=dispatcher.Watermark(index=index)))

    def end_session(self, node_id: str, session_id: str, end: dispatcher.SessionEnd) -> None:
        superseded = dispatcher.RelaySupersede(node_id=node_id, session_id=session_id, end=end)
        self._queue_or_close_if_full(dispatcher.RelayDown(supersede=superseded))

    def send_leases(self, session_id: str, leases: dispatcher.Leases) -> None:
        self._queue_or_close_if_full(
            dispatcher.RelayDown(leases=dispatcher.RelayLeases(session_id=session_id, leases=leases))
        )

    def send_heartbeat(self, period: float, now: float) -> None:
        if period != self._period:
            self._period = period
            self._queue_or_close_if_full(dispatcher.RelayDown(heartbeat_period=duration(period)))
        else:
            self._queue_or_close_if_full(dispatcher.RelayDown(leader_alive=timestamp(now)))

    def _queue_or_close_if_full(self, message: dispatcher.RelayDown) -> None:
        if self.queue.qsize() < MAXIMUM_QUEUE:
            self.queue.put_nowait(message)
        else:
            self.close()  # the follower opens another stream and gets the current state there

    def take_queued_messages(self) -> list[dispatcher.RelayDown]:
        """Removes and returns the queued messages. The marker that ends the stream stays in the queue."""
        found = [self.queue.get_nowait() for _ in range(self.queue.qsize())]
        if None in found:
            self.close()
        return [message for message in found if message is not None]

    def close(self) -> None:
        self.queue.put_nowait(None)


class RelayServicer(DispatcherRelayServicer):
    """The gRPC service `DispatcherRelay`. `leader` returns this manager's `LeaderSide`, or None if it is not the leader."""

    def __init__(self, hub: Dispatcher, leader: Callable[[], LeaderSide | None]) -> None:
        self._hub = hub
        self._leader = leader
        self._numbers = itertools.count(1)

    async def Relay(
        self, requests: AsyncIterator[dispatcher.RelayUp], context: grpc.aio.ServicerContext[Any, Any]
    ) -> AsyncIterator[dispatcher.RelayDown]:
        leader = self._leader()
        if leader is None:
            raise NotLeader("this manager is not the leader; send the agents' reports to the leader")
        try:
            async with asyncio.timeout(silence_timeout(self._hub)):
                first = await anext(requests)
        except (TimeoutError, StopAsyncIteration) as error:
            raise InvalidArgument(
                "a manager connected to the leader, but did not identify itself in time; it must connect again"
            ) from error
        manager_id = current_peer().name
        if first.WhichOneof("message") != "hello":
            raise InvalidArgument("a manager did not identify itself in its first message to the leader; this is a bug")
        if first.hello.manager_id != manager_id:
            raise PermissionDenied(
                f"manager {manager_id} may not send reports in the name of manager {first.hello.manager_id}"
            )
        connection = RelayConnection(manager_id, next(self._numbers))
        leader.relay_opened(connection)
        reader = asyncio.create_task(self._read_messages(leader, connection, requests))
        try:
            while (message := await connection.queue.get()) is not None and self._leader() is leader:
                message.more.extend(connection.take_queued_messages())
                yield message
            raise NotLeader("the leader closed this connection, or is no longer the leader; connect again")
        finally:
            leader.relay_closed(connection)
            await cancel_and_wait(reader)

    async def _read_messages(
        self, leader: LeaderSide, connection: RelayConnection, requests: AsyncIterator[dispatcher.RelayUp]
    ) -> None:
        def note_silence() -> None:
            leader.relay_fell_silent(connection.manager_id)
            silent.set(SILENT_TICKS * relay_interval(leader.period))

        def expect_message() -> None:
            late.set(FOLLOWER_BEAT + BEAT_MARGIN)
            silent.set(SILENT_TICKS * relay_interval(leader.period))

        # This leader may be cut off, and Raft would not notice that during a pause of its heartbeats.
        late, silent = Alarm(self._hub.check_leader), Alarm(note_silence)
        try:
            expect_message()
            async for message in requests:
                for each in (message, *message.more):
                    self._handle_message(leader, connection, each)
                expect_message()
        except ResourceExhausted as error:
            log.warning(
                "closing the connection on which manager %s passes on its agents' reports: %s",
                connection.manager_id,
                error,
            )
        except Exception:
            log.exception(
                "cannot handle a message from manager %s, which will reconnect; this is a bug", connection.manager_id
            )
            raise
        finally:
            late.cancel()
            silent.cancel()
            connection.close()

    def _handle_message(self, leader: LeaderSide, connection: RelayConnection, message: dispatcher.RelayUp) -> None:
        manager_id = connection.manager_id
        match message.WhichOneof("message"):
            case "session":
                _record_session(leader, message.session, manager_id)
            case "refusal":
                leader.agent_refused(message.refusal.node_id, message.refusal.version, message.refusal.feature_level)
            case "description":
                changed = message.description
                leader.update_description(changed.node_id, changed.session_id, changed.description)
            case "lease_request":
                wanted = message.lease_request
                reply = partial(connection.send_leases, wanted.session_id)
                leader.request_lease(wanted.node_id, wanted.session_id, wanted.request, reply)
            case "alive":
                for node_id in message.alive.node_ids:
                    leader.record_heartbeat(node_id, manager_id)
            case "acks":
                for ack in message.acks.acks:
                    leader.changes_applied(ack.node_id, ack.index)
            case "statuses":
                self._queue_statuses(reporter_name_of_relay(connection), message.statuses)
                leader.statuses_queued()
            case _:
                pass  # a message of a newer version

    def _queue_statuses(self, reporter: str, statuses: dispatcher.RelayStatuses) -> None:
        for part in statuses.nodes:
            self._hub.statuses.add_report(reporter, statuses.sequence, part.node_id, part.updates)
        if not statuses.nodes:
            self._hub.statuses.add_report(reporter, statuses.sequence, "", ())


def _record_session(leader: LeaderSide, session: dispatcher.RelaySession, manager_id: str) -> None:
    """Tells the leader that a session at the follower `manager_id` has begun or ended, or that its node leaves the swarm."""
    if session.ended:
        leader.unregister_session(session.node_id, session.session_id)
        return
    leader.register_session(session.node_id, session.session_id, session.hello, via=manager_id, resumed=session.resumed)
    if session.leaving:
        leader.node_left(session.node_id, session.session_id)
