"""`RaftNode`: this manager's Raft member, for the manager's asyncio code.

The protocol (`Core`) runs on its own thread, the *tick thread*. `RaftNode` passes calls to it as events or queued proposals,
and responses come back through a `Mailbox`. Every call has a deadline. The error of a write says whether it may still happen.

If the protocol's thread fails, for example because of a damaged disk or an entry of a newer version, the failure is final.
The member leaves the consensus, and every call fails with the reason. `on_failure` notifies the manager, which should exit its
process.
"""

import asyncio
import concurrent.futures
import contextlib
import fcntl
import logging
import math
import os
import shutil
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import IO, Any

from swarm.basics.errors import FailedPrecondition, InternalError, InvalidArgument, NotLeader, SwarmError, Unavailable
from swarm.rpc.servers import RpcServer
from swarm.v1 import raft_pb2 as pb
from swarm.v1 import raft_pb2_grpc as rpc

from orchestrator.core.consensus import Committed, Consensus, ConsensusStatus, Leadership, Member, StateMachine
from orchestrator.core.raft import membership
from orchestrator.core.raft.admission import MembershipService, leave_cluster
from orchestrator.core.raft.config import MAX_COMMAND_BYTES, RaftConfig
from orchestrator.core.raft.configurations import Change
from orchestrator.core.raft.core import Core
from orchestrator.core.raft.disk import LocalDirectory
from orchestrator.core.raft.engine import MemberNode
from orchestrator.core.raft.journal import Journal
from orchestrator.core.raft.keepalives import KeepaliveSender
from orchestrator.core.raft.log_ids import log_id
from orchestrator.core.raft.mailbox import Mailbox, set_result_if_pending
from orchestrator.core.raft.proposals import Outcome, Proposal
from orchestrator.core.raft.recovery import SnapshotSummary, export
from orchestrator.core.raft.sealing import load_or_create_sealer
from orchestrator.core.raft.service import RaftService
from orchestrator.core.raft.snapshots import SnapshotStore
from orchestrator.core.raft.stalls import StallWatch
from orchestrator.core.raft.status import build_consensus_status, connected_and_responding_ids, member_from_proto
from orchestrator.core.raft.transport import GrpcLinks

log = logging.getLogger(__name__)

_HUNG_LOOP_WAIT = 0.1
_STOP_TIMEOUT = 5.0
_TRANSFER_ON_STOP = 1.0
_TICK_THREAD_NICE = -5
# Seconds that one Python thread may keep another waiting. If the event loop is busy, a committed write waits this long
# several times. 1 ms instead of the default 5 ms costs a few percent of throughput.
_SWITCH_INTERVAL = 0.001
# Seconds that the snapshot thread pauses after each block, about as long as the block took. Without a pause it would
# delay the other threads by up to a switch interval each time they need the GIL.
_SNAPSHOT_PAUSE = 0.0005

type CheckStored = Callable[[Iterable[bytes], Sequence[Member]], Awaitable[None]]  # gets the log's commands and members


class RaftNode(Consensus):
    """Runs one Raft member for the manager's asyncio code. It implements `Consensus`, which documents the methods."""

    def __init__(self, config: RaftConfig, machine: StateMachine) -> None:
        self.config = config
        self.member = config.member  # `start` adds the id of its log
        self.announced_addresses: dict[str, str] = {}  # by node id; only those that differ from the log
        self._machine = machine
        self._links = GrpcLinks(config.member.node_id, config.tls, config.clock, config.rng)
        self._keepalives = KeepaliveSender(self._links.transmit, config.timings.heartbeat, config.clock.monotonic)
        self._core: Core | None = None
        self._thread: threading.Thread | None = None
        self._mailbox = Mailbox()
        self._stopping = threading.Event()
        self._executor = concurrent.futures.ThreadPoolExecutor(1, thread_name_prefix="raft-background")
        self._lock: IO[bytes] | None = None
        self._leadership = self._published = Leadership(0, "", False, False)  # the second is that of the tick thread
        self._stalls = StallWatch(self._on_log_stall_changed)
        self._configuration = pb.RaftConfiguration()
        self._on_leadership: list[Callable[[Leadership], None]] = []
        self._on_failure: list[Callable[[SwarmError], None]] = []
        self._on_members: list[Callable[[tuple[Member, ...]], None]] = []
        self._changed = asyncio.Event()
        self.failure: SwarmError | None = None

    def register(self, server: RpcServer) -> None:
        """Adds the Raft and membership services to the manager's cluster server. Call this before the server starts."""
        rpc.add_RaftServicer_to_server(RaftService(self._links), server.server)
        rpc.add_RaftMembershipServicer_to_server(MembershipService(self), server.server)

    # ---- lifecycle

    async def start(self, check: CheckStored | None = None) -> None:
        """Loads the stored state, and starts to take part in the consensus.

        `check` is first called with the log's commands and members, and may raise to abort the start. At that time the state
        machine has been restored from the newest snapshot, but no later entry is applied yet."""
        self._mailbox.open()
        sys.setswitchinterval(_SWITCH_INTERVAL)
        core = await asyncio.to_thread(self._lock_directory_and_load_core)
        if check is not None:
            await check(core.logged_commands(), [member_from_proto(each) for each in core.history.current.members])
        self._core = core
        self._links.attach_to_loop(asyncio.get_running_loop())
        self._keepalives.start()
        self._stalls.start()
        self._thread = threading.Thread(target=self._run_ticks, name="raft-tick", daemon=True)
        self._thread.start()

    def _lock_directory_and_load_core(self) -> Core:
        config = self.config
        directory = LocalDirectory(config.state_directory)
        self._lock_directory()
        sealer = load_or_create_sealer(config.data_key)
        spare = min(config.spare_bytes, shutil.disk_usage(directory.path).total // 20)  # it must not fill a tiny disk
        journal = Journal(
            directory, membership.initial_configuration(config.initial_members), sealer=sealer, spare_bytes=spare
        )
        self.member = replace(self.member, log_id=log_id(directory, config.ids, created=journal.created))
        self._links.log_id = self.member.log_id
        snapshots = self._links.snapshots = SnapshotStore(directory, sealer, yield_cpu=_yield_cpu)
        return Core(
            MemberNode(self.member.node_id, self.member.address, self.member.log_id),
            journal=journal,
            snapshots=snapshots,
            machine=self._machine,
            links=self._links,
            background=self._run_in_background,
            observer=self,
            timings=config.timings,
            compaction=config.compaction,
            clock=config.clock.monotonic,
            rng=config.rng,
            queue_size=config.queue_size,
        )

    def _lock_directory(self) -> None:
        self._lock = (self.config.state_directory / "lock").open("wb")
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            self._lock.close()
            raise FailedPrecondition(
                f"another manager process uses {self.config.state_directory}; stop that one first"
            ) from error

    async def stop(self, *, transfer: bool = True) -> None:
        if self._core is None or self._thread is None:
            return
        if transfer and self._leadership.is_leader and len(membership.voters(self._configuration)) > 1:
            with contextlib.suppress(SwarmError):
                await self.transfer_leadership(None, timeout=_TRANSFER_ON_STOP)
        self._stopping.set()
        self._stalls.stop()
        self._links.post(_wake_tick_thread)
        await asyncio.to_thread(self._thread.join, _STOP_TIMEOUT)
        self._keepalives.stop()
        self._links.close_all()
        self._executor.shutdown(wait=False, cancel_futures=True)
        self._mailbox.deliver()
        if self._lock is not None:
            self._lock.close()

    def _run_ticks(self) -> None:
        """Runs the protocol until this member stops or fails. This is the body of the tick thread."""
        assert self._core is not None
        core = self._core
        with contextlib.suppress(OSError):  # needs CAP_SYS_NICE; without it the priority stays normal
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _TICK_THREAD_NICE)
        try:
            while not self._stopping.is_set():
                self._links.ping_event_loop()
                if self._stalls.is_loop_hung():  # heartbeats would keep a leader that serves nobody
                    self._stopping.wait(_HUNG_LOOP_WAIT)
                    continue
                core.tick(math.inf)
                if not core.is_follower_with_full_disk():
                    self._stalls.record_progress()
        except Exception as error:
            failure = error if isinstance(error, SwarmError) else InternalError(f"the Raft protocol failed: {error}")
            log.error(
                "this manager has stopped taking part in Raft after a fatal error: %s",
                error,
                exc_info=isinstance(failure, InternalError),
            )
            self.failure = failure
            self._mailbox.post(self._report_failure, failure)
        finally:
            core.stop()
            core.journal._destroy()

    def _report_failure(self, failure: SwarmError) -> None:
        self._set_leadership_and_notify(Leadership(self._leadership.term, "", False, False))
        for callback in list(self._on_failure):
            callback(failure)

    def _run_in_background(self, work: Callable[[], Any], done: Callable[[Any, Exception | None], None]) -> None:
        def run() -> None:
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 – passed to `done`
                self._links.post(done, None, error)
            else:
                self._links.post(done, result, None)

        self._executor.submit(run)

    # ---- from the tick thread to the event loop

    def disk_sync_started(self, peers: list[str], message: pb.RaftMessage) -> None:
        """Starts the keepalives to `peers` while the tick thread waits for the disk. Called on the tick thread."""
        self._keepalives.disk_sync_started(peers, message)

    def disk_sync_ended(self) -> None:
        """Stops the keepalives, because the disk has responded. Called on the tick thread."""
        self._keepalives.disk_sync_ended()

    def leadership_changed(self, leadership: Leadership) -> None:
        """Tells the event loop that the term, the leader or this member's role has changed. Called on the tick thread."""
        self._mailbox.post(self._set_leadership_and_notify, leadership)

    def configuration_changed(self, configuration: pb.RaftConfiguration) -> None:
        """Passes the new list of members to the event loop. Called on the tick thread.

        From now on, the transport refuses calls from the managers that `recovery.force_new_cluster` has dropped.
        """
        self._links.lost = frozenset(configuration.lost)
        self._mailbox.post(self._set_configuration_and_notify, configuration)

    def _is_log_stalled(self) -> bool:
        """Whether this member's log has stopped advancing, because its disk hangs or is full.

        Always False for the only member, because no other manager could take over.
        """
        return self._stalls.is_stalled and len(self._configuration.members) > 1

    def _on_log_stall_changed(self) -> None:
        if self._stalls.is_stalled:
            log.warning("this manager's Raft log has stopped advancing; check whether its disk is full or hangs")
        else:
            log.info("this manager's Raft log advances again")
        self._set_leadership_and_notify(self._published)

    def _set_leadership_and_notify(self, leadership: Leadership) -> None:
        """Stores who leads, and calls the `on_leadership` callbacks if that has changed.

        If this member leads but its log is stalled, it reports that nobody leads.
        """
        self._published = leadership
        if leadership.is_leader and self._is_log_stalled():
            leadership = Leadership(leadership.term, "", False, False)
        if leadership == self._leadership:
            return
        self._leadership = leadership
        self._wake_waiters()
        for callback in list(self._on_leadership):
            callback(leadership)

    def _set_configuration_and_notify(self, configuration: pb.RaftConfiguration) -> None:
        self._configuration, self.announced_addresses = configuration, {}
        self._notify_members_changed()

    def _notify_members_changed(self) -> None:
        self._wake_waiters()
        for callback in list(self._on_members):
            callback(self.members())

    def _wake_waiters(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def _wait_until(self, condition: Callable[[], bool], timeout: float, otherwise: str) -> None:
        """Waits until `condition` is true, checking it whenever the leadership or the members change.

        Raises Unavailable with the message `otherwise` after `timeout` seconds.
        """
        try:
            async with asyncio.timeout(timeout):
                while not condition():
                    await self._changed.wait()
        except TimeoutError:
            raise Unavailable(otherwise) from None

    # ---- writing and reading

    async def propose(self, command: bytes, *, timeout: float) -> Committed:
        if len(command) > MAX_COMMAND_BYTES:
            raise InvalidArgument(
                f"one write may have at most {MAX_COMMAND_BYTES >> 20} MiB, this one has {len(command)} bytes"
            )
        return await self._submit_and_wait(command, timeout, lambda core, proposal: core.propose(proposal))

    async def _submit_and_wait(
        self, command: bytes, timeout: float, begin: Callable[[Core, Proposal], None]
    ) -> Committed:
        core = self._running_core()
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Outcome] = loop.create_future()
        proposal = Proposal(
            command,
            self.config.clock.monotonic() + timeout,
            lambda outcome: self._mailbox.post(set_result_if_pending, future, outcome),
        )
        begin(core, proposal)
        # Not `asyncio.timeout`: it costs as much as everything else here.
        timer = loop.call_later(timeout, lambda: set_result_if_pending(future, proposal.expire(core.full_disk_reason)))
        try:
            outcome = await future
        except asyncio.CancelledError:
            proposal.expire()
            raise
        finally:
            timer.cancel()
        if isinstance(outcome, Committed):
            return outcome
        raise outcome

    async def read_barrier(self, *, timeout: float) -> int:
        core = self._running_core()
        index = core.single_voter_read_index() or await self._mailbox.wait_for_callback(
            lambda done: self._links.post(core.read, done),
            timeout,
            "the swarm's state could not be read, because no majority of the managers answered the leader in time; try again",
        )
        if index is None:
            raise NotLeader("this manager is not the leader; ask another one")
        return int(index)

    def _running_core(self) -> Core:
        """Returns the `Core`. Raises Unavailable if this member has failed, has not started yet, or is stopping."""
        if self.failure is not None:
            raise Unavailable(
                f"this manager is shutting down after a fatal error ({self.failure}); use another manager"
            )
        if self._core is None or self._stopping.is_set():
            raise Unavailable("this manager is starting or stopping; nothing was written, repeat later")
        return self._core

    # ---- leadership

    def leadership(self) -> Leadership:
        return self._leadership

    def check_leader(self) -> None:
        if self._core is not None and self._core.paused_until:
            self._links.post(self._core.check_leader)

    def is_current(self) -> bool:
        return self._core is not None and self._core.is_current() and not self._is_log_stalled()

    def on_leadership(self, callback: Callable[[Leadership], None]) -> None:
        self._on_leadership.append(callback)

    def election_timeout(self) -> float:
        return (self.config.timings if self._core is None else self._core.timings).election_max

    def on_failure(self, callback: Callable[[SwarmError], None]) -> None:
        """Calls `callback` if this member fails permanently. The process should then exit."""
        self._on_failure.append(callback)

    async def transfer_leadership(self, node_id: str | None, *, timeout: float) -> None:
        core = self._running_core()
        refused = await self._mailbox.wait_for_callback(
            lambda done: self._links.post(core.transfer_leadership, node_id, timeout, done),
            timeout + 1.0,
            "no other manager took over leadership in time; try again",
        )
        if refused is not None:
            raise refused

    # ---- membership

    def members(self) -> tuple[Member, ...]:
        """The current members, voters and learners."""
        return tuple(member_from_proto(m) for m in self._configuration.members)

    def on_members(self, callback: Callable[[tuple[Member, ...]], None]) -> None:
        """Calls `callback` whenever the members change, or one of them announces a new address."""
        self._on_members.append(callback)

    def change_own_address(self, address: str) -> None:
        """Changes this member's own address in memory, and reconnects to the other members.

        The list of members in the log keeps the old address until `add_member` or `join_cluster` is called.
        """
        self.member = replace(self.member, address=address)
        self._links.post(self._links.reconnect)

    def try_announced_address(self, member: Member) -> None:
        """Tries to reach a member at the new address that it has announced, before the log records that address.

        Waiting for the log could take forever: without that member, there may be no majority to record its address.
        """
        if membership.is_listed_at_other_address(self._configuration, member):
            self._links.post(self._links.redial_at_address_if_down, member.node_id, member.address)
            self.announced_addresses[member.node_id] = member.address
            self._notify_members_changed()

    def is_voter(self, node_id: str) -> bool:
        return node_id in membership.voters(self._configuration)

    async def add_member(self, member: Member, *, timeout: float) -> None:
        """Adds a member without a vote, or updates its address, and waits until it has caught up and may vote.

        `Consensus.add_member` lists the errors.
        """
        deadline = self.config.clock.monotonic() + timeout
        present = membership.member(self._configuration, member.node_id)
        if present is not None and not membership.is_same_log(present.log_id, member.log_id):
            await self.remove_member(member.node_id, timeout=timeout)  # its old log is lost, and its vote with it
        await self._commit_configuration_change(lambda now: membership.with_learner(now, member), timeout)
        left = max(0.1, deadline - self.config.clock.monotonic())
        await self._wait_until(
            lambda: self.is_voter(member.node_id) or not self._leadership.is_leader,
            left,
            f"manager {member.node_id} at {member.address} was added, but is still receiving the swarm's state; "
            "it becomes a voting manager when it has caught up",
        )
        if not self.is_voter(member.node_id):
            raise Unavailable(
                f"the leader changed while manager {member.node_id} was being added to the swarm; try again"
            )

    async def remove_member(self, node_id: str, *, timeout: float) -> None:
        """Removes a manager from the Raft members.

        A leader cannot remove itself, so it makes another manager the leader and asks that one to do it.
        """
        if node_id == self.config.member.node_id and self._leadership.is_leader:
            if len(membership.voters(self._configuration)) == 1:
                raise FailedPrecondition(
                    f"manager {node_id} is the last one and cannot be removed; promote another node first"
                )
            await self.transfer_leadership(None, timeout=timeout)
            await leave_cluster([m.address for m in self._other_members()], self.config.tls(), timeout)
            return
        core = self._running_core()
        await self._commit_configuration_change(
            lambda now: membership.without_member(now, node_id, connected_and_responding_ids(core)), timeout
        )

    def _other_members(self) -> list[Member]:
        return [member for member in self.members() if member.node_id != self.config.member.node_id]

    async def _commit_configuration_change(self, change: Change, timeout: float) -> Committed:
        return await self._submit_and_wait(
            b"", timeout, lambda core, proposal: self._links.post(core.change_configuration, change, proposal)
        )

    # ---- backups

    async def save_snapshot(self, path: Path, *, timeout: float) -> SnapshotSummary:
        """Writes a snapshot of the state machine to the file `path` on this host, while writes to the log continue.

        Raises AlreadyExists if `path` exists, and DiskFull if its disk has no room.
        """
        core = self._running_core()
        view = await self._mailbox.wait_for_callback(
            lambda done: self._links.post(lambda: done(core.capture_applied_state())),
            timeout,
            "the manager did not take the snapshot of the swarm's state in time; try again",
        )
        return await asyncio.to_thread(export, path, *view)

    # ---- status

    def status(self) -> ConsensusStatus:
        if self._core is None:
            return ConsensusStatus("follower", 0, "", 0, 0, ())
        committed = self._core.history.in_force_at(self._core.commit_index)
        moved_to = self.member.address if membership.is_listed_at_other_address(committed, self.member) else ""
        return build_consensus_status(self._core, self._configuration, self._leadership, moved_to)


def _yield_cpu() -> None:
    time.sleep(_SNAPSHOT_PAUSE)


def _wake_tick_thread() -> None:
    """Does nothing. Posting any action to the tick thread ends its wait for events."""
