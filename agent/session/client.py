"""The node's session with a manager. If it ends, the client opens a new one, with another manager if possible.

The client tries the managers in random order, which spreads the sessions over them. If all fail, it waits as long as
the retry policy says; the attempts count towards that time. A `SessionHandler` gets the manager's messages. Task statuses
and the index of the applied networks wait here until there is a session. The manager sets the heartbeat period.
`swarm.rules.reports` fits descriptions and statuses to the managers' limits.

Pings notice a manager whose process hangs, and missing keepalives one whose event loop does. Both may be too late
for a node whose volumes need a lease. So that node asks again soon if an answer is missing, leaves a manager that stays
silent, and does not wait for a busy one (`agent.session.renewal`).

The node counts as removed if a manager ends the session for that reason, or if more than half of the managers do not
know the node. A single manager may only lag behind. But a majority committed the node's joining, so a majority without
the node has committed its removal.
"""

import asyncio
import contextlib
import logging
import math
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Protocol

import grpc
from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import NodeRemoved, SwarmError, Unavailable, first_error, from_rpc
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff
from swarm.concurrency.timers import aligned
from swarm.identity.peers import TlsMaterial
from swarm.rpc.channels import open_session_channel
from swarm.rpc.probe import Probe
from swarm.rules.reports import fit_description, fit_status
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.dispatcher_pb2_grpc import DispatcherStub
from swarm.v1.overview_pb2 import ReportAuditRequest
from swarm.v1.overview_pb2_grpc import OverviewStub

from agent.session.clocks import ClockComparison
from agent.session.mirror import StaleAssignments
from agent.session.outbox import Outbox
from agent.session.reads import Handlers, Reads
from agent.session.renewal import LEASE_PERIOD, Renewal

log = logging.getLogger(__name__)

CONNECT_TIMEOUT = 3.0  # seconds for TCP and TLS to one manager
PROBE_TIMEOUT = 1.0  # the last seconds of these also show whether its port is open
BUSY_TIMEOUT_RANGE = (6.0, 60.0)  # further seconds for a manager that listens but is busy; doubles after each timeout
LARGE_SWARM_PERIOD = 2.0  # seconds; with a longer period the managers are busy, and get fewer messages
START_TIMEOUT = 8.0  # seconds for its first message; the manager may first wait for a leader and catch up
CONNECTIONS_PER_SECOND = 500  # of all agents together, after a power outage or a manager's exit
CALL_TIMEOUT = 5.0  # seconds for a call outside the session
PING = 8.0  # seconds between two pings, at least; a manager that responds to none within this time is hung
PINGS_PER_SECOND = 50  # of all agents together, at most
MISSED_KEEPALIVES = 3
DEFAULT_HEARTBEAT = 1.0
ACK_INTERVAL = 0.03  # seconds between two acknowledgements of networks; limits their number in a burst of changes
CONFLICT_DELAY = 10.0  # seconds before retrying, if another host uses the same node id
BACKOFF = Backoff(first=0.1, maximum=3.0)

_CONFLICTS = (dispatcher.SESSION_END_REASON_SUPERSEDED, dispatcher.SESSION_END_REASON_CLONED)


class SessionHandler(Protocol):
    """Handles the messages of a manager. Calls come one at a time."""

    def hello(self) -> dispatcher.SessionHello: ...

    def described(self) -> types.NodeDescription:
        """The node's description, as in the hello."""
        ...

    async def settings(self, settings: dispatcher.SessionSettings) -> None: ...

    async def assignments(self, message: dispatcher.Assignments) -> None:
        """Takes a message with assignments. Raises StaleAssignments if they are older than what this node has seen."""
        ...

    def watermark(self, index: int) -> None: ...

    def lease_request(self) -> int:
        """The value of `Heartbeat.lease_request` for a heartbeat that is sent now."""
        ...

    async def leases(self, leases: dispatcher.Leases) -> bool:
        """Takes the answer to a lease request. Returns whether the managers have refused a lease that still lasts."""
        ...

    def session_over(self) -> None: ...


class SessionEnded(SwarmError):
    """A manager ended the session."""

    def __init__(self, reason: dispatcher.SessionEndReason.ValueType, message: str) -> None:
        super().__init__(message or dispatcher.SessionEndReason.Name(reason))
        self.reason = reason


class _TooBusy(Unavailable):
    def __init__(self, address: str) -> None:
        super().__init__(f"manager {address} did not start the session in time")


@dataclass(eq=False)
class SessionClient:
    """Keeps a session with a manager open.

    `run` runs until cancelled. It raises NodeRemoved if the managers say that this node was removed."""

    handler: SessionHandler
    managers: Callable[[], Sequence[str]]
    tls: Callable[[], TlsMaterial]
    clock: Clock
    rng: random.Random
    swarm_size: Callable[[], int] = lambda: 0  # how many other agents the swarm has
    connect: Callable[[str, TlsMaterial, str, float], grpc.aio.Channel] = open_session_channel
    lease_period: float = LEASE_PERIOD
    conflict_delay: float = CONFLICT_DELAY
    read_handlers: Callable[[], Handlers] = dict

    def __post_init__(self) -> None:
        self._outbox = Outbox()
        self._renewal = Renewal(self.lease_period, self.clock.monotonic())
        self._wake = asyncio.Event()
        self._acknowledged = Pulse()
        self._reads = Reads(self.read_handlers, self._wake.set)
        self._applied_index = 0
        self._awaited_index = math.inf  # the managers need no acknowledgement of later ones
        self._heartbeat = DEFAULT_HEARTBEAT
        self._longest_silence: float | None = None  # of the manager, in seconds
        self._busy_timeout = BUSY_TIMEOUT_RANGE[0]
        self._leaving = False
        self._reopen = False
        self._describe = False
        self._interest: dispatcher.Interest | None = None
        self._volume_report = self._sent_volume_report = dispatcher.VolumeReport()
        self._unknown_to: set[str] = set()  # managers that do not know this node; emptied when a session starts
        self._channel: grpc.aio.Channel | None = None  # of the session
        self.connected_to = ""
        self.clocks: ClockComparison | None = None
        self.problem = ""  # why there is no session
        self.started = 0  # number of sessions that began
        self.heartbeats = 0

    # -------------------------------------------------------------------------------------------- outgoing messages

    def status(self, task_id: str, status: types.TaskStatus, *, urgent: bool) -> None:
        due = self._outbox.due_at()
        self._outbox.put(task_id, fit_status(status), self.clock.monotonic(), urgent=urgent)
        if self._outbox.due_at() != due:
            self._wake.set()

    async def confirmed(self, task_id: str, timeout: float) -> bool:
        """Whether the managers commit the task's statuses within `timeout` seconds."""
        return await self._acknowledged.wait_until(lambda: task_id not in self._outbox, timeout)

    def forgotten(self, task_id: str) -> None:
        self._outbox.drop(task_id)

    def networks_applied(self, index: int) -> None:
        self._applied_index = index
        self._wake.set()

    def want(self, interest: dispatcher.Interest) -> None:
        """Asks this manager and all later ones for the endpoints of large services."""
        self._interest = interest
        self._wake.set()

    def report_volumes(self, report: dispatcher.VolumeReport) -> None:
        """Sends the report about this node's volumes to this manager and all later ones."""
        if report != self._volume_report:
            self._volume_report = report
            self._wake.set()

    def leave(self, leaving: bool = True) -> None:
        """Notifies the managers that this node leaves, so that they replace its tasks. If `leaving` is False, a new
        session notifies them that the node stays."""
        self._leaving = leaving
        self._wake.set()

    def reopen(self) -> None:
        """Opens a new session with the node's current certificate and description."""
        self._reopen = True
        self._wake.set()

    def describe(self) -> None:
        """Sends the node's description again."""
        self._describe = True
        self._wake.set()

    async def volume_users(self, names: Sequence[str]) -> dispatcher.VolumeUsers:
        """Asks the manager of the session which services use these volumes. Raises SwarmError."""
        async with self._manager() as channel:
            request = dispatcher.VolumeUsersRequest(volumes=names)
            return await DispatcherStub(channel).ListVolumeUsers(request, timeout=CALL_TIMEOUT)

    async def why_not_leave(self, empty_volumes: Sequence[str]) -> str:
        """Asks the manager of the session whether this node has data that exists nowhere else. Raises SwarmError."""
        async with self._manager() as channel:
            request = dispatcher.CheckLeaveRequest(empty_volumes=empty_volumes)
            response = await DispatcherStub(channel).CheckLeave(request, timeout=CALL_TIMEOUT)
        return response.refusal

    async def report_audit(self, records: Sequence[AuditRecord]) -> None:
        """Sends audit records to the manager of the session. Raises SwarmError."""
        async with self._manager() as channel:
            await OverviewStub(channel).ReportAudit(ReportAuditRequest(records=records), timeout=CALL_TIMEOUT)

    @asynccontextmanager
    async def _manager(self) -> AsyncIterator[grpc.aio.Channel]:
        """The connection of the session, for another call. Turns the errors of calls into SwarmErrors."""
        address, channel = self.connected_to, self._channel
        if not address or channel is None:
            raise Unavailable("this node has no session with a manager")
        try:
            yield channel
        except asyncio.CancelledError:  # gRPC cancels the calls of a channel that closes
            raise_if_cancelled()
            raise Unavailable(f"the session with manager {address} has ended; try again") from None
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            raise from_rpc(error, f"manager {address}") from error

    @property
    def unacknowledged(self) -> int:
        return len(self._outbox)

    # ------------------------------------------------------------------------------------------------------ sessions

    async def run(self) -> None:
        delays = BACKOFF.delays(self.rng)
        last = ""
        await self._jitter(self.swarm_size())
        while True:
            began, began_at = self.started, self.clock.monotonic()
            for address in self._candidates(last):
                last = address
                pause = await self._attempt(address)
                if pause:
                    await asyncio.sleep(pause)
                if self.started != began:
                    break  # the session worked for a while, so try all managers again
            if self.started != began:
                delays = BACKOFF.delays(self.rng)
            await asyncio.sleep(began_at + next(delays) - self.clock.monotonic())
            await self._jitter(self.swarm_size() / max(1, len(self.managers())))

    async def _jitter(self, agents: float) -> None:
        """Waits for a random time, because this many agents may be connecting at once."""
        await asyncio.sleep(self.rng.uniform(0.0, agents / CONNECTIONS_PER_SECOND))

    def _candidates(self, last: str) -> list[str]:
        """All managers in random order; the one whose session ended last comes last."""
        addresses = list(dict.fromkeys(self.managers()))
        self.rng.shuffle(addresses)
        return sorted(addresses, key=lambda address: address == last)

    async def _attempt(self, address: str) -> float:
        """Runs one session to its end. Returns how many seconds to wait before the next."""
        try:
            await self._session(address)
        except NodeRemoved as error:
            self.problem = str(error)
            self._unknown_to.add(address)
            known = set(self.managers())
            if 2 * len(self._unknown_to & known) > len(known):
                raise
            log.info("manager %s does not know this node: %s", address, error)
        except SessionEnded as ended:
            if ended.reason == dispatcher.SESSION_END_REASON_REMOVED:
                raise NodeRemoved(str(ended)) from ended
            self.problem = str(ended)
            if ended.reason in _CONFLICTS:
                log.error("manager %s ended the session: %s", address, ended)
                return self.conflict_delay
            log.info("manager %s ended the session: %s", address, ended)
        except _TooBusy as error:
            self.problem = str(error)
            log.info("%s", error)
            self._busy_timeout = min(2 * self._busy_timeout, BUSY_TIMEOUT_RANGE[1])
            return self.rng.uniform(0.0, self._busy_timeout * min(1.0, self.swarm_size() / CONNECTIONS_PER_SECOND))
        except (SwarmError, OSError) as error:  # OSError: this host is short of file descriptors or memory
            self.problem = str(error)
            log.info("no session with manager %s: %s", address, error)
        finally:
            self.connected_to = ""
            self._outbox.session_lost(self.clock.monotonic())
            self._reads.session_over()
            self.handler.session_over()
        raise_if_cancelled()
        return 0.0

    async def _session(self, address: str) -> None:
        """Runs one session until it is over, which always raises an exception."""
        self._reopen = False
        tls = self.tls()
        ping = max(PING, self.swarm_size() / PINGS_PER_SECOND)
        async with self.connect(address, tls, MANAGER_TLS_NAME, ping) as channel:
            call: Any = DispatcherStub(channel).Session(wait_for_ready=True)
            self._channel = channel
            try:
                await self._open(channel, call, address)
                async with asyncio.TaskGroup() as group:
                    others = group.create_task(self._send(call)), group.create_task(self._watch_leases(address))
                    try:
                        await self._receive(call)
                    finally:
                        for task in others:
                            task.cancel()
            except grpc.aio.AioRpcError as error:
                raise from_rpc(error, f"manager {address}") from error
            except asyncio.InvalidStateError as error:  # written to a stream that had already ended
                raise Unavailable(f"manager {address} ended the session") from error
            except BaseExceptionGroup as errors:
                raise _main_error(errors, address) from errors
            finally:
                self._channel = None
                call.cancel()

    async def _open(self, channel: grpc.aio.Channel, call: Any, address: str) -> None:
        hurry = self._renewal.start_timeout(self.clock.monotonic()) if self._has_choice() else None
        try:
            async with asyncio.timeout(hurry):
                await self._reach(channel, call, address)
                sent_at = self.clock.wall()
                first = dispatcher.AgentMessage(hello=self.handler.hello())
                first.hello.description.CopyFrom(fit_description(first.hello.description))
                self._sent_volume_report = self._volume_report
                first.hello.volume_report.CopyFrom(self._volume_report)
                await call.write(first)
                await self._begin(call, address, sent_at)
        except TimeoutError as error:
            raise Unavailable(f"manager {address} did not start the session in time for this node's lease") from error

    async def _watch_leases(self, address: str) -> None:
        """Ends the session if the manager does not renew the lease. `_send` cannot, because a hung manager blocks it."""
        began = self.clock.monotonic()
        while True:
            now = self.clock.monotonic()
            if self._has_choice() and self._renewal.must_leave(began, now):
                self._renewal.left()
                raise Unavailable(f"manager {address} does not answer this node's requests for a lease")
            await asyncio.sleep(aligned(self._renewal.check_interval(now)))

    def _has_choice(self) -> bool:
        return len(set(self.managers())) > 1

    async def _reach(self, channel: grpc.aio.Channel, call: Any, address: str) -> None:
        """Waits for the handshake. If thousands of agents connect at once, it takes long. If they timed out and
        retried, the managers would never finish any."""
        if await _is_connected(call, CONNECT_TIMEOUT - PROBE_TIMEOUT):
            return
        with contextlib.closing(Probe(address, self.clock.monotonic)) as probe:
            listens = probe.lives(CONNECT_TIMEOUT)
            if await _is_connected(call, PROBE_TIMEOUT):
                return
            if not (listens or probe.lives(CONNECT_TIMEOUT)):
                raise Unavailable(f"manager {address} is not reachable within {CONNECT_TIMEOUT:g} s")
        if channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            raise Unavailable(f"manager {address} is not reachable: its port is open, but the handshake failed")
        if not await _is_connected(call, self._busy_timeout):
            raise _TooBusy(address)

    async def _begin(self, call: Any, address: str, sent_at: float) -> None:
        """Reads the manager's first message, and takes the session's settings.

        `sent_at` is the wall-clock time before the hello."""
        try:
            async with asyncio.timeout(max(START_TIMEOUT, self._busy_timeout)):
                first = await call.read()
        except TimeoutError as error:
            raise _TooBusy(address) from error
        if first is grpc.aio.EOF:
            # The status has the reason. If the status is OK, the manager has a bug.
            raise await _reason(call, address)
        if first.WhichOneof("message") == "end":
            raise SessionEnded(first.end.reason, first.end.message)
        if first.WhichOneof("message") != "start":
            raise Unavailable(f"manager {address} did not begin with the start of a session")
        self.clocks = ClockComparison.of(sent_at, seconds_of(first.start.now), self.clock)
        await self._take_settings(first.start.settings)
        self.connected_to, self.problem = address, ""
        self._unknown_to.clear()
        self._busy_timeout = BUSY_TIMEOUT_RANGE[0]
        self.started += 1
        log.info("session %s with manager %s", first.start.session_id, address)

    async def _read(self, call: Any) -> Any:
        try:
            async with asyncio.timeout(self._longest_silence if self._has_choice() else None):
                return await call.read()
        except TimeoutError as error:
            raise Unavailable(f"manager {self.connected_to} was silent for {self._longest_silence:g} s") from error

    async def _receive(self, call: Any) -> None:  # noqa: C901
        while True:
            message = await self._read(call)
            if message is grpc.aio.EOF:
                raise await _reason(call, self.connected_to)
            match message.WhichOneof("message"):
                case "assignments":
                    await self._take_assignments(message.assignments)
                case "status_ack":
                    self._take_ack(message.status_ack.sequence)
                case "watermark":
                    self.handler.watermark(message.watermark.index)
                case "leases":
                    self._renewal.answered(self.clock.monotonic())
                    if await self.handler.leases(message.leases):
                        self._renewal.refused()
                case "settings":
                    await self._take_settings(message.settings)
                case "read":
                    self._reads.take(message.read)
                case "end":
                    raise SessionEnded(message.end.reason, message.end.message)

    def _take_ack(self, sequence: int) -> None:
        self._outbox.acknowledged(sequence)
        self._wake.set()
        self._acknowledged.beat()

    async def _take_assignments(self, assignments: dispatcher.Assignments) -> None:
        if not assignments.same_endpoints:
            self._awaited_index = assignments.index
        if assignments.status_ack:
            self._take_ack(assignments.status_ack)
        try:
            await self.handler.assignments(assignments)
        except StaleAssignments as error:
            raise Unavailable(str(error)) from error

    async def _take_settings(self, settings: dispatcher.SessionSettings) -> None:
        self._heartbeat = seconds_of(settings.heartbeat_period) or DEFAULT_HEARTBEAT
        self._longest_silence = MISSED_KEEPALIVES * seconds_of(settings.keepalive_period) or None
        self._outbox.large_swarm = self._heartbeat > LARGE_SWARM_PERIOD
        self._wake.set()  # a shorter period counts at once
        await self.handler.settings(settings)

    def _check_current(self, *, sent_leaving: bool) -> None:
        """Raises Unavailable if only a new session can tell the manager what has changed."""
        if self._reopen:
            raise Unavailable("this node reopens its session, because its certificate or description changed")
        if sent_leaving and not self._leaving:
            raise Unavailable("this node does not leave the swarm after all")

    def _next_heartbeat(self, last: float) -> float:
        """Heartbeats of the usual period share the wake-up at each whole second. Those of a large swarm stay spread."""
        return math.floor(last) + 1.0 if self._heartbeat == DEFAULT_HEARTBEAT else last + self._heartbeat

    async def _send(self, call: Any) -> None:  # noqa: C901
        """Sends everything that is waiting, and a heartbeat at least once per period."""
        acknowledged = 0
        ack_at = 0.0
        sent_leaving = False
        heartbeat_at = self.clock.monotonic()
        self._renewal.session_started()
        interest: dispatcher.Interest | None = None
        while True:
            self._wake.clear()
            self._check_current(sent_leaving=sent_leaving)
            if self._volume_report is not self._sent_volume_report:
                self._sent_volume_report = self._volume_report
                await call.write(dispatcher.AgentMessage(volume_report=self._volume_report))
            if self._leaving and not sent_leaving:
                await call.write(dispatcher.AgentMessage(leaving=dispatcher.Leaving()))
                sent_leaving = True
            if interest is not self._interest:
                interest = self._interest
                await call.write(dispatcher.AgentMessage(interest=interest))
            if self._describe:
                self._describe = False
                await call.write(dispatcher.AgentMessage(description=fit_description(self.handler.described())))
            if min(self._applied_index, self._awaited_index) > acknowledged and self.clock.monotonic() >= ack_at:
                acknowledged = self._applied_index
                ack_at = self.clock.monotonic() + ACK_INTERVAL
                ack = dispatcher.NetworkAck(index=acknowledged)
                await call.write(dispatcher.AgentMessage(network_ack=ack))
            batch = self._outbox.take(self.clock.monotonic())
            if batch is not None:
                await call.write(dispatcher.AgentMessage(statuses=batch))
                if self._outbox.large_swarm:  # it counts as a heartbeat
                    heartbeat_at = self.clock.monotonic()
            now = self.clock.monotonic()
            if now >= min(self._next_heartbeat(heartbeat_at), self._renewal.next_request_at()):
                request = self.handler.lease_request()
                self._renewal.asked(now, is_needed=bool(request))
                if request or now >= self._next_heartbeat(heartbeat_at):
                    await call.write(dispatcher.AgentMessage(heartbeat=dispatcher.Heartbeat(lease_request=request)))
                    self.heartbeats += 1
                    heartbeat_at = now
            if self._reads.results:  # one at a time, so that all other messages go first
                await call.write(dispatcher.AgentMessage(read_result=self._reads.results.popleft()))
                continue
            due = self._outbox.due_at()
            until = min(
                self._next_heartbeat(heartbeat_at), self._renewal.next_request_at(), math.inf if due is None else due
            )
            if min(self._applied_index, self._awaited_index) > acknowledged:
                until = min(until, ack_at)
            await self._rest(until - now)

    async def _rest(self, seconds: float) -> None:
        """Returns when there is something to send, or after `seconds`."""
        timer = asyncio.get_running_loop().call_later(seconds, self._wake.set)
        try:
            await self._wake.wait()
        finally:
            timer.cancel()


async def _is_connected(call: Any, timeout: float) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await call.wait_for_connection()
            return True
    return False


async def _reason(call: Any, address: str) -> SwarmError:
    """Why a stream ended."""
    code, details = await call.code(), await call.details()
    if code is grpc.StatusCode.OK:
        return Unavailable(f"manager {address} ended the session")
    metadata = await call.trailing_metadata()
    return from_rpc(grpc.aio.AioRpcError(code, grpc.aio.Metadata(), metadata, details), f"manager {address}")


def _main_error(errors: BaseExceptionGroup, address: str) -> BaseException:
    """Picks the most useful error. If a stream breaks, sender and receiver fail together."""
    expected, _ = errors.split(SwarmError)
    if expected is not None:
        return first_error(expected)
    broken, rest = errors.split((grpc.aio.AioRpcError, asyncio.InvalidStateError, grpc.aio.UsageError))
    if rest is not None:
        return rest.exceptions[0]
    assert broken is not None
    first = first_error(broken)
    if isinstance(first, grpc.aio.AioRpcError):
        return from_rpc(first, f"manager {address}")
    return Unavailable(f"manager {address} ended the session")
