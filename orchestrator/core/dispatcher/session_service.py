"""The gRPC service for the agents' sessions with this manager.

An agent opens a stream and sends a *hello*, its first message. The manager admits it under these conditions:

* The certificate is that of a node of this cluster.
* This manager has contact with a leader.
* This manager's replica is at least as new as the state that the agent has seen.
* The agent's version is not too old for this manager.

The agent then gets its settings and all its assignments, and after that only changes. The dispatcher passes the agent's
reports to the `LeaderLink`, so this module does not know whether this manager leads.

A node may start only a limited number of sessions and send a limited number of messages. A node that exceeds its limit
must wait, and other nodes are not affected.
"""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc
from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument, ResourceExhausted, SwarmError, Unauthenticated, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.timers import aligned
from swarm.rpc.limits import RateLimit
from swarm.rpc.servers import caller_address, current_peer
from swarm.rules.upgrade_routes import agent_refusal, is_too_old
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.sessions.reports import shorten_and_check_description, shorten_and_check_hello
from orchestrator.core.dispatcher.sessions.session import NO_LEADER, NO_MANAGER, AgentSession
from orchestrator.core.identity.membership import check_node_may_change_address
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.volumes.refusals import why_node_cannot_leave
from orchestrator.core.volumes.removal import volumes_protected_from_removal

log = logging.getLogger(__name__)

HELLO_TIMEOUT = 10.0  # seconds in which an agent must send its hello
LEADER_TIMEOUT = 2.0  # seconds that an agent waits here for a leader to be known
CATCH_UP_TIMEOUT = 1.5  # seconds that an agent waits until this replica has caught up
MAXIMUM_SESSIONS = 4_000
MESSAGE_BYTES = 16 << 10  # the rate limit charges one more message for this many bytes
STATUS_BATCH_LIMIT = 10_000  # status updates in one message
STATUSES_PER_TURN = 500  # of the event loop: about 3 ms


@dataclass(frozen=True)
class NodeRateLimits:
    """The rate limits for one node, each as (average per second, burst)."""

    sessions: tuple[float, float] = (1 / 2, 20)
    messages: tuple[float, float] = (100, 1_000)  # a large message costs more; see MESSAGE_BYTES


@dataclass(frozen=True)
class SessionRefusal:
    """Why this manager refuses a session."""

    reason: dispatcher.SessionEndReason.ValueType
    message: str


async def _next_messages_or_keepalive(session: AgentSession) -> list[bytes]:
    try:
        async with asyncio.timeout(aligned(seconds_of(session.settings.keepalive_period))):
            return await session.outbox.next_messages()
    except TimeoutError:
        return [dispatcher.ManagerMessage(keepalive=dispatcher.Keepalive()).SerializeToString()]


async def _try_write_messages(context: grpc.aio.ServicerContext[Any, Any], messages: list[bytes]) -> bool:
    """Writes the messages. Returns False if the stream is closed."""
    try:
        for message in messages:
            await context.write(message)
    except grpc.aio.InternalError, grpc.aio.UsageError:
        return False
    return True


class SessionServicer:
    """The gRPC service `Dispatcher`. Its responses are already serialized, so `add_to` registers the handlers itself."""

    def __init__(self, hub: Dispatcher, rates: NodeRateLimits) -> None:
        self._hub = hub
        self._session_rate = RateLimit(*rates.sessions)
        self._message_rate = RateLimit(*rates.messages)
        self._closed: SessionRefusal | None = None

    def shut_down(self) -> None:
        """Ends all sessions and refuses new ones, so that the agents move to other managers."""
        self._closed = SessionRefusal(
            dispatcher.SESSION_END_REASON_SHUTTING_DOWN, "this manager is shutting down; try another manager"
        )
        self._hub.end_all_sessions(self._closed.reason, self._closed.message)

    def add_to(self, server: grpc.aio.Server) -> None:
        handler = grpc.stream_stream_rpc_method_handler(
            self.session,
            request_deserializer=dispatcher.AgentMessage.FromString,
            response_serializer=bytes,
        )
        users = grpc.unary_unary_rpc_method_handler(
            self.list_volume_users,
            request_deserializer=dispatcher.VolumeUsersRequest.FromString,
            response_serializer=dispatcher.VolumeUsers.SerializeToString,
        )
        leave = grpc.unary_unary_rpc_method_handler(
            self.check_leave,
            request_deserializer=dispatcher.CheckLeaveRequest.FromString,
            response_serializer=dispatcher.CheckLeaveResponse.SerializeToString,
        )
        handlers: dict[str, Any] = {"Session": handler, "ListVolumeUsers": users, "CheckLeave": leave}
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("swarm.v1.Dispatcher", handlers),))

    async def list_volume_users(self, request: dispatcher.VolumeUsersRequest, context: Any) -> dispatcher.VolumeUsers:
        """Returns the services, even stopped ones, that use the calling node's volumes with the requested names.

        The response also lists the volumes with writes that another node's copy lacks. Raises Unavailable if this manager
        has no contact with a leader.
        """
        if not self._hub.has_leader:
            raise Unavailable("this manager has no contact with a leader, so its data may be outdated; try again later")
        users = partial(volumes_protected_from_removal, node_id=current_peer().name, names=request.volumes)
        return await run_scan_in_thread_if_large(self._hub.store_snapshot(), users)

    async def check_leave(self, request: dispatcher.CheckLeaveRequest, context: Any) -> dispatcher.CheckLeaveResponse:
        """Returns why the calling node must not leave the swarm: it has data that exists nowhere else. Empty if it may leave.

        Raises Unavailable if this manager has no contact with a leader, because its data may then be outdated.
        """
        if not self._hub.has_leader:
            raise Unavailable("this manager has no contact with a leader, so its data may be outdated; try again later")
        snapshot = self._hub.store_snapshot()
        if (node := snapshot.nodes.get(current_peer().name)) is None:
            return dispatcher.CheckLeaveResponse()
        refusal = await run_scan_in_thread_if_large(
            snapshot, partial(why_node_cannot_leave, node=node, empty=set(request.empty_volumes))
        )
        return dispatcher.CheckLeaveResponse(refusal=refusal)

    async def session(
        self,
        requests: AsyncIterator[dispatcher.AgentMessage],
        context: grpc.aio.ServicerContext[Any, Any],
        check_caller: Callable[[], None],
    ) -> None:
        node_id = current_peer().name
        hello = await self._read_and_check_hello(requests)
        refusal = self._closed or await self._reason_to_refuse(node_id, hello) or self._closed
        if refusal is not None:
            end = dispatcher.SessionEnd(reason=refusal.reason, message=refusal.message)
            await _try_write_messages(context, [dispatcher.ManagerMessage(end=end).SerializeToString()])
            return
        self._check_version(node_id, hello)
        source = caller_address(context)
        check_node_may_change_address(self._hub.snapshot, node_id, hello.description.address, source)
        wait = self._session_rate.take(node_id, self._hub.clock.monotonic())
        if wait:
            raise ResourceExhausted(
                f"node {node_id} has connected too often; it may connect again in {math.ceil(wait)} s"
            )
        session = self._hub.begin_session(node_id, hello)
        del hello  # the session has a smaller one
        reader = asyncio.create_task(self._handle_messages_then_end_session(session, source, requests, check_caller))
        try:
            while messages := await _next_messages_or_keepalive(session):
                check_caller()
                if not await _try_write_messages(context, messages):
                    return
                messages.clear()  # a complete set is large, and the next message may be far off
        finally:
            self._hub.finish_session(session)
            await cancel_and_wait(reader)

    @staticmethod
    async def _read_and_check_hello(requests: AsyncIterator[dispatcher.AgentMessage]) -> dispatcher.SessionHello:
        try:
            async with asyncio.timeout(HELLO_TIMEOUT):
                first = await anext(requests)
        except (TimeoutError, StopAsyncIteration) as error:
            raise InvalidArgument(
                f"the agent did not send its first message (hello) within {HELLO_TIMEOUT:g} s"
            ) from error
        if first.WhichOneof("message") != "hello":
            raise InvalidArgument("an agent's first message must identify it (hello), but did not; this is a bug")
        shorten_and_check_hello(first.hello)
        return first.hello

    async def _reason_to_refuse(self, node_id: str, hello: dispatcher.SessionHello) -> SessionRefusal | None:
        hub = self._hub
        if hub.dismissed:
            return SessionRefusal(dispatcher.SESSION_END_REASON_NO_LEADER, NO_MANAGER)
        if not await hub.pulse.wait_until(lambda: hub.has_leader, LEADER_TIMEOUT):
            return SessionRefusal(dispatcher.SESSION_END_REASON_NO_LEADER, NO_LEADER)
        cluster = hub.snapshot.cluster
        if cluster is not None and hello.cluster_id and hello.cluster_id != cluster.id:
            raise Unauthenticated(
                f"node {node_id} belongs to the swarm {hello.cluster_id}, but this manager belongs to the swarm "
                f"{cluster.id}; to move the node here, run `swarmctl swarm leave --force` on its host and join again"
            )
        if hub.session_count >= MAXIMUM_SESSIONS:
            raise ResourceExhausted(
                f"this manager already serves the maximum of {MAXIMUM_SESSIONS} agents; try another manager"
            )
        seen = (hello.seen_epoch, hello.seen_index)
        if not await hub.pulse.wait_until(lambda: hub.log_position >= seen, CATCH_UP_TIMEOUT):
            return SessionRefusal(
                dispatcher.SESSION_END_REASON_STALE,
                "this manager's copy of the swarm's state is older than the state that the node has already seen "
                f"(log position {hub.log_position}, but the node saw {seen}); try another manager",
            )
        if await hub.pulse.wait_until(lambda: hub.snapshot.nodes.get(node_id) is not None, CATCH_UP_TIMEOUT):
            return None
        if hub.was_removed(node_id):
            return SessionRefusal(dispatcher.SESSION_END_REASON_REMOVED, f"node {node_id} was removed from the swarm")
        return SessionRefusal(
            dispatcher.SESSION_END_REASON_STALE, f"this manager does not know node {node_id} yet; try another manager"
        )

    def _check_version(self, node_id: str, hello: dispatcher.SessionHello) -> None:
        """If the agent is too old for this manager, reports its version to the leader and raises FailedPrecondition."""
        if is_too_old(hello.description):
            if not self._session_rate.take(node_id, self._hub.clock.monotonic()):
                self._hub.report_outdated_agent(node_id, hello.description)
            raise agent_refusal(f"node {self._hub.snapshot.nodes.name_of(node_id)}")

    async def _handle_messages_then_end_session(
        self,
        session: AgentSession,
        source: str,
        requests: AsyncIterator[dispatcher.AgentMessage],
        check_caller: Callable[[], None],
    ) -> None:
        """Handles the agent's messages until the stream ends or fails, then ends the session."""
        outbox = session.outbox
        try:
            async for message in requests:
                check_caller()
                self._hub.record_heartbeat(session)
                await self._wait_for_rate_limit(session.node_id, 1 + message.ByteSize() / MESSAGE_BYTES)
                await self._handle_message(session, source, message)
        except ResourceExhausted as error:
            outbox.end_session(dispatcher.SESSION_END_REASON_OVERLOADED, str(error))
        except SwarmError as error:
            log.warning("closing the session of node %s: %s", session.node_id, error)
            outbox.end_session(dispatcher.SESSION_END_REASON_UNSPECIFIED, str(error))
        except Exception:
            log.exception("cannot handle a message of node %s, which will reconnect; this is a bug", session.node_id)
            raise
        finally:
            outbox.end_session(
                dispatcher.SESSION_END_REASON_UNSPECIFIED, "the agent's connection to this manager was closed"
            )

    async def _wait_for_rate_limit(self, node_id: str, cost: float) -> None:
        """Waits while the node exceeds its message rate. Meanwhile gRPC stops reading from its stream."""
        while True:
            wait = self._message_rate.take(node_id, self._hub.clock.monotonic(), cost)
            if not wait:
                return
            await asyncio.sleep(wait)

    async def _handle_message(self, session: AgentSession, source: str, message: dispatcher.AgentMessage) -> None:
        """Handles one message of an agent. `source` is the IP address from which the node calls."""
        match message.WhichOneof("message"):
            case "statuses":
                await self._queue_statuses(session, message.statuses)
            case "network_ack":
                self._hub.record_applied_index(session, message.network_ack.index)
            case "heartbeat" if message.heartbeat.lease_request:
                self._hub.request_leases(session, message.heartbeat.lease_request)
            case "interest":
                self._hub.send_wanted_endpoints(session, message.interest)
            case "read_result":
                session.deliver_read_result(message.read_result)
            case "volume_report":
                session.store_volume_report(message.volume_report)
            case "leaving":
                self._hub.report_leaving(session)
            case "description":
                shorten_and_check_description(message.description)
                check_node_may_change_address(self._hub.snapshot, session.node_id, message.description.address, source)
                self._hub.description_changed(session, message.description)
            case "hello":
                raise InvalidArgument("the agent sent its opening message (hello) twice in one session; this is a bug")
            case _:
                pass  # a plain heartbeat, which the caller has recorded, or a message of a newer version

    async def _queue_statuses(self, session: AgentSession, batch: dispatcher.StatusBatch) -> None:
        """Queues a batch of task statuses, in parts if it is large.

        Only the last part carries the sequence number. So the agent repeats the whole batch unless all parts are
        committed.
        """
        if len(batch.updates) > STATUS_BATCH_LIMIT:
            raise InvalidArgument(
                f"the agent sent {len(batch.updates)} task statuses in one message, but the limit is {STATUS_BATCH_LIMIT}; "
                "this is a bug"
            )
        while len(batch.updates) > STATUSES_PER_TURN:
            self._hub.queue_statuses(session, dispatcher.StatusBatch(updates=batch.updates[:STATUSES_PER_TURN]))
            del batch.updates[:STATUSES_PER_TURN]
            await asyncio.sleep(0)
        self._hub.queue_statuses(session, batch)
