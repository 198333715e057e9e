"""The node's membership in a swarm. It resumes at the daemon's start, and begins or ends on request, one change at a
time."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import replace
from typing import Any

from swarm.basics.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InternalError,
    InvalidArgument,
    NodeRemoved,
    SwarmError,
    Unauthenticated,
    first_error,
)
from swarm.basics.names import ENROLMENT_PORT
from swarm.concurrency.cancellation import cancel_and_wait, run_shielded
from swarm.concurrency.retry import keep_trying
from swarm.host.summary import NodeSummary
from swarm.identity.peers import Role, TlsFiles
from swarm.rpc.servers import RpcServer
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types
from swarm.version import VERSION

from agent.network.host.routes import address_behind
from agent.node import description, leftovers
from agent.node.leaving import leave_managers, stop_tasks
from agent.node.manager_process import ManagerProcess
from agent.node.member import JoinedNode
from agent.node.parts import NodeParts
from agent.node.record import NodeFile, NodeRecord
from agent.node.role import EXPIRED

log = logging.getLogger(__name__)

# Long, because a slow host needs minutes for keys, certificates and the manager's start. GetState shows the current
# step.
INIT_TIMEOUT = 600.0  # seconds until a new or restored swarm serves its first node
READY_TIMEOUT = 300.0  # seconds until the first session


class Membership:
    """Begins and ends this node's memberships of swarms. `member` is None if the node is in no swarm."""

    def __init__(self, parts: NodeParts, add_services: Callable[[RpcServer], None]) -> None:
        self._parts = parts
        self.options = parts.options
        self.tls = TlsFiles(parts.options.certificates)
        self._add_services = add_services
        self._file = NodeFile(parts.options.state)
        self._changing = asyncio.Lock()
        self._running: asyncio.Task[None] | None = None
        self._failed = asyncio.Event()
        self._pending = ""
        self.member: JoinedNode | None = None
        self.problem = ""

    # ------------------------------------------------------------------------------------------------ daemon's life

    def resume(self) -> None:
        """Resumes the stored membership when the daemon starts. Uses the address from the daemon's options, if there
        is one. Raises FailedPrecondition or InvalidArgument."""
        record = self._file.load()
        if record is None:
            return
        # If the host lacks the address that the node already has, the node starts and reports that.
        if self.options.advertise_address and self.options.fixed_address != record.address:
            address = advertised_address(self.options.advertise_address)
            if address != record.address:
                log.warning("this node moves from %s to %s", record.address, address)
                record = moved(record, address)
        self.begin(record)

    async def close(self) -> None:
        """Stops all work because the daemon stops. The node stays a member."""
        self._parts.summary.withdraw()
        if self._running is not None:
            self._running.cancel()
            await asyncio.gather(self._running, return_exceptions=True)

    async def until_failed(self) -> None:
        """Returns when the membership has failed outside its supervised loops. `problem` says why."""
        while True:
            await self._failed.wait()
            async with self._changing:  # a join that fails undoes itself, and tells its caller
                if self.state == "error":
                    return
                self._failed.clear()

    def begin(self, record: NodeRecord) -> JoinedNode:
        """Starts a membership whose identity is already on disk."""
        self.member = JoinedNode(self._parts, self._file, record, self._add_services)
        self.problem = ""
        self._parts.summary.withdraw()
        self._running = asyncio.create_task(self._watch(self.member))
        return self.member

    async def _watch(self, member: JoinedNode) -> None:
        try:
            await member.run()
        except* NodeRemoved as errors:
            log.warning("this node is no longer part of the swarm: %s", errors.exceptions[0])
            self.problem = str(first_error(errors))
            self._removed = asyncio.create_task(self._clean_up_after_removal())
        except* SwarmError as errors:
            self.problem = str(first_error(errors))
            log.error("the node stopped working in the swarm: %s", self.problem)
            self._failed.set()
        except* Exception as errors:
            self.problem = f"the node daemon failed unexpectedly: {first_error(errors)!r}; its log says more"
            log.exception("the node stopped working in the swarm")
            self._failed.set()
        finally:
            self._parts.summary.withdraw()

    async def _clean_up_after_removal(self) -> None:
        """Stops all tasks and forgets the swarm, because the managers removed this node. Nothing else would stop its
        containers."""
        async with self._changing:
            if self.member is None:
                return
            problem = self.problem
            await keep_trying(
                self._forget,
                lambda error: log.error("the rest of the swarm cannot be removed; trying again: %s", error),
                rng=self._parts.rng,
                sleep=self._parts.sleep,
            )
            self.problem = problem

    # ------------------------------------------------------------------------------------------------------- views

    @property
    def state(self) -> str:
        if self._pending:
            return "pending"
        if self.member is None:
            return "inactive"
        if self._running is not None and self._running.done():
            return "error"
        return "active" if self.member.assigned.ready.is_set() or self.member.record.boot_counter > 1 else "pending"

    def published_state(self) -> node.LocalState:
        """`local_state`, whose summary readers then find without a call. States that end by themselves are not published."""
        state = self.local_state()
        if state.state in ("active", "inactive"):
            self._parts.summary.publish(NodeSummary.of(state))
        return state

    def local_state(self) -> node.LocalState:
        state = node.LocalState(state=self.state, message=self.problem or self._pending, version=VERSION)
        state.hostname = self.options.hostname
        state.volume_drivers.extend(each.name for each in self._parts.volumes.plugins.drivers.states() if each.ready)
        member = self.member
        if member is None:
            return state
        record, manager, refused = member.record, member.role.manager, member.role.renewal.failed
        state.node_id, state.cluster_id, state.address = record.node_id, record.cluster_id, record.address
        state.managers.extend(record.managers)
        state.default_registry = record.default_registry
        state.tasks, state.has_session = len(member.tasks), bool(member.session.connected_to)
        state.certificate_expired = member.role.has_expired
        state.message = (
            self.problem
            or "; ".join(member.silence.cause or ())
            or (EXPIRED if state.certificate_expired else "")
            or member.address_problem()
            or member.problem
            or (f"the certificate was not renewed: {refused}" if isinstance(refused, Unauthenticated) else "")
            or (manager.problem if manager is not None else "")  # more precise than "no manager answers"
            or member.session.problem
            or next((f"this node {each.problem}" for each in self._parts.supervisor.problems()), "")
            or str(member.assigned.networks.error or "")
        )
        with contextlib.suppress(SwarmError):
            state.role = types.NODE_ROLE_MANAGER if member.role.current is Role.MANAGER else types.NODE_ROLE_WORKER
        if manager is not None:
            state.control_socket = str(manager.control_socket)
        return state

    # ------------------------------------------------------------------------------------------------------ changes

    @contextlib.asynccontextmanager
    async def change(self, what: str) -> AsyncIterator[None]:
        """Allows one change at a time. Raises FailedPrecondition if another one is running."""
        if self._changing.locked():
            raise FailedPrecondition("this node is just joining or leaving a swarm; wait until that has finished")
        async with self._changing:
            self._pending = what
            self._parts.summary.withdraw()
            try:
                yield
            finally:
                self._pending = ""

    @contextlib.asynccontextmanager
    async def entering(self, what: str) -> AsyncIterator[None]:
        """A `change` that begins a membership on a clean host. Raises FailedPrecondition if the node is in a swarm."""
        async with self.change(what):
            self.refuse_members()
            await self.wipe()
            yield

    def refuse_members(self) -> None:
        if self.member is not None and self.member.role.has_expired:
            raise FailedPrecondition(f"{EXPIRED}, or leave its swarm first (`swarmctl swarm leave --force`)")
        if self.member is not None:
            raise FailedPrecondition(
                "this node is already part of a swarm; leave that one first (`swarmctl swarm leave`)"
            )

    @contextlib.asynccontextmanager
    async def undone_on_failure(self) -> AsyncIterator[None]:
        """If the block fails, removes the membership that it began."""
        try:
            yield
        except BaseException:
            await self._forget()
            raise

    @contextlib.asynccontextmanager
    async def initializing(self) -> AsyncIterator[None]:
        """Runs a block that creates a swarm with this node as its only manager. Undoes it if it fails or takes too
        long."""
        async with self.undone_on_failure():
            try:
                async with asyncio.timeout(INIT_TIMEOUT):
                    yield
            except TimeoutError as error:
                words = self.local_state().message
                raise DeadlineExceeded(f"the swarm's manager does not serve in time: {words}") from error

    async def manager_ready(self, member: JoinedNode) -> ManagerProcess:
        """Waits until this node's manager process is ready. Raises FailedPrecondition if it exited."""
        while (manager := member.role.manager) is None or not manager.ready.is_set():
            if self._running is not None and self._running.done():
                raise InternalError(self.problem or "the node stopped")
            if manager is not None and manager.restarts:
                raise FailedPrecondition(manager.problem or "the manager exited during its start")
            await asyncio.sleep(0.02)  # the caller sets a timeout
        return manager

    async def until_ready(self, member: JoinedNode) -> None:
        """Waits for the first session and its networks. Raises FailedPrecondition if the membership ends first."""
        await self._while_running(member.assigned.ready.wait())
        if not member.assigned.ready.is_set():
            raise FailedPrecondition(self.problem or "the node stopped while it joined")

    async def _while_running(self, work: Coroutine[Any, Any, object]) -> None:
        """Runs `work`, and cancels it if the membership ends."""
        assert self._running is not None
        doing = asyncio.create_task(work)
        try:
            await asyncio.wait({doing, self._running}, return_when=asyncio.FIRST_COMPLETED)
            if doing.done():
                doing.result()
        finally:
            await cancel_and_wait(doing)

    async def leave(self, force: bool) -> node.LocalState:
        """Ends this node's membership. Without `force`, raises FailedPrecondition if the swarm would lose its
        quorum."""
        member = self.member
        if member is None:
            raise FailedPrecondition("this node is not part of a swarm")
        async with self.change("leaving the swarm"):
            await leave_managers(member, force=force)
            # If the managers remove the node now, the membership ends and stops no more tasks. `_forget` removes
            # the rest.
            await self._while_running(stop_tasks(member, self._parts.leave_timeouts, force=force))
            await run_shielded(self._forget())  # completes even if the caller is gone
        return self.local_state()

    async def _forget(self) -> None:
        """Kills everything that the membership runs, without draining, and removes its files."""
        if self.member is not None:
            await self.member.role.stop_manager()
            await self.close()
            await leftovers.kill_containers(self._parts)
            self.member, self._running = None, None
        await self.wipe()

    async def wipe(self) -> None:
        """Removes what a membership leaves on this host."""
        await leftovers.wipe(self._parts)


def moved(record: NodeRecord, address: str) -> NodeRecord:
    """The same membership at another address."""
    record = record.moved(record.address, address)
    if address_behind(address):  # other nodes and the node itself then arrive at different addresses
        return replace(record, listen_address=NodeRecord.listen_address)
    return record


def advertised_address(text: str) -> str:
    """This host's address from IP[:PORT]: its own, or its public one behind 1:1 NAT.

    Raises InvalidArgument, also if the port is not the enrolment port."""
    host, port = description.split_advertised(text)
    address = description.advertised(host)
    if not address_behind(address):
        description.check_own(address)
    if port not in (None, ENROLMENT_PORT):
        raise InvalidArgument(f"managers are joined at port {ENROLMENT_PORT}; leave the port out of the address")
    return address
