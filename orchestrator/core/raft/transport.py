"""Carries Raft's messages over gRPC. Nothing is unpickled, and certificates identify the peers.

`pysyncobj` itself unpickles data from the network (defect P in docs/internals/raft.md).

Each member opens one stream to every other member for its requests, and the responses come back on it. This module has
the client side, which runs on its own threads. So a leader's heartbeats go out even if its event loop is busy. The
server side (`service`) runs on the manager's event loop. While that loop is blocked, `can_receive` is False, because
requests then wait unread, and a live member would seem to be down. Snapshots use separate channels.

A *link* is our stream to one member. The *tick thread* is the thread that runs the Raft protocol.
A *log id* is the random id of a member's log, which changes if the member loses its log and starts a new one.
"""

import asyncio
import contextlib
import logging
import queue
import random
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import grpc
import grpc._common
from swarm.basics.clock import Clock
from swarm.basics.errors import HistoryCut, SwarmError, from_rpc
from swarm.concurrency.retry import Backoff
from swarm.identity.peers import TlsMaterial
from swarm.rpc.channels import open_blocking_channel, open_link_channel
from swarm.rpc.keepalive import probe_servers
from swarm.rpc.probe import Probe
from swarm.v1 import raft_pb2 as pb
from swarm.v1 import raft_pb2_grpc as rpc

from orchestrator.core.raft.engine import MemberNode
from orchestrator.core.raft.framing import BUNDLE_MESSAGES, RESPONSE_KINDS, MessageReassembler, frames
from orchestrator.core.raft.links import Links
from orchestrator.core.raft.response_queue import ResponseQueue
from orchestrator.core.raft.snapshots import SnapshotFile, SnapshotStore

log = logging.getLogger(__name__)

_BUNDLE_BYTES = 1 << 20
_MAX_QUEUED = 4096  # messages; a peer that does not read so many loses its link
_REDIAL = Backoff(first=0.05, maximum=1.0)
_SNAPSHOT_TIMEOUT = 600.0
_LOG_KEY = "swarm-raft-log"  # metadata of each call: the id of the log that it is for
_PING_PERIOD = 0.09  # seconds between checks that the event loop runs, at least; a little less than a heartbeat
_LOOP_LATE = 0.1
_LONGEST_WAIT = 60.0  # seconds; gRPC notifies a waiting thread anyway


class _Link:
    """Our stream to one member, on its own thread."""

    def __init__(self, node: MemberNode, transport: GrpcLinks) -> None:
        self.node = node
        self._transport = transport
        self._stopping = threading.Event()
        self._outgoing: queue.SimpleQueue[pb.RaftMessage | None] = queue.SimpleQueue()
        self._call: Any = None
        self._channel: grpc.Channel | None = None
        self._tls: TlsMaterial | None = None
        self.address = node.address  # of the current attempt
        self._next_address = ""  # for one attempt; the others use the address in the log
        self.up = False
        self.probe = Probe(node.address, transport.clock.monotonic)
        self._thread = threading.Thread(target=self._run, name=f"raft-link-{node.id[:8]}", daemon=True)
        self._thread.start()

    def send(self, message: pb.RaftMessage) -> bool:
        if not self.up:
            return False
        if self._outgoing.qsize() > _MAX_QUEUED:
            self._cancel_stream()
            return False
        self._outgoing.put(message)
        return True

    def stop(self) -> None:
        self._stopping.set()
        self.probe.close()
        self._cancel_stream()

    def redial(self, address: str) -> None:
        """Opens a new connection, to `address`."""
        self._next_address = address
        self._cancel_stream()

    def _cancel_stream(self) -> None:
        self._outgoing.put(None)
        call = self._call
        if call is not None:
            call.cancel()

    def _run(self) -> None:
        logged = deque[str](maxlen=8)  # since the link was last up; the errors for a dead host alternate
        waits = _REDIAL.delays(self._transport.rng)
        while not self._stopping.is_set():
            try:
                was_up = self._run_stream()
                error_text = ""
            except SwarmError as error:
                was_up, error_text = False, str(error)
            except grpc.RpcError as error:
                was_up, error_text = self.up, _describe_rpc_error(error)
                self._transport.stop_if_left_out_of_recovery(from_rpc(error))
            except Exception as error:  # noqa: BLE001 – out of threads or file descriptors, which is temporary, so the link must retry
                was_up, error_text = False, repr(error)
            if self.up:
                self.up = False
                self._transport.post_link_down(self)
            if was_up:
                logged.clear()
                waits = _REDIAL.delays(self._transport.rng)
            if error_text and error_text not in logged:
                log.info("no connection to manager %s at %s; will retry: %s", self.node.id, self.address, error_text)
                logged.append(error_text)
            self._stopping.wait(next(waits))
        self._close_channel()

    def _run_stream(self) -> bool:
        """Opens a stream to the member, and passes on its responses until it ends. True if the member ever responded."""
        channel = self._get_channel(self._transport.tls())
        outgoing = self._outgoing = queue.SimpleQueue()
        reassembly = MessageReassembler()
        try:
            self._call = self._open_call(channel, outgoing)
            if self._stopping.is_set():  # `stop` may have come before there was a call to cancel
                self._call.cancel()
            for frame in self._call:
                if not self.up:
                    self.up = True  # the peer's first frame shows that it takes part
                    self._transport.post_link_up(self)
                    # It searches all sockets, and a manager may have thousands. Responses must not wait for that.
                    threading.Thread(target=probe_servers, name="raft-probes", daemon=True).start()
                for message in reassembly.add(frame):
                    self._transport.post_response(self, message)
            return self.up
        finally:
            outgoing.put(None)
            self._call = None

    def _open_call(self, channel: grpc.Channel, outgoing: queue.SimpleQueue[pb.RaftMessage | None]) -> Any:
        """Opens the stream.

        If gRPC cannot start a channel's thread, the channel hangs forever, even in `close` and in its finalizer. So we
        first check that a thread can be started. If gRPC still fails, we keep the channel forever and never close it.
        """
        threading.Thread(target=_do_nothing, daemon=True).start()
        try:
            return rpc.RaftStub(channel).Exchange(self._outgoing_frames(outgoing), metadata=log_id_metadata(self.node))
        except RuntimeError:
            self._transport.stuck_channels.append(channel)
            self._channel = None
            raise

    def _get_channel(self, tls: TlsMaterial) -> grpc.Channel:
        """The channel to the peer. gRPC reconnects it by itself; only another certificate or address needs a new one."""
        chosen, self._next_address = self._next_address, ""
        if self._channel is None or tls != self._tls or chosen or self.address != self.node.address:
            self._close_channel()
            self.address = chosen or self.node.address
            self._tls, self._channel = tls, open_link_channel(self.address, tls, self.node.id)
        return self._channel

    def _close_channel(self) -> None:
        if self._channel is not None:
            self._channel.close()
            self._channel = None

    def _outgoing_frames(self, outgoing: queue.SimpleQueue[pb.RaftMessage | None]) -> Iterator[pb.RaftFrame]:
        """Yields the queued messages as frames, several at once. gRPC asks for the next frame when the peer has read enough."""
        while (message := outgoing.get()) is not None:
            bundle, size, last = [message], message.ByteSize(), False
            with contextlib.suppress(queue.Empty):
                while len(bundle) < BUNDLE_MESSAGES and size < _BUNDLE_BYTES and not last:
                    following = outgoing.get_nowait()
                    last = following is None
                    if following is not None:
                        bundle.append(following)
                        size += following.ByteSize()
            for frame in frames(bundle):
                yield frame
                if frame.more:
                    self._transport.post_peer_is_reading(self)
            if last:
                return


class GrpcLinks(Links):
    """The gRPC connections from this member to all other members."""

    def __init__(self, own_id: str, tls: Callable[[], TlsMaterial], clock: Clock, rng: random.Random) -> None:
        super().__init__()
        self.own_id = own_id
        self.tls = tls
        self.rng = rng
        self.snapshots: SnapshotStore | None = None
        self.stuck_channels: list[grpc.Channel] = []  # see _Link._open_call
        self.clock = clock
        self._links: dict[str, _Link] = {}
        self._sessions: dict[str, ResponseQueue] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pinged_at = self._late_until = 0.0
        self._is_pinging = False

    # ---- lifecycle

    def attach_to_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        # A thread that waits for gRPC wakes ten times a second, only so that old Pythons notice signals. No option stops
        # that, and `grpc.aio` on a second event loop would wake both loops for each message of the process.
        grpc._common.MAXIMUM_WAIT_TIMEOUT = _LONGEST_WAIT

    def close_all(self) -> None:
        """Closes all links. Called on the event loop after the tick thread has ended."""
        self.receiver = None
        for link in self._links.values():
            link.stop()
        for session in self._sessions.values():
            session.replaced = True
            session.changed.set()

    def ping_event_loop(self) -> None:
        """Schedules a callback to measure how late the event loop runs. The tick thread calls this, so no timer is needed."""
        now = self.clock.monotonic()
        if self._loop is not None and not self._is_pinging and now >= self._pinged_at + _PING_PERIOD:
            self._pinged_at, self._is_pinging = now, True
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(self._record_loop_ping_answer)

    def _record_loop_ping_answer(self) -> None:
        if self._loop_delay() > _LOOP_LATE:
            self._late_until = (
                self.clock.monotonic() + _LOOP_LATE
            )  # until then, the loop reads the messages that waited
        self._is_pinging = False

    def _loop_delay(self) -> float:
        return self.clock.monotonic() - self._pinged_at if self._is_pinging else 0.0

    def can_receive(self) -> bool:
        """Whether the event loop, which receives the other members' requests, runs without delay."""
        return self._loop_delay() <= _LOOP_LATE and self.clock.monotonic() >= self._late_until

    # ---- the core's side, on the tick thread

    def connect(self, node: MemberNode) -> None:
        self._links[node.id] = _Link(node, self)

    def disconnect(self, node_id: str) -> None:
        link = self._links.pop(node_id, None)
        if link is not None:
            link.stop()

    def reconnect(self) -> None:
        """Reopens all connections. Call this when this host's address has changed, because they still use the old address."""
        for link in self._links.values():
            link.redial(link.address)

    def redial_at_address_if_down(self, node_id: str, address: str) -> None:
        """Connects to a member at another address, unless its link works. The peer there must have the member's certificate."""
        link = self._links.get(node_id)
        if link is not None and not link.up and link.address != address:
            link.redial(address)

    def transmit(self, node_id: str, message: pb.RaftMessage) -> bool:
        if message.WhichOneof("kind") in RESPONSE_KINDS:
            session = self._sessions.get(node_id)
            return session is not None and session.send(message)
        link = self._links.get(node_id)
        return link is not None and link.send(message)

    def is_process_alive(self, node_id: str, timeout: float) -> bool | None:
        link = self._links.get(node_id)
        return link is not None and link.probe.lives(timeout)

    def transmit_snapshot(self, node_id: str, snapshot: SnapshotFile, term: int) -> bool:
        link = self._links.get(node_id)
        if link is None or self.snapshots is None:
            return False
        name = f"raft-snapshot-{node_id[:8]}"
        node = MemberNode(node_id, link.address, link.node.log_id)
        sending = threading.Thread(target=self._send_snapshot, args=(node, snapshot, term), name=name, daemon=True)
        try:
            sending.start()
        except RuntimeError as error:  # no thread left
            log.warning("the Raft snapshot for manager %s cannot be sent now; will retry: %s", node_id, error)
            return False
        return True

    def _send_snapshot(self, node: MemberNode, snapshot: SnapshotFile, term: int) -> None:
        delivered = False
        try:
            assert self.snapshots is not None
            size, parts = self.snapshots.open_for_transfer(snapshot)
            offer = pb.RaftSnapshotOffer(term=term, index=snapshot.index, index_term=snapshot.term, size=size)
            channel = open_blocking_channel(node.address, self.tls(), node.id)
            try:
                rpc.RaftStub(channel).InstallSnapshot(
                    _snapshot_parts_with_offer(offer, parts), timeout=_SNAPSHOT_TIMEOUT, metadata=log_id_metadata(node)
                )
                delivered = True
            finally:
                channel.close()
        except grpc.RpcError as error:
            log.warning(
                "the Raft snapshot for manager %s was not delivered; will retry: %s",
                node.id,
                _describe_rpc_error(error),
            )
        except (OSError, SwarmError) as error:
            log.warning("the Raft snapshot for manager %s could not be sent; will retry: %s", node.id, error)
        finally:  # always report the end: until then the leader starts no other transfer to this member
            self.post(self._transfer_ended, node.id, term, snapshot.index, delivered)

    def _transfer_ended(self, node_id: str, term: int, index: int, delivered: bool) -> None:
        if self.receiver is not None:
            self.receiver.snapshot_transfer_ended(node_id, term, index, delivered)

    # ---- from the links' threads and the event loop

    def post_link_up(self, link: _Link) -> None:
        self.post(self._deliver_if_current_link, "link_up", link)

    def post_link_down(self, link: _Link) -> None:
        self.post(self._deliver_if_current_link, "link_down", link)

    def stop_if_left_out_of_recovery(self, refusal: SwarmError) -> None:
        """Stops this member if another member refused it with `HistoryCut`.

        That error means that the swarm was recovered, or restored from a snapshot, without this member. The agents follow
        the recovered manager.
        """
        if isinstance(refusal, HistoryCut):
            self.post(_raise_refusal, refusal)

    def _deliver_if_current_link(self, event: str, link: _Link, *arguments: Any) -> None:
        """Calls the receiver's method named `event`, unless `link` was disconnected or a newer link has replaced it."""
        if self.receiver is not None and self._links.get(link.node.id) is link:
            getattr(self.receiver, event)(link.node.id, *arguments)

    def post_response(self, link: _Link, message: pb.RaftMessage) -> None:
        """Passes a response to the tick thread, unless a newer link to the member has replaced this one.

        A response from a replaced link may describe a log that the member has since lost.
        """
        self.post(self._deliver_if_current_link, "message_received", link, message)

    def post_message(self, node_id: str, message: pb.RaftMessage) -> None:
        self.post(self._deliver_message, node_id, message)

    def _deliver_message(self, node_id: str, message: pb.RaftMessage) -> None:
        if self.receiver is not None:
            self.receiver.message_received(node_id, message)

    def post_peer_is_sending(self, node_id: str) -> None:
        self.post(self._deliver_peer_is_sending, node_id)

    def _deliver_peer_is_sending(self, node_id: str) -> None:
        if self.receiver is not None:
            self.receiver.peer_is_sending(node_id)

    def post_peer_is_reading(self, link: _Link) -> None:
        self.post(self._deliver_if_current_link, "peer_is_reading", link)

    def post_snapshot(self, node_id: str, offer: pb.RaftSnapshotOffer, name: str) -> None:
        self.post(self._deliver_snapshot, node_id, offer, name)

    def _deliver_snapshot(self, node_id: str, offer: pb.RaftSnapshotOffer, name: str) -> None:
        if self.receiver is not None:
            self.receiver.snapshot_received(node_id, offer, name)

    def open_session(self, node_id: str, session: ResponseQueue) -> None:
        """Sends future responses for the member `node_id` through `session`, and closes that member's previous stream."""
        before = self._sessions.get(node_id)
        self._sessions[node_id] = session
        if before is not None:
            before.replaced = True
            before.changed.set()

    def close_session(self, node_id: str, session: ResponseQueue) -> None:
        if self._sessions.get(node_id) is session:
            del self._sessions[node_id]
            self.post(self._deliver_peer_disconnected, node_id)

    def _deliver_peer_disconnected(self, node_id: str) -> None:
        if self.receiver is not None:
            self.receiver.peer_disconnected(node_id)


def log_id_metadata(node: MemberNode) -> tuple[tuple[str, str], ...]:
    """The gRPC metadata that names the log of `node`. The peer refuses the call if it has started another log."""
    return ((_LOG_KEY, node.log_id),)


def requested_log_id(metadata: Iterable[tuple[str, str | bytes]] | None) -> str:
    """The id of the log that a call is for. Empty if the caller does not know it."""
    return next((str(value) for key, value in metadata or () if key == _LOG_KEY), "")


def _snapshot_parts_with_offer(offer: pb.RaftSnapshotOffer, parts: Iterator[bytes]) -> Iterator[pb.RaftSnapshotPart]:
    first = True
    for data in parts:
        yield pb.RaftSnapshotPart(offer=offer if first else None, data=data)
        first = False


def _do_nothing() -> None:
    """The body of a thread that only tests whether threads can be started."""


def _raise_refusal(refusal: HistoryCut) -> None:
    """Raises `refusal`. Run on the tick thread, this stops the member, because any exception ends that thread."""
    raise refusal


def _describe_rpc_error(error: grpc.RpcError) -> str:
    details = getattr(error, "details", None)
    return str(details() if callable(details) else error) or type(error).__name__
